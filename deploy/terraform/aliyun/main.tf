# Millrace on Alibaba Cloud: a server, or a cluster of three nodes in three zones, behind a load balancer with TLS.
# The module ../node configures each machine.
#
# `ignore_changes` with a postcondition marks a value that is fixed at creation: `self` keeps the value from the state,
# and the plan fails if a variable differs from it. See docs/design/operations.md#terraform.

data "alicloud_images" "debian" {
  owners      = "system"
  name_regex  = "^debian_12_.*x64"
  most_recent = true
}

locals {
  cluster = length(var.zones) > 2
  # Known before the machines are, so that each can be told of the others.
  nodes = { for index, zone in slice(var.zones, 0, local.cluster ? 3 : 1) : "${var.name}-${index + 1}" => {
    zone = zone, address = cidrhost(cidrsubnet(var.network, 4, index), 10)
  } }
  object = "secret"
}

# Network. Nodes have public addresses to fetch packages and to call webhooks; nobody can connect to those.

resource "alicloud_vpc" "this" {
  vpc_name   = var.name
  cidr_block = var.network
  lifecycle {
    ignore_changes = [cidr_block]
    postcondition {
      condition     = self.cidr_block == var.network
      error_message = "Changing `network` from ${self.cidr_block} to ${var.network} would take down all machines at once. Restore the previous range, or create a new deployment and copy the streams."
    }
  }
}

resource "alicloud_vswitch" "this" {
  for_each     = { for index, zone in var.zones : zone => cidrsubnet(var.network, 4, index) }
  vswitch_name = "${var.name}-${each.key}"
  vpc_id       = alicloud_vpc.this.id
  zone_id      = each.key
  cidr_block   = each.value
}

# Members reach each other, as nodes have to; others only what a rule names.
resource "alicloud_security_group" "node" {
  security_group_name = "${var.name}-node"
  description         = "Nodes of Millrace"
  vpc_id              = alicloud_vpc.this.id
  inner_access_policy = "Accept"
}

resource "alicloud_security_group_rule" "load_balancer" {
  security_group_id = alicloud_security_group.node.id
  type              = "ingress"
  ip_protocol       = "tcp"
  port_range        = "8420/8420"
  nic_type          = "intranet"
  cidr_ip           = var.network
}

resource "alicloud_security_group" "load_balancer" {
  security_group_name = "${var.name}-load-balancer"
  description         = "Clients of Millrace"
  vpc_id              = alicloud_vpc.this.id
}

resource "alicloud_security_group_rule" "clients" {
  for_each          = var.clients
  security_group_id = alicloud_security_group.load_balancer.id
  type              = "ingress"
  ip_protocol       = "tcp"
  port_range        = "443/443"
  nic_type          = "intranet"
  priority          = 1
  cidr_ip           = each.value
}

# Without a rule that refuses, a load balancer lets everybody in, whatever others allow.
resource "alicloud_security_group_rule" "nobody_else" {
  security_group_id = alicloud_security_group.load_balancer.id
  type              = "ingress"
  ip_protocol       = "all"
  port_range        = "-1/-1"
  nic_type          = "intranet"
  policy            = "drop"
  priority          = 99
  cidr_ip           = "0.0.0.0/0"
}

# The secret: the first node writes it, so that Terraform never knows it.

resource "alicloud_oss_bucket" "secret" {
  bucket        = var.bucket
  force_destroy = true
  server_side_encryption_rule {
    sse_algorithm = "AES256"
  }
  lifecycle {
    ignore_changes = [acl, bucket]
    postcondition {
      condition     = self.bucket == var.bucket
      error_message = "Changing `bucket` from ${self.bucket} to ${var.bucket} would delete the deployment secret. Restore the previous bucket name, or create a new deployment and copy the streams."
    }
  }
}

resource "alicloud_oss_bucket_acl" "secret" {
  bucket = alicloud_oss_bucket.secret.bucket
  acl    = "private"
}

resource "alicloud_ram_role" "node" {
  role_name = "${var.name}-node"
  assume_role_policy_document = jsonencode({
    Version   = "1"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = ["ecs.aliyuncs.com"] } }]
  })
  # The role records `name` for the whole deployment. The disks are keyed by `name`, so they depend on this check.
  lifecycle {
    ignore_changes = [role_name]
    postcondition {
      condition     = self.role_name == "${var.name}-node"
      error_message = "Changing `name` from ${trimsuffix(self.role_name, "-node")} to ${var.name} would destroy the data disks. Restore the previous name, or create a new deployment and copy the streams."
    }
  }
}

resource "alicloud_ram_policy" "node" {
  policy_name = "${var.name}-secret"
  policy_document = jsonencode({
    Version = "1"
    Statement = [{
      Effect   = "Allow"
      Action   = ["oss:GetObject", "oss:PutObject"]
      Resource = ["acs:oss:*:*:${var.bucket}/${local.object}"]
    }]
  })
}

resource "alicloud_ram_role_policy_attachment" "node" {
  role_name   = alicloud_ram_role.node.role_name
  policy_name = alicloud_ram_policy.node.policy_name
  policy_type = "Custom"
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

# By default, the provider keeps the daily snapshots of a deleted disk.
resource "alicloud_ecs_disk" "node" {
  for_each             = local.nodes
  disk_name            = each.key
  zone_id              = each.value.zone
  category             = "cloud_essd"
  performance_level    = var.disk.performance_level
  size                 = var.disk.size
  type                 = "online"
  encrypted            = true
  delete_with_instance = false
  lifecycle {
    ignore_changes = [zone_id]
    postcondition {
      condition     = self.zone_id == each.value.zone
      error_message = "The data disk of ${each.key} is in ${self.zone_id}, and moving it to ${each.value.zone} would destroy it. Restore the previous `zones` in their previous order, or create a new deployment and copy the streams."
    }
  }
  depends_on = [alicloud_ram_role.node, terraform_data.cluster]
}

# The provider cannot take a final snapshot, so this resource fails any plan that destroys or replaces a data disk.
# `terraform state rm` lifts the protection until the next apply. See "Delete the deployment" in docs/guides/clouds.md.
resource "terraform_data" "disk_protection" {
  for_each         = local.nodes
  triggers_replace = alicloud_ecs_disk.node[each.key].id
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
    store    = "aliyun"
    bucket   = alicloud_oss_bucket.secret.bucket
    object   = local.object
    region   = var.region
    endpoint = "https://${var.bucket}.oss-${var.region}-internal.aliyuncs.com"
    metadata = "http://100.100.100.200"
  }
}

# The provider detaches the disk before it deletes a machine, and cannot shut the machine down first. A plan therefore
# fails if it replaces a machine that is still running. Only a new machine takes its `description` from the
# configuration, so `local.blocked` identifies such a replacement. That description is never applied.
data "alicloud_instances" "existing" {
  name_regex     = "^${var.name}-[1-3]$"
  enable_details = false
}

locals {
  blocked = "Replaces a running machine"
  running = { for name, node in local.nodes : name => anytrue([
    for machine in data.alicloud_instances.existing.instances :
    machine.name == name && machine.private_ip == node.address && machine.status != "Stopped"
  ]) }
}

resource "alicloud_instance" "node" {
  for_each                   = local.nodes
  instance_name              = each.key
  description                = local.running[each.key] ? local.blocked : "Millrace node"
  host_name                  = each.key
  image_id                   = data.alicloud_images.debian.images[0].id
  instance_type              = var.instance_type
  vswitch_id                 = alicloud_vswitch.this[each.value.zone].id
  private_ip                 = each.value.address
  internet_charge_type       = "PayByTraffic"
  internet_max_bandwidth_out = 100
  security_groups            = [alicloud_security_group.node.id]
  user_data                  = module.node[each.key].user_data_base64
  system_disk_category       = "cloud_essd"
  system_disk_encrypted      = true
  http_tokens                = "required"

  # A new image or package must not replace all machines at once. `terraform apply -replace` replaces one.
  lifecycle {
    ignore_changes = [image_id, user_data, description]
    # A machine mounts its disk only at boot.
    replace_triggered_by = [alicloud_ecs_disk.node[each.key].id]
    precondition {
      condition     = !local.cluster || var.nats_package != null
      error_message = "Set nats_package, which is required for a cluster."
    }
    postcondition {
      condition     = self.description != local.blocked
      error_message = "The machine ${each.key} is still running, and replacing it would detach its mounted data disk. Stop the machine, wait until its status is Stopped, and run this command again."
    }
  }
}

resource "alicloud_ecs_ram_role_attachment" "node" {
  for_each      = local.nodes
  instance_id   = alicloud_instance.node[each.key].id
  ram_role_name = alicloud_ram_role.node.role_name
  depends_on    = [alicloud_ram_role_policy_attachment.node]
}

resource "alicloud_ecs_disk_attachment" "node" {
  for_each    = local.nodes
  instance_id = alicloud_instance.node[each.key].id
  disk_id     = alicloud_ecs_disk.node[each.key].id
}

# A single server's disk, once a day. Of a cluster's disks a snapshot each is no backup: they are of different moments.

resource "alicloud_ecs_auto_snapshot_policy" "daily" {
  count                     = local.cluster ? 0 : 1
  auto_snapshot_policy_name = "${var.name}-daily"
  repeat_weekdays           = ["1", "2", "3", "4", "5", "6", "7"]
  time_points               = ["3"]
  retention_days            = var.snapshots
}

resource "alicloud_ecs_auto_snapshot_policy_attachment" "daily" {
  for_each                = local.cluster ? {} : local.nodes
  auto_snapshot_policy_id = alicloud_ecs_auto_snapshot_policy.daily[0].id
  disk_id                 = alicloud_ecs_disk.node[each.key].id
}

# Load balancer. It passes on what it decrypts, whole: nothing limits how long an event stream lasts.

resource "alicloud_nlb_load_balancer" "this" {
  load_balancer_name = var.name
  load_balancer_type = "Network"
  address_type       = "Internet"
  vpc_id             = alicloud_vpc.this.id
  cross_zone_enabled = true
  security_group_ids = [alicloud_security_group.load_balancer.id]
  dynamic "zone_mappings" {
    for_each = alicloud_vswitch.this
    content {
      zone_id    = zone_mappings.value.zone_id
      vswitch_id = zone_mappings.value.id
    }
  }
  # Never open for a moment; and it takes any address that is free, so nodes get theirs first.
  depends_on = [alicloud_security_group_rule.nobody_else, alicloud_instance.node]
}

resource "alicloud_nlb_server_group" "this" {
  server_group_name = var.name
  server_group_type = "Instance"
  vpc_id            = alicloud_vpc.this.id
  protocol          = "TCP"
  # Not to be had with TLS.
  preserve_client_ip_enabled = false
  connection_drain_enabled   = true
  connection_drain_timeout   = 30
  health_check {
    health_check_enabled         = true
    health_check_type            = "HTTP"
    http_check_method            = "GET"
    health_check_url             = "/readyz"
    health_check_http_code       = ["http_2xx"]
    health_check_interval        = 5
    health_check_connect_timeout = 3
    healthy_threshold            = 2
    unhealthy_threshold          = 2
  }
}

resource "alicloud_nlb_server_group_server_attachment" "node" {
  for_each        = local.nodes
  server_group_id = alicloud_nlb_server_group.this.id
  server_type     = "Ecs"
  server_id       = alicloud_instance.node[each.key].id
  port            = 8420
}

resource "alicloud_nlb_listener" "https" {
  load_balancer_id   = alicloud_nlb_load_balancer.this.id
  server_group_id    = alicloud_nlb_server_group.this.id
  listener_protocol  = "TCPSSL"
  listener_port      = 443
  certificate_ids    = [var.certificate_id]
  security_policy_id = "tls_cipher_policy_1_2_strict_with_1_3"
}
