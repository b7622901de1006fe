# Millrace on AWS: a server, or a cluster of three nodes in three zones, behind a load balancer with TLS.
# The module ../node configures each machine.
#
# `ignore_changes` with a postcondition marks a value that is fixed at creation: `self` keeps the value from the state,
# and the plan fails if a variable differs from it. See docs/design/operations.md#terraform.

data "aws_region" "here" {}

data "aws_ami" "debian" {
  most_recent = true
  owners      = ["136693071363"] # Debian's
  filter {
    name   = "name"
    values = ["debian-12-${var.architecture}-*"]
  }
}

locals {
  cluster = length(var.zones) > 1
  # Known before the machines are, so that each can be told of the others. AWS takes the first four of a subnet itself.
  nodes = { for index, zone in var.zones : "${var.name}-${index + 1}" => {
    zone = zone, subnet = index, address = cidrhost(cidrsubnet(var.network, 4, index), 10)
  } }
  # Between the nodes: HTTP and gossip of Millrace, clients and routes of NATS.
  between = {
    http         = { protocol = "tcp", port = 8420 }
    gossip_large = { protocol = "tcp", port = 8421 }
    gossip       = { protocol = "udp", port = 8421 }
    nats         = { protocol = "tcp", port = 4222 }
    nats_routes  = { protocol = "tcp", port = 6222 }
  }
}

# Network. Nodes have public addresses to fetch packages and to call webhooks; nobody can connect to those.

resource "aws_vpc" "this" {
  cidr_block           = var.network
  enable_dns_hostnames = true
  tags                 = { Name = var.name }
  lifecycle {
    ignore_changes = [cidr_block]
    postcondition {
      condition     = self.cidr_block == var.network
      error_message = "Changing `network` from ${self.cidr_block} to ${var.network} would take down all machines at once. Restore the previous range, or create a new deployment and copy the streams."
    }
  }
}

resource "aws_default_security_group" "closed" {
  vpc_id = aws_vpc.this.id
}

resource "aws_internet_gateway" "this" {
  vpc_id = aws_vpc.this.id
  tags   = { Name = var.name }
}

resource "aws_route_table" "this" {
  vpc_id = aws_vpc.this.id
  route {
    cidr_block = "0.0.0.0/0"
    gateway_id = aws_internet_gateway.this.id
  }
  tags = { Name = var.name }
}

resource "aws_subnet" "node" {
  for_each          = local.nodes
  vpc_id            = aws_vpc.this.id
  availability_zone = each.value.zone
  cidr_block        = cidrsubnet(var.network, 4, each.value.subnet)
  tags              = { Name = each.key }
}

resource "aws_route_table_association" "node" {
  for_each       = local.nodes
  subnet_id      = aws_subnet.node[each.key].id
  route_table_id = aws_route_table.this.id
}

resource "aws_security_group" "load_balancer" {
  name        = "${var.name}-load-balancer"
  description = "Clients of Millrace"
  vpc_id      = aws_vpc.this.id
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each          = var.clients
  security_group_id = aws_security_group.load_balancer.id
  description       = "HTTPS"
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
}

resource "aws_vpc_security_group_egress_rule" "load_balancer" {
  security_group_id            = aws_security_group.load_balancer.id
  description                  = "Nodes"
  referenced_security_group_id = aws_security_group.node.id
  ip_protocol                  = "tcp"
  from_port                    = 8420
  to_port                      = 8420
}

resource "aws_security_group" "node" {
  name        = "${var.name}-node"
  description = "Nodes of Millrace"
  vpc_id      = aws_vpc.this.id
}

resource "aws_vpc_security_group_ingress_rule" "load_balancer" {
  security_group_id            = aws_security_group.node.id
  description                  = "Load balancer"
  referenced_security_group_id = aws_security_group.load_balancer.id
  ip_protocol                  = "tcp"
  from_port                    = 8420
  to_port                      = 8420
}

resource "aws_vpc_security_group_ingress_rule" "between" {
  for_each                     = local.cluster ? local.between : {}
  security_group_id            = aws_security_group.node.id
  description                  = "Other nodes: ${replace(each.key, "_", " ")}"
  referenced_security_group_id = aws_security_group.node.id
  ip_protocol                  = each.value.protocol
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "node" {
  security_group_id = aws_security_group.node.id
  description       = "Packages, the secret, webhooks"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

# The secret: the first node gives it its value, so that Terraform never knows it.

resource "aws_secretsmanager_secret" "this" {
  name_prefix = "${var.name}-"
  description = "First token of Millrace, a dot, and what the nodes' other secrets come from"
}

resource "aws_iam_role" "node" {
  name_prefix = "${var.name}-node-"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ec2.amazonaws.com" } }]
  })
  # The role records `name` for the whole deployment. The disks are keyed by `name`, so they depend on this check.
  lifecycle {
    ignore_changes = [name_prefix]
    postcondition {
      condition     = self.name_prefix == "${var.name}-node-"
      error_message = "Changing `name` from ${trimsuffix(self.name_prefix, "-node-")} to ${var.name} would destroy the data disks. Restore the previous name, or create a new deployment and copy the streams."
    }
  }
}

resource "aws_iam_role_policy" "node" {
  name_prefix = "secret-"
  role        = aws_iam_role.node.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = ["secretsmanager:GetSecretValue", "secretsmanager:PutSecretValue"]
      Resource = aws_secretsmanager_secret.this.arn
    }]
  })
}

resource "aws_iam_instance_profile" "node" {
  name_prefix = "${var.name}-node-"
  role        = aws_iam_role.node.name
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

resource "aws_ebs_volume" "node" {
  for_each          = local.nodes
  availability_zone = each.value.zone
  type              = "gp3"
  size              = var.disk.size
  iops              = var.disk.iops
  throughput        = var.disk.throughput
  encrypted         = true
  final_snapshot    = true
  tags              = { Name = each.key, (local.snapshots) = local.cluster ? "none" : "daily" }
  lifecycle {
    ignore_changes = [availability_zone, encrypted, region]
    postcondition {
      condition     = self.availability_zone == each.value.zone
      error_message = "The data disk of ${each.key} is in ${self.availability_zone}, and moving it to ${each.value.zone} would destroy it. Restore the previous `zones` in their previous order, or create a new deployment and copy the streams."
    }
    postcondition {
      condition     = self.encrypted
      error_message = "The imported volume ${self.id} of ${each.key} is not encrypted. Create an encrypted volume from the snapshot, and import that volume instead."
    }
    postcondition {
      condition     = self.region == data.aws_region.here.region
      error_message = "The data disk of ${each.key} is in ${self.region}, and moving it to ${data.aws_region.here.region} would destroy it. Restore the provider's previous region, or create a new deployment and copy the streams."
    }
  }
  depends_on = [aws_iam_role.node, terraform_data.cluster]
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
  # As the disk says of itself.
  disk     = replace(aws_ebs_volume.node[each.key].id, "-", "")
  settings = merge(local.tier_settings, var.settings)
  backup   = local.backup
  secret = {
    store    = "aws"
    id       = aws_secretsmanager_secret.this.arn
    region   = data.aws_region.here.region
    endpoint = "https://secretsmanager.${data.aws_region.here.region}.amazonaws.com"
    metadata = "http://169.254.169.254"
  }
}

resource "aws_instance" "node" {
  for_each                    = local.nodes
  ami                         = data.aws_ami.debian.id
  instance_type               = var.instance_type
  subnet_id                   = aws_subnet.node[each.key].id
  private_ip                  = each.value.address
  associate_public_ip_address = true
  vpc_security_group_ids      = [aws_security_group.node.id]
  iam_instance_profile        = aws_iam_instance_profile.node.name
  user_data_base64            = module.node[each.key].user_data_base64
  ebs_optimized               = true
  metadata_options {
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }
  root_block_device {
    encrypted = true
  }
  tags = { Name = each.key }

  # A new image or package must not replace all machines at once. `terraform apply -replace` replaces one.
  # A stopped machine has no public address, which the provider reads as `associate_public_ip_address = false`.
  lifecycle {
    ignore_changes = [ami, user_data_base64, associate_public_ip_address]
    # A machine mounts its disk only at boot.
    replace_triggered_by = [aws_ebs_volume.node[each.key].id]
    precondition {
      condition     = !local.cluster || var.nats_package != null
      error_message = "Set nats_package, which is required for a cluster."
    }
  }
  depends_on = [aws_iam_role_policy.node, aws_route_table_association.node, aws_vpc_security_group_egress_rule.node]
}

resource "aws_volume_attachment" "node" {
  for_each                       = local.nodes
  device_name                    = "/dev/sdf"
  instance_id                    = aws_instance.node[each.key].id
  volume_id                      = aws_ebs_volume.node[each.key].id
  stop_instance_before_detaching = true
}

# Load balancer. It passes on what it decrypts, whole: nothing limits how long an event stream lasts.

resource "aws_lb" "this" {
  name                             = var.name
  load_balancer_type               = "network"
  subnets                          = [for subnet in aws_subnet.node : subnet.id]
  security_groups                  = [aws_security_group.load_balancer.id]
  enable_cross_zone_load_balancing = true
  # It takes any address that is free: nodes get theirs first.
  depends_on = [aws_internet_gateway.this, aws_instance.node]
}

resource "aws_lb_target_group" "this" {
  name                 = var.name
  vpc_id               = aws_vpc.this.id
  protocol             = "TCP"
  port                 = 8420
  deregistration_delay = 30
  health_check {
    protocol            = "HTTP"
    path                = "/readyz"
    matcher             = "200"
    interval            = 5
    timeout             = 3
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_lb_target_group_attachment" "node" {
  for_each         = local.nodes
  target_group_arn = aws_lb_target_group.this.arn
  target_id        = aws_instance.node[each.key].id
}

resource "aws_lb_listener" "https" {
  load_balancer_arn = aws_lb.this.arn
  protocol          = "TLS"
  port              = 443
  ssl_policy        = "ELBSecurityPolicy-TLS13-1-2-2021-06"
  certificate_arn   = var.certificate_arn
  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.this.arn
  }
}

resource "aws_route53_record" "this" {
  count   = var.zone_id == null ? 0 : 1
  zone_id = var.zone_id
  name    = var.domain
  type    = "A"
  alias {
    name                   = aws_lb.this.dns_name
    zone_id                = aws_lb.this.zone_id
    evaluate_target_health = false
  }
}
