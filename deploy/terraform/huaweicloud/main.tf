# Millrace on Huawei Cloud: a server, or a cluster of three nodes in three zones, behind a load balancer with TLS.
# The module ../node configures each machine.
#
# `ignore_changes` with a postcondition marks a value that is fixed at creation: `self` keeps the value from the state,
# and the plan fails if a variable differs from it. See docs/design/operations.md#terraform.

data "huaweicloud_images_image" "debian" {
  name_regex  = "^Debian 12\\.[0-9.]+ 64bit$"
  visibility  = "public"
  most_recent = true
}

# A subnet has none of its own accord.
data "huaweicloud_dns_nameservers" "here" {
  type          = "private"
  server_region = var.region
}

locals {
  cluster = length(var.zones) > 1
  # Known before the machines are, so that each can be told of the others.
  nodes = { for index, zone in var.zones : "${var.name}-${index + 1}" => {
    zone = zone, address = cidrhost(local.subnets.node, 10 + index)
  } }
  # The load balancer takes addresses as it needs them: not those of nodes.
  subnets = { node = cidrsubnet(var.network, 1, 0), load-balancer = cidrsubnet(var.network, 1, 1) }
  secret  = "${var.name}-${huaweicloud_vpc.this.id}"
}

# Network. Nodes have public addresses to fetch packages and to call webhooks; nobody can connect to those.

resource "huaweicloud_vpc" "this" {
  name = var.name
  cidr = var.network
  lifecycle {
    ignore_changes = [cidr]
    postcondition {
      condition     = self.cidr == var.network
      error_message = "Changing `network` from ${self.cidr} to ${var.network} would take down all machines at once. Restore the previous range, or create a new deployment and copy the streams."
    }
  }
}

resource "huaweicloud_vpc_subnet" "this" {
  for_each   = local.subnets
  name       = "${var.name}-${each.key}"
  vpc_id     = huaweicloud_vpc.this.id
  cidr       = each.value
  gateway_ip = cidrhost(each.value, 1)
  dns_list   = data.huaweicloud_dns_nameservers.here.nameservers[0].ns_records[*].address
}

resource "huaweicloud_networking_secgroup" "node" {
  name                 = "${var.name}-node"
  description          = "Nodes of Millrace"
  delete_default_rules = true
}

resource "huaweicloud_networking_secgroup_rule" "load_balancer" {
  security_group_id = huaweicloud_networking_secgroup.node.id
  description       = "Load balancer"
  direction         = "ingress"
  ethertype         = "IPv4"
  protocol          = "tcp"
  ports             = "8420"
  remote_ip_prefix  = local.subnets.load-balancer
}

resource "huaweicloud_networking_secgroup_rule" "between" {
  security_group_id = huaweicloud_networking_secgroup.node.id
  description       = "Other nodes"
  direction         = "ingress"
  ethertype         = "IPv4"
  remote_group_id   = huaweicloud_networking_secgroup.node.id
}

resource "huaweicloud_networking_secgroup_rule" "out" {
  security_group_id = huaweicloud_networking_secgroup.node.id
  description       = "Packages, the secret, webhooks"
  direction         = "egress"
  ethertype         = "IPv4"
  remote_ip_prefix  = "0.0.0.0/0"
}

# The secret: the first node makes it in Cloud Secret Management Service, so that Terraform never knows it.

resource "huaweicloud_identity_role" "node" {
  name        = "${var.name}-secret"
  description = "The secret that the nodes of Millrace share"
  type        = "XA"
  policy = jsonencode({
    Version = "1.1"
    Statement = [
      { Effect = "Allow", Action = ["csms:secret:create", "kms:dek:create", "kms:dek:decrypt"] },
      { Effect = "Allow", Action = ["csms:secretVersion:get"], Resource = ["CSMS:*:*:secretName:${local.secret}"] },
    ]
  })
}

resource "huaweicloud_identity_agency" "node" {
  name                   = "${var.name}-node"
  description            = "Nodes of Millrace"
  delegated_service_name = "op_svc_ecs"
  all_resources_roles    = var.tier == null && var.backup == null ? null : concat(huaweicloud_identity_role.tier[*].name, huaweicloud_identity_role.backup[*].name)
  project_role {
    project = var.region
    roles   = [huaweicloud_identity_role.node.name]
  }
  # The agency records `name` for the whole deployment. The disks are keyed by `name`, so they depend on this check.
  lifecycle {
    ignore_changes = [name]
    postcondition {
      condition     = self.name == "${var.name}-node"
      error_message = "Changing `name` from ${trimsuffix(self.name, "-node")} to ${var.name} would destroy the data disks. Restore the previous name, or create a new deployment and copy the streams."
    }
  }
}

# Machines, and disks that outlive them.

# A server's records are on its disk, a cluster's with NATS: more zones do not move them.
resource "terraform_data" "cluster" {
  input = local.cluster
  lifecycle {
    ignore_changes = [input]
    postcondition {
      condition     = self.input == local.cluster
      error_message = "A single server cannot be converted to a cluster, or the reverse. Restore the previous `zones`, or create a new deployment and copy the streams."
    }
  }
}

# The default key cannot be deleted, so backups stay readable. `terraform destroy` would delete a key of this module.
data "huaweicloud_kms_keys" "existing" {
  count = var.disk.encrypted && var.disk.kms_key == null ? 1 : 0
}

locals {
  # Only a new disk takes `kms_id` from the configuration, so only a new disk fails if the default key is missing.
  missing_key = "missing"
  default_key = one([for key in flatten(data.huaweicloud_kms_keys.existing[*].keys) : key.id if try(key.key_alias, "") == "evs/default"])
  disk_key    = var.disk.encrypted ? coalesce(var.disk.kms_key, local.default_key, local.missing_key) : null
}

check "disk_encryption" {
  assert {
    condition     = !var.disk.encrypted || alltrue([for disk in huaweicloud_evs_volume.node : coalesce(disk.kms_id, "none") != "none"])
    error_message = "The existing data disks are not encrypted, and cannot be encrypted in place. Create a new deployment and copy the streams, or set `disk.encrypted` to false to accept this."
  }
}

resource "huaweicloud_evs_volume" "node" {
  for_each          = local.nodes
  name              = each.key
  availability_zone = each.value.zone
  volume_type       = var.disk.type
  size              = var.disk.size
  kms_id            = local.disk_key
  lifecycle {
    ignore_changes = [availability_zone, kms_id]
    postcondition {
      condition     = self.availability_zone == each.value.zone
      error_message = "The data disk of ${each.key} is in ${self.availability_zone}, and moving it to ${each.value.zone} would destroy it. Restore the previous `zones` in their previous order, or create a new deployment and copy the streams."
    }
    postcondition {
      condition     = self.kms_id != local.missing_key
      error_message = "The data disk of ${each.key} cannot be encrypted, because the key evs/default does not exist in ${var.region}. Enable disk encryption once in the EVS console, set `disk.kms_key`, or set `disk.encrypted` to false."
    }
    postcondition {
      condition     = contains([coalesce(local.disk_key, "none"), coalesce(var.disk.kms_key, "none")], coalesce(self.kms_id, "none"))
      error_message = "Changing `disk.kms_key` or `disk.encrypted`, and thereby the key from ${coalesce(self.kms_id, "none")} to ${coalesce(local.disk_key, "none")}, would destroy the data disk of ${each.key}. Restore the previous value, or create a new deployment and copy the streams."
    }
  }
  depends_on = [huaweicloud_identity_agency.node, terraform_data.cluster]
}

# The provider cannot take a final snapshot, so this resource fails any plan that destroys or replaces a data disk.
# `terraform state rm` lifts the protection until the next apply. See "Delete the deployment" in docs/guides/clouds.md.
resource "terraform_data" "disk_protection" {
  for_each         = local.nodes
  triggers_replace = huaweicloud_evs_volume.node[each.key].id
  lifecycle {
    prevent_destroy = true
  }
}

module "node" {
  source           = "../node"
  for_each         = local.nodes
  name             = each.key
  nodes            = { for name, node in local.nodes : name => node.address }
  zone             = each.value.zone
  cluster          = var.name
  millrace_package = var.millrace_package
  nats_package     = var.nats_package
  settings         = merge(local.tier_settings, var.settings)
  backup           = local.backup
  secret = {
    store    = "huaweicloud"
    name     = local.secret
    endpoint = "https://kms.${var.region}.myhuaweicloud.com"
    metadata = "http://169.254.169.254"
  }
}

# The provider detaches the disk before it deletes a machine, and cannot shut the machine down first. A plan therefore
# fails if it replaces a machine that is still running. Only a new machine takes its `description` from the
# configuration, so `local.blocked` identifies such a replacement. That description is never applied.
data "huaweicloud_compute_instances" "existing" {
  for_each    = local.nodes
  name        = each.key
  fixed_ip_v4 = each.value.address
}

locals {
  blocked = "Replaces a running machine"
  # A machine with the status ERROR cannot be stopped, and must remain replaceable.
  running = { for name, found in data.huaweicloud_compute_instances.existing : name => anytrue([
    for machine in coalesce(found.instances, []) :
    machine.name == name && !contains(["SHUTOFF", "ERROR", "DELETED", "SOFT_DELETED"], machine.status)
  ]) }
}

resource "huaweicloud_compute_instance" "node" {
  for_each               = local.nodes
  name                   = each.key
  description            = local.running[each.key] ? local.blocked : "Millrace node"
  availability_zone      = each.value.zone
  image_id               = data.huaweicloud_images_image.debian.id
  flavor_id              = var.instance_type
  security_group_ids     = [huaweicloud_networking_secgroup.node.id]
  agency_name            = huaweicloud_identity_agency.node.name
  user_data              = module.node[each.key].user_data_base64
  system_disk_type       = "GPSSD"
  system_disk_kms_key_id = var.disk.kms_key
  stop_before_destroy    = true
  network {
    uuid        = huaweicloud_vpc_subnet.this["node"].id
    fixed_ip_v4 = each.value.address
  }
  eip_type = "5_bgp"
  bandwidth {
    share_type  = "PER"
    charge_mode = "traffic"
    size        = 100
  }

  # A new image or package must not replace all machines at once. `terraform apply -replace` replaces one.
  lifecycle {
    ignore_changes = [image_id, user_data, description]
    # A machine mounts its disk only at boot.
    replace_triggered_by = [huaweicloud_evs_volume.node[each.key].id]
    precondition {
      condition     = !local.cluster || var.nats_package != null
      error_message = "Set nats_package, which is required for a cluster."
    }
    postcondition {
      condition     = self.description != local.blocked
      error_message = "The machine ${each.key} is still running, and replacing it would detach its mounted data disk. Stop the machine, wait until its status is SHUTOFF, and run this command again."
    }
  }
}

resource "huaweicloud_compute_volume_attach" "node" {
  for_each    = local.nodes
  instance_id = huaweicloud_compute_instance.node[each.key].id
  volume_id   = huaweicloud_evs_volume.node[each.key].id
}

# A single server's disk, once a day. Of a cluster's disks a backup each is none: they are of different moments.

resource "huaweicloud_cbr_policy" "daily" {
  count       = local.cluster ? 0 : 1
  name        = "${var.name}-daily"
  type        = "backup"
  time_period = var.backups
  backup_cycle {
    interval        = 1
    execution_times = ["03:00"]
  }
}

resource "huaweicloud_cbr_vault" "daily" {
  count            = local.cluster ? 0 : 1
  name             = var.name
  type             = "disk"
  protection_type  = "backup"
  consistent_level = "crash_consistent"
  size             = 2 * var.disk.size
  auto_expand      = true
  policy {
    id = huaweicloud_cbr_policy.daily[0].id
  }
  resources {
    includes = [for disk in huaweicloud_evs_volume.node : disk.id]
  }
}

# Load balancer

resource "huaweicloud_elb_loadbalancer" "this" {
  name                  = var.name
  availability_zone     = var.zones
  vpc_id                = huaweicloud_vpc.this.id
  ipv4_subnet_id        = huaweicloud_vpc_subnet.this["load-balancer"].ipv4_subnet_id
  iptype                = "5_bgp"
  sharetype             = "PER"
  bandwidth_charge_mode = "traffic"
  bandwidth_size        = 300
}

resource "huaweicloud_elb_ipgroup" "clients" {
  name = "${var.name}-clients"
  dynamic "ip_list" {
    for_each = var.clients
    content {
      ip = ip_list.value
    }
  }
}

resource "huaweicloud_elb_listener" "https" {
  name               = var.name
  loadbalancer_id    = huaweicloud_elb_loadbalancer.this.id
  protocol           = "HTTPS"
  protocol_port      = 443
  server_certificate = var.certificate_id
  tls_ciphers_policy = "tls-1-2-fs-with-1-3"
  http2_enable       = true
  access_policy      = "white"
  ip_group           = huaweicloud_elb_ipgroup.clients.id
  # Of silence, in seconds. An event stream shows a sign of life more often.
  idle_timeout     = 300
  request_timeout  = 300
  response_timeout = 300
  # What a node may have appended must not go to another one as well.
  enable_member_retry = false
}

resource "huaweicloud_elb_pool" "this" {
  name        = var.name
  listener_id = huaweicloud_elb_listener.https.id
  protocol    = "HTTP"
  lb_method   = "ROUND_ROBIN"
}

resource "huaweicloud_elb_monitor" "this" {
  pool_id          = huaweicloud_elb_pool.this.id
  protocol         = "HTTP"
  url_path         = "/readyz"
  status_code      = "200"
  interval         = 5
  timeout          = 3
  max_retries      = 2
  max_retries_down = 2
}

resource "huaweicloud_elb_member" "node" {
  for_each      = local.nodes
  pool_id       = huaweicloud_elb_pool.this.id
  subnet_id     = huaweicloud_vpc_subnet.this["node"].ipv4_subnet_id
  address       = each.value.address
  protocol_port = 8420
  # Its machine holds the address.
  depends_on = [huaweicloud_compute_instance.node]
}
