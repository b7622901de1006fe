# Scheduled backups. The module does not create the bucket, so that destroying the deployment cannot delete them.

locals {
  backup = var.backup == null ? null : merge(var.backup, {
    url    = "https://${var.backup.bucket}.obs.${var.region}.myhuaweicloud.com"
    region = var.region
  })
}

# OBS is a global service, so its permissions need a policy of their own.
resource "huaweicloud_identity_role" "backup" {
  count       = var.backup == null ? 0 : 1
  name        = "${var.name}-backup"
  description = "Millrace's backups"
  type        = "AX"
  policy = jsonencode({
    Version = "1.1"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["obs:object:GetObject", "obs:object:PutObject", "obs:object:DeleteObject", "obs:object:AbortMultipartUpload"]
        Resource = ["OBS:*:*:object:${var.backup.bucket}/${var.backup.prefix}/*"]
      },
      { Effect = "Allow", Action = ["obs:bucket:ListBucket"], Resource = ["OBS:*:*:bucket:${var.backup.bucket}"] },
    ]
  })
}
