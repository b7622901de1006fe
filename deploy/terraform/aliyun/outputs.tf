output "first_steps" {
  description = "Commands that fetch the admin token and send a first request. The admin token grants full access."
  value       = <<-EOT
    TOKEN=$(ossutil cat oss://${var.bucket}/${local.object} --region ${var.region} --sign-version v4 \
      | head -1 | cut -d. -f1)
    curl https://${var.domain}/v1/streams -H "Authorization: Bearer $TOKEN"
  EOT
}

output "load_balancer" {
  description = "The DNS name of the load balancer. Point the domain to it with a CNAME record."
  value       = alicloud_nlb_load_balancer.this.dns_name
}

output "nodes" {
  description = "The IDs of each node's machine and data disk, by node name. Use them to stop machines and take snapshots."
  value = { for name, machine in alicloud_instance.node : name => {
    machine = machine.id
    disk    = try(alicloud_ecs_disk.node[name].id, null)
  } }
}
