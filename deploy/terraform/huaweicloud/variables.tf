variable "region" {
  description = "The region, such as ap-southeast-3 or cn-north-4. Must match the provider's region."
  type        = string
}

variable "name" {
  description = "The name of the cluster, which is also used in the names of all resources. Cannot be changed later."
  type        = string
  default     = "millrace"
  validation {
    condition     = can(regex("^[a-z][a-z0-9]{0,15}$", var.name))
    error_message = "The name must have at most 16 lowercase letters or digits, and must start with a letter."
  }
}

variable "zones" {
  description = "Availability zones. One creates a single server with daily backups. Three create a cluster with one node per zone. The zones of the nodes and their order cannot be changed later."
  type        = list(string)
  validation {
    condition     = contains([1, 3], length(var.zones)) && length(distinct(var.zones)) == length(var.zones)
    error_message = "Specify one zone or three different zones, such as ap-southeast-3a."
  }
}

variable "domain" {
  description = "The domain name that clients use. Must match the certificate. Point its DNS record to the `load_balancer` output."
  type        = string
}

variable "certificate_id" {
  description = "The ID of the domain's certificate in Elastic Load Balance."
  type        = string
}

variable "clients" {
  description = "The IPv4 CIDR ranges that may connect to port 443. All other inbound traffic is blocked."
  type        = set(string)
  validation {
    condition     = length(var.clients) > 0 && alltrue([for range in var.clients : can(cidrhost(range, 0))])
    error_message = "Specify at least one valid CIDR range, such as 198.51.100.0/24."
  }
}

variable "millrace_package" {
  description = "The URL and SHA-256 checksum of Millrace's Debian package (`make package`). The nodes download it from this URL."
  type        = object({ url = string, sha256 = string })
}

variable "nats_package" {
  description = "The URL and SHA-256 checksum of the Debian package of nats-server 2.12.2 or later. Required for a cluster."
  type        = object({ url = string, sha256 = string })
  default     = null
}

variable "instance_type" {
  description = "The ECS flavor. Must have an x86 CPU and no local disks."
  type        = string
  default     = "c7n.large.4"
}

variable "disk" {
  description = "The size in GiB and the type of each node's data disk. The size can be increased later. New data disks are encrypted with the key evs/default, unless kms_key is a KMS key ID or encrypted is false. The encryption cannot be changed later."
  type        = object({ size = number, type = optional(string, "GPSSD"), encrypted = optional(bool, true), kms_key = optional(string) })
  default     = { size = 100 }
  validation {
    condition     = var.disk.encrypted || var.disk.kms_key == null
    error_message = "disk.kms_key has no effect if disk.encrypted is false. Remove one of them."
  }
}

variable "backups" {
  description = "The number of days to keep the daily disk backups of a single server."
  type        = number
  default     = 14
}

variable "settings" {
  description = "Additional server settings from docs/configuration.md, such as { open-metrics = \"true\" }."
  type        = map(string)
  default     = {}
}

variable "tier" {
  description = "An existing bucket in this region for the history of streams (docs/guides/tiering.md). The machines' role gets access to the prefix."
  type        = object({ bucket = string, prefix = string })
  default     = null
  validation {
    condition = var.tier == null || (
      can(regex("^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$", var.tier.bucket)) &&
      can(regex("^[A-Za-z0-9_-]+(/[A-Za-z0-9_-]+)*$", var.tier.prefix))
    )
    error_message = "tier.bucket must be a bucket name without s3://. tier.prefix must have letters, digits, _ or -, with slashes only between them."
  }
}

variable "backup" {
  description = "Scheduled backups to an existing bucket in this region (docs/guides/clouds.md). `times` are in UTC, and `keep` is the number of archives. `restore` names the archive that a new cluster starts from."
  type = object({
    bucket  = string
    prefix  = string
    times   = optional(list(string), ["03:17"])
    keep    = optional(number, 7)
    restore = optional(string, "")
  })
  default = null
}

variable "network" {
  description = "The CIDR range of the VPC to create. Must contain at least 256 addresses. Cannot be changed later."
  type        = string
  default     = "10.84.0.0/24"
  validation {
    condition     = can(cidrsubnet(var.network, 4, 2))
    error_message = "The network must be an IPv4 CIDR range, such as 10.84.0.0/24."
  }
}
