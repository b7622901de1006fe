# Default values of the Millrace chart. See docs/guides/kubernetes.md for installation instructions.
# Helm validates the values against values.schema.json.

nameOverride: ""
fullnameOverride: ""
# Labels and annotations added to every resource and pod that the chart creates.
commonLabels: {}
commonAnnotations: {}

image:
  # The image built by `make image`. Push it to a registry that your Kubernetes cluster can pull from.
  repository: millrace
  # Defaults to the chart's appVersion.
  tag: ""
  # An image digest (sha256:…). Overrides the tag.
  digest: ""
  # pullPolicy and pullSecrets also apply to the NATS image.
  pullPolicy: IfNotPresent
  # Image pull secrets, for example [{name: registry}].
  pullSecrets: []
  # Each install and upgrade first pulls the image in a Job, and fails if that takes longer than this. Keep the value
  # below Helm's --timeout (5 minutes by default).
  pullTimeoutSeconds: 240

# Server settings from docs/configuration.md, for example `heartbeat: 5s` or `record-bytes-max: 2MiB`. The chart manages
# the listen address, data directory, TLS, tokens and store. Configure those with the dedicated values below.
settings:
  # The number of event loops. Each loop needs 512 MiB of the volume, so the chart does not use the server's default of
  # one loop per CPU core.
  loops: 2
  log-format: json
  stop-timeout: 25s

# Token authentication, starting with a generated admin token. If you disable it, any client that can reach the pod has
# full access.
auth:
  enabled: true

# Cluster mode: several nodes share the load and store the records in NATS (docs/cluster.md). Choose the mode at the
# first install, because an upgrade does not convert a single server into a cluster.
cluster:
  enabled: false
  # The number of nodes, at least three. A node serves requests only while it can see a majority of the nodes (a
  # quorum).
  nodes: 3
  # The cluster's name in NATS. Changing the name starts a new, empty cluster.
  name: millrace

# In cluster mode, the chart deploys three NATS servers, each with its own volume.
nats:
  # Set to false to use external NATS servers, and configure `store` below.
  enabled: true
  image:
    # The image must contain a shell and wget, as the -alpine images do.
    repository: nats
    tag: 2.15.1-alpine
  persistence:
    # The size of each server's volume. Every server stores a full replica, so this is also the total capacity. NATS is
    # limited to 90% of the volume, because it does not recover automatically from a full disk. Increasing the size
    # expands the volumes if their storage class supports expansion.
    size: 50Gi
    storageClass: ""
    # Annotations for the claims. Cannot be changed later.
    annotations: {}
  # Requests and limits that are not set here are taken from the top-level `resources`. GOMEMLIMIT is set to 80% of the
  # memory limit. Keep a limit, because reads from pools otherwise let the heap grow.
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 2Gi}

# External NATS servers, used if nats.enabled is false.
store:
  # The Secret that contains the URL (nats://USER:PASSWORD@HOST:4222,…/NAME), for example {name: nats, key: url}.
  urlSecret: {}
  # Optional Secrets that contain a NATS .creds file and the CA certificates of the NATS servers.
  credentialsSecret: {}
  caSecret: {}

# An S3-compatible bucket for the history of streams (docs/guides/tiering.md). The endpoint, the region and the other
# `tier-…` settings go under `settings`.
tier:
  # For example s3://shop-history/production.
  url: ""
  # The Secret that contains an AWS credentials file, for example {name: bucket, key: credentials}. The server loads
  # changes without a restart. Without it, give `serviceAccount` an AWS role, set `settings.tier-instance-role`, or
  # provide AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY through `extraEnvFrom`.
  credentialsSecret: {}
  # The Secret that contains the key of the catalog snapshots (`openssl rand -base64 32`). Required with `url`. The
  # chart does not generate this key, because a restore needs a copy that outlives the Kubernetes cluster.
  keySecret: {}
  # An optional Secret that contains the CA certificates of the endpoint.
  caSecret: {}

# The admin token and the keys. A Job generates them inside Kubernetes at the first install, and upgrades do not change
# them. They never appear in templates, values or the Helm release. Like the data, they are kept when you uninstall the
# release.
keys:
  # The name of an existing Secret to use instead. If it is set, no keys are generated. The Secret must contain:
  # - always: `admin-token` (at least 32 characters)
  # - in cluster mode: `cluster.key` (from `millrace member keys generate`) and `connector.key` (32 bytes in base64)
  # - with the chart's NATS servers: `nats-password`, `nats-cluster-password`, `nats-system-password` (letters and
  # digits)
  existingSecret: ""

# The data volume of a single server. Cluster nodes have no volume. The volume is kept when you uninstall the release.
# Increasing the size expands the volume if its storage class supports expansion. A volume never shrinks.
persistence:
  size: 20Gi
  # Defaults to the default storage class. The storage must honor fsync, so use block storage and not NFS.
  storageClass: ""
  accessMode: ReadWriteOnce
  # The name of an existing PersistentVolumeClaim to use instead of creating one.
  existingClaim: ""
  annotations: {}

# By default, the chart reads the storage classes, and rejects a new volume that AWS, Alibaba Cloud or Huawei Cloud would
# not encrypt. Set this to skip the check, for example if your account encrypts all disks or you may not list the classes.
allowUnencryptedVolumes: false

# Scheduled online backups of a single server or a cluster, stored on a separate volume. Backups contain secrets, so
# restrict access to them.
backup:
  enabled: false
  # A cron expression, in the time zone of the Kubernetes controller manager (usually UTC).
  schedule: "17 3 * * *"
  # The number of backups that a scheduled backup keeps. A manual backup deletes none. The volume needs space for one
  # more while a backup is running, and for the manual backups since the last scheduled one.
  keep: 7
  # With metrics.prometheusRule, an alert fires after this many hours without a complete backup. 0 derives the limit
  # from the schedule: two hours more than a day, a week or a month.
  alertAfterHours: 0
  size: 100Gi
  storageClass: ""
  annotations: {}
  # The name of an existing PersistentVolumeClaim to use instead of creating one, such as a claim on a remote file
  # server.
  existingClaim: ""
  # The file name of a backup to restore, for example millrace-20260101T031700Z.tar. The server restores it once, and
  # does not start until the restore succeeds or this value is cleared. Clear this value afterwards.
  # A cluster must be empty, so also set a new cluster.name. Its nodes are stopped until you clear this value.
  restore: ""
  # Identifies a restore request. Set a new value to restore the same backup again with a tool that only renders the
  # chart, such as Argo CD. Helm itself does not need this value. While it is set, only a new value repeats a restore.
  restoreId: ""

# Serves HTTPS instead of HTTP. The certificate comes from a Secret of type kubernetes.io/tls or from cert-manager. The
# server loads a renewed certificate without a restart.
tls:
  existingSecret: ""
  certManager:
    enabled: false
    # For example {name: letsencrypt, kind: ClusterIssuer}.
    issuerRef: {}
    # The host names that clients use. Defaults to the Service's internal DNS names, for which public CAs such as Let's
    # Encrypt do not issue certificates.
    dnsNames: []

service:
  type: ClusterIP
  port: 8420
  annotations: {}
  # The client address ranges allowed for type LoadBalancer, for example [10.0.0.0/8].
  loadBalancerSourceRanges: []

ingress:
  enabled: false
  className: ""
  # These annotations configure ingress-nginx. Live reads stay open indefinitely and can be idle for up to 15 s
  # (`heartbeat`), and request bodies are appended as they arrive. Other ingress controllers need equivalent settings.
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
  hosts: []
  # For example [{secretName: streams-tls, hosts: [streams.example.org]}].
  tls: []

# A Gateway API HTTPRoute with no request timeout. If `tls` is configured, the gateway also needs a BackendTLSPolicy.
gateway:
  enabled: false
  # For example [{name: public, namespace: gateways}].
  parentRefs: []
  hostnames: []
  annotations: {}

metrics:
  # A ServiceMonitor for the Prometheus Operator.
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}
    # The Secret that contains a token with the scope metrics:read, for example {name: millrace-metrics, key: token}.
    # Not required if `settings.open-metrics` is true.
    tokenSecret: {}
  # A PrometheusRule with Millrace's alert rules (docs/monitoring.md).
  prometheusRule:
    enabled: false
    labels: {}
  # A ConfigMap with Millrace's Grafana dashboard. Grafana's sidecar finds it by its label. If Grafana runs in another
  # namespace, set `searchNamespace: ALL` for the sidecar.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}

# Restricts incoming connections. If `from` is empty, all clients can reach the HTTP port. Otherwise only the listed
# peers can, so include the ingress controller and Prometheus. Only the release's own pods can reach the gossip and NATS
# ports.
networkPolicy:
  enabled: false
  # NetworkPolicy peers, for example [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}}].
  from: []

# The resources of the server and, unless jobs.resources is set, of the Jobs.
# Keep a memory limit. Kubernetes kills all processes of a container when one runs out of memory, so the server kills its
# largest SQL worker first, at 7/8 of the limit. This protection needs cgroup v2 and does not work without a limit.
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 2Gi}

# The security contexts of all pods and containers. The defaults meet the `restricted` Pod Security Standard. OpenShift
# assigns its own IDs, so set runAsUser, runAsGroup and fsGroup to null there.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 8420
  runAsGroup: 8420
  fsGroup: 8420
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# These labels, annotations and scheduling values apply to every pod, including NATS and the Jobs.
podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# By default, the pods of a cluster prefer different machines. An even spread across zones is always preferred. Jobs
# ignore podAntiAffinity, so that they can run when every machine already has a server.
affinity: {}

# Overrides for the pods of Jobs and of `helm test`.
jobs:
  # Replaces `resources`. The Jobs need about {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 256Mi}}.
  resources: {}
  # Added to podLabels and podAnnotations, for example to disable a service mesh sidecar that would keep a Job running.
  podLabels: {}
  podAnnotations: {}

# Must be at least 15 s longer than `settings.stop-timeout` (25 s), so that the server can finish in-flight requests and
# then close its store.
terminationGracePeriodSeconds: 60
# The time allowed for startup before Kubernetes restarts the pod. At startup, the server replays the write-ahead log
# and reads every shard.
startupSeconds: 1800

# These values are added unchanged to the server's container and pod. Use extraVolumes to mount connector programs and
# the files that settings refer to (`connectors`, `jwt-keys`, `webhook-ca`).
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
extraInitContainers: []
extraContainers: []

serviceAccount:
  # The server's ServiceAccount. The server does not call the Kubernetes API. By default, it uses the namespace's
  # default account and does not mount its token.
  name: ""
  # Whether the chart creates the account. Its name then defaults to that of the StatefulSet.
  create: false
  # The annotations of the created account, such as eks.amazonaws.com/role-arn for access to the bucket.
  annotations: {}

# `helm test` appends a record, deletes the server's pod if killPod is true, and reads the record back.
tests:
  killPod: true
