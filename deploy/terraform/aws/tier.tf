# Tiering. The module does not create the bucket, so that destroying the deployment cannot delete the history.

locals {
  partition = split(":", aws_iam_role.node.arn)[1]
  tier_settings = var.tier == null ? {} : {
    tier-url    = "s3://${var.tier.bucket}/${var.tier.prefix}"
    tier-region = data.aws_region.here.region
  }
}

resource "aws_iam_role_policy" "tier" {
  count       = var.tier == null ? 0 : 1
  name_prefix = "tier-"
  role        = aws_iam_role.node.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:DeleteObjectVersion"]
        Resource = ["arn:${local.partition}:s3:::${var.tier.bucket}/${var.tier.prefix}/*"]
      },
      # Not limited to the prefix, because S3 could then report a missing object as 403 instead of 404.
      { Effect = "Allow", Action = ["s3:ListBucket", "s3:ListBucketVersions"], Resource = ["arn:${local.partition}:s3:::${var.tier.bucket}"] },
    ]
  })
}
