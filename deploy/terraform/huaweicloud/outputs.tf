output "first_steps" {
  description = "Commands that fetch the admin token and send a first request. The admin token grants full access."
  value       = <<-EOT
    TOKEN=$(hcloud CSMS ShowSecretVersion --cli-region=${var.region} --secret_name=${local.secret} \
      --version_id=latest --cli-query=version.secret_string | tr -d '"' | cut -d. -f1)
    curl https://${var.domain}/v1/streams -H "Authorization: Bearer $TOKEN"
  EOT
}

output "load_balancer" {
  description = "The IP address of the load balancer. Point the domain to it with an A record."
  value       = huaweicloud_elb_loadbalancer.this.ipv4_eip
}

output "nodes" {
  description = "The IDs of each node's machine and data disk, by node name. Use them to stop machines and take snapshots."
  value = { for name, machine in huaweicloud_compute_instance.node : name => {
    machine = machine.id
    disk    = try(huaweicloud_evs_volume.node[name].id, null)
  } }
}
