# What a node of Millrace is, on any cloud: user data for cloud-init on Debian 12 or 13. It makes no resources.

locals {
  packages = [for package in [var.millrace_package, var.nats_package] : package if package != null]

  node = {
    name     = var.name
    zone     = var.zone
    address  = var.nodes[var.name]
    nodes    = var.nodes
    cluster  = var.cluster
    disk     = var.disk
    packages = local.packages
    secret   = var.secret
    backup   = var.backup
    settings = { for name, value in var.settings : "MILLRACE_${upper(replace(name, "-", "_"))}" => value }
  }

  # What a server reads, without what people do.
  nats = join("\n", [
    for line in split("\n", file("${path.module}/../../nats/nats-server.conf")) :
    line if !can(regex("^\\s*(#|$)", line))
  ])

  unit = <<-EOT
    [Unit]
    Description=Millrace node setup (disk, packages and secrets)
    After=network-online.target
    Wants=network-online.target
    [Service]
    Type=oneshot
    RemainAfterExit=yes
    ExecStart=/usr/bin/python3 /usr/local/sbin/millrace-node
    TimeoutStartSec=infinity
    StandardOutput=journal+console
    StandardError=journal+console
    Restart=on-failure
    RestartSec=10
    [Install]
    WantedBy=multi-user.target
  EOT

  files = {
    "/etc/millrace-node/node.json"              = jsonencode(local.node)
    "/etc/millrace-node/nats-server.conf"       = local.nats
    "/usr/local/sbin/millrace-node"             = file("${path.module}/millrace-node.py")
    "/usr/local/sbin/millrace-backup"           = file("${path.module}/millrace-backup.py")
    "/etc/systemd/system/millrace-node.service" = local.unit
  }

  user_data = {
    write_files = [for path, content in local.files : { path = path, permissions = "0644", content = content }]
    # Not waited for: it may have to wait for the disk, and cloud-init is waited for by others.
    runcmd = [["systemctl", "enable", "--now", "--no-block", "millrace-node.service"]]
  }
}
