# Scheduled backups. The module does not create the bucket, so that destroying the deployment cannot delete them.

locals {
  backup = var.backup == null ? null : merge(var.backup, {
    url    = "https://s3.${data.aws_region.here.region}.amazonaws.com/${var.backup.bucket}"
    region = data.aws_region.here.region
  })
}

resource "aws_iam_role_policy" "backup" {
  count       = var.backup == null ? 0 : 1
  name_prefix = "backup-"
  role        = aws_iam_role.node.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
        Resource = ["arn:${local.partition}:s3:::${var.backup.bucket}/${var.backup.prefix}/*"]
      },
      # Not limited to the prefix, because S3 could then report a missing object as 403 instead of 404.
      { Effect = "Allow", Action = ["s3:ListBucket"], Resource = ["arn:${local.partition}:s3:::${var.backup.bucket}"] },
    ]
  })
}
