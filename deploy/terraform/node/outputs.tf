output "user_data_base64" {
  description = "The cloud-init user data, compressed to fit the 16 KB limit of cloud providers. Contains no secrets."
  value       = base64gzip("#cloud-config\n${jsonencode(local.user_data)}\n")
}
