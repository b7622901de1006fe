output "user_data_base64" {
  description = "The cloud-init user data, compressed to fit the 16 KB limit of cloud providers. Contains no secrets."
  value       = base64gzip("#cloud-config\n${jsonencode(local.user_data)}\n")
  precondition {
    condition     = var.backup == null || var.secret.store != "file"
    error_message = "Backups use the machine's role, so `secret` must be in a cloud secret store."
  }
  precondition {
    condition     = length(var.nodes) > 1 || try(var.backup.restore, "") == ""
    error_message = "Only a cluster supports backup.restore. Restore a single server from a disk snapshot."
  }
}
