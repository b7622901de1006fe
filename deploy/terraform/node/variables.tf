variable "name" {
  description = "The name of this node. Must be a key of `nodes`."
  type        = string
}

variable "nodes" {
  description = "A map from node name to private IP address, with one entry for a single server or at least three for a cluster."
  type        = map(string)
  validation {
    condition     = length(var.nodes) == 1 || length(var.nodes) >= 3
    error_message = "Specify one node, or three nodes or more. A two-node cluster loses its quorum if either node fails."
  }
  validation {
    condition = alltrue([
      for name, address in var.nodes : can(regex("^[a-z0-9-]{1,40}$", name)) && can(cidrhost("${address}/32", 0))
    ])
    error_message = "Node names must have 1 to 40 lowercase letters, digits or hyphens, and addresses must be IPv4 addresses."
  }
}

variable "cluster" {
  description = "The name of the cluster in NATS."
  type        = string
  default     = "millrace"
  validation {
    condition     = can(regex("^[a-z][a-z0-9]{0,31}$", var.cluster))
    error_message = "The cluster name must have at most 32 lowercase letters or digits, and must start with a letter."
  }
}

variable "zone" {
  description = "The failure domain of this node, such as its availability zone."
  type        = string
  default     = ""
}

variable "millrace_package" {
  description = "The URL and SHA-256 checksum of Millrace's Debian package for the machine's CPU architecture."
  type        = object({ url = string, sha256 = string })
  validation {
    condition = (
      can(regex("^(https://|file:///)", var.millrace_package.url)) &&
      can(regex("^[0-9a-f]{64}$", var.millrace_package.sha256))
    )
    error_message = "The url must start with https://, or with file:/// for a package in the machine image. The sha256 must be 64 lowercase hexadecimal digits."
  }
}

variable "nats_package" {
  description = "The URL and SHA-256 checksum of the Debian package of nats-server 2.12.2 or later. Required for a cluster."
  type        = object({ url = string, sha256 = string })
  default     = null
  validation {
    condition = var.nats_package == null || (
      can(regex("^(https://|file:///)", var.nats_package.url)) && can(regex("^[0-9a-f]{64}$", var.nats_package.sha256))
    )
    error_message = "The url must start with https://, or with file:/// for a package in the machine image. The sha256 must be 64 lowercase hexadecimal digits."
  }
}

variable "disk" {
  description = "The serial number or device path of the data disk. By default, the node uses an existing Millrace disk or the only empty disk."
  type        = string
  default     = ""
}

variable "secret" {
  description = "The location of the nodes' shared secret: a file or a cloud secret store. The first node generates the secret."
  type        = map(string)
  default     = { store = "file", path = "/srv/millrace/secret" }
}

variable "settings" {
  description = "Additional server settings from docs/configuration.md, such as { open-metrics = \"true\" }."
  type        = map(string)
  default     = {}
  validation {
    condition = alltrue([
      for name, value in var.settings : can(regex("^[a-z][a-z-]*$", name)) && !can(regex("[\"\\\\$`\n]", value))
    ])
    error_message = "Setting names must be lowercase names from docs/configuration.md. Values must not contain double quotes, backslashes, $, ` or line breaks."
  }
}

variable "backup" {
  description = "Scheduled backups to the S3-compatible bucket at `url`. The nodes use their machine's role, so `secret` must be in a cloud secret store."
  type = object({
    url     = string
    region  = string
    prefix  = string
    times   = list(string)
    keep    = number
    restore = optional(string, "")
  })
  default = null
  validation {
    condition = var.backup == null || (
      can(regex("^https?://[a-z0-9.-]+(:[0-9]+)?(/[a-z0-9.-]+)?$", var.backup.url)) &&
      can(regex("^[A-Za-z0-9_-]+(/[A-Za-z0-9_-]+)*$", var.backup.prefix))
    )
    error_message = "The backup's bucket must be a bucket name without s3://. backup.prefix must have letters, digits, _ or -, with slashes only between them."
  }
  validation {
    condition     = var.backup == null || can(regex("^(([01][0-9]|2[0-3]):[0-5][0-9];)+$", "${join(";", var.backup.times)};"))
    error_message = "The list backup.times must have at least one time of day, such as 03:17."
  }
  validation {
    condition     = var.backup == null || can(regex("^[1-9][0-9]{0,2}$", var.backup.keep))
    error_message = "The value of backup.keep must be a whole number from 1 to 999."
  }
  validation {
    condition     = var.backup == null || can(regex("^([A-Za-z0-9_][A-Za-z0-9_.-]*)?$", var.backup.restore))
    error_message = "The value of backup.restore must be the name of an archive without the prefix, such as millrace-20260101T031700Z.tar."
  }
}
