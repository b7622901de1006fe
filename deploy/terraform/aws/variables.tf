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
  description = "Availability zones. One creates a single server with daily snapshots. Three create a cluster with one node per zone. The zones of the nodes and their order cannot be changed later."
  type        = list(string)
  validation {
    condition     = contains([1, 3], length(var.zones)) && length(distinct(var.zones)) == length(var.zones)
    error_message = "Specify one zone or three different zones, such as eu-central-1a."
  }
}

variable "domain" {
  description = "The domain name that clients use. Must match the certificate."
  type        = string
}

variable "certificate_arn" {
  description = "The ARN of the domain's certificate in AWS Certificate Manager. Must be in the same region."
  type        = string
  validation {
    condition     = can(regex("^arn:[a-z-]+:acm:", var.certificate_arn))
    error_message = "The value must be an AWS Certificate Manager ARN, such as arn:aws:acm:…"
  }
}

variable "zone_id" {
  description = "The Route 53 hosted zone in which to create the DNS record. If null, point the domain to the `load_balancer` output yourself."
  type        = string
  default     = null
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

variable "architecture" {
  description = "The CPU architecture of the packages and instances."
  type        = string
  default     = "amd64"
  validation {
    condition     = contains(["amd64", "arm64"], var.architecture)
    error_message = "The architecture must be amd64 or arm64."
  }
}

variable "instance_type" {
  description = "The EC2 instance type. Must be a Nitro instance type that matches `architecture`."
  type        = string
  default     = "m7i.large"
}

variable "disk" {
  description = "The size in GiB, IOPS and throughput in MiB/s of each node's data disk (gp3). The size can be increased later."
  type        = object({ size = number, iops = optional(number, 3000), throughput = optional(number, 125) })
  default     = { size = 100 }
}

variable "snapshots" {
  description = "The number of daily disk snapshots to keep for a single server."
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
