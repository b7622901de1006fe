output "first_steps" {
  description = "Commands that fetch the admin token and send a first request. The admin token grants full access."
  value       = <<-EOT
    TOKEN=$(aws secretsmanager get-secret-value --region ${data.aws_region.here.region} --query SecretString \
      --output text --secret-id ${aws_secretsmanager_secret.this.arn} | cut -d. -f1)
    curl https://${var.domain}/v1/streams -H "Authorization: Bearer $TOKEN"
  EOT
}

output "load_balancer" {
  description = "The DNS name of the load balancer. If `zone_id` is not set, point the domain to it with a CNAME record."
  value       = aws_lb.this.dns_name
}

output "nodes" {
  description = "The IDs of each node's machine and data disk, by node name. Use them to stop machines and take snapshots."
  value = { for name, machine in aws_instance.node : name => {
    machine = machine.id
    disk    = try(aws_ebs_volume.node[name].id, null)
  } }
}
