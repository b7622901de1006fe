# Scheduled backups. The module does not create the bucket, so that destroying the deployment cannot delete them.

locals {
  backup = var.backup == null ? null : merge(var.backup, {
    url    = "https://${var.backup.bucket}.s3.oss-${var.region}-internal.aliyuncs.com"
    region = var.region
  })
}

resource "alicloud_ram_policy" "backup" {
  count       = var.backup == null ? 0 : 1
  policy_name = "${var.name}-backup"
  policy_document = jsonencode({
    Version = "1"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["oss:GetObject", "oss:PutObject", "oss:DeleteObject", "oss:AbortMultipartUpload"]
        Resource = ["acs:oss:*:*:${var.backup.bucket}/${var.backup.prefix}/*"]
      },
      { Effect = "Allow", Action = ["oss:ListObjects"], Resource = ["acs:oss:*:*:${var.backup.bucket}"] },
    ]
  })
  lifecycle {
    precondition {
      condition     = var.backup.bucket != var.bucket
      error_message = "backup.bucket must differ from `bucket`, which holds the deployment secret and is destroyed with the deployment. Create another bucket."
    }
  }
}

resource "alicloud_ram_role_policy_attachment" "backup" {
  count       = var.backup == null ? 0 : 1
  role_name   = alicloud_ram_role.node.role_name
  policy_name = alicloud_ram_policy.backup[0].policy_name
  policy_type = "Custom"
}
