# Prometheus alert rules for optional features: subscriptions, NATS, JWTs, tiering and erasure. Adjust the one-hour
# threshold of MillraceConsumersBehind to the consumer lag that you can accept.
groups:
  - name: millrace-more
    rules:
      - alert: MillraceConsumersBehind
        expr: max by (subscription) (millrace_subscription_backlog_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Subscription {{ $labels.subscription }} is more than one hour behind."
          description: The consumers are disconnected or too slow, or a failing record is blocking its key.
          runbook: docs/monitoring.md#millraceconsumersbehind
      - alert: MillraceRecordsGivenUp
        expr: >-
          sum by (subscription) (increase(millrace_subscription_dead_letters_total[1h])
          + increase(millrace_subscription_dropped_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Subscription {{ $labels.subscription }} dead-lettered or dropped records."
          description: >-
            The records reached the delivery limit or were rejected by a consumer. List the dead letters with
            `millrace subscriptions dead-letters NAME`.
          runbook: docs/monitoring.md#millracerecordsgivenup
      - alert: MillraceRecordsMissed
        expr: sum by (subscription) (increase(millrace_subscription_missed_total[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Subscription {{ $labels.subscription }} lost records that were deleted before they were processed."
          description: Increase the stream's retention immediately, and then fix or scale up the consumers.
          runbook: docs/monitoring.md#millracerecordsmissed
      - alert: MillraceAppendsRejected
        expr: sum by (job, code) (increase(millrace_append_rejections_total[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Appends keep being rejected with {{ $labels.code }}."
          description: A sender that does not retry is losing records. `millrace problems` names the streams.
          runbook: docs/monitoring.md#millraceappendsrejected
      - alert: MillraceNatsServerAway
        expr: max(millrace_cluster_log_absent_servers) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A NATS server of the cluster is unreachable.
          description: >-
            Appends will fail if another NATS server is lost. Identify the server with `millrace cluster status` and
            restart it.
          runbook: docs/monitoring.md#millracenatsserveraway
      - alert: MillracePoolMissing
        expr: max(millrace_cluster_pools_missing) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: NATS has lost a stream that holds the records of many shards.
          description: Requests for those shards fail. `millrace cluster status` names the lost NATS stream.
          runbook: docs/monitoring.md#millracepoolmissing
      - alert: MillracePoolsFilling
        expr: max(millrace_cluster_pool_shards / millrace_cluster_pool_shards_max) >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The cluster is close to its limit on streams and subscriptions.
          description: Delete streams or subscriptions, or raise `pools-max` on every node.
          runbook: docs/monitoring.md#millracepoolsfilling
      - alert: MillraceTokenKeysOld
        expr: max(millrace_jwt_keys_age_seconds) > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: The JWT signing keys have not been fetched successfully for two days.
          description: >-
            JWTs signed with new keys are rejected. After a restart, all JWTs will be rejected. Check the connection to
            the identity provider.
          runbook: docs/monitoring.md#millracetokenkeysold
      - alert: MillraceTierFailing
        expr: max(millrace_tier_failing_shards) > 0 or sum(increase(millrace_tier_read_failures_total[5m])) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: Records cannot be written to the bucket or read from it.
          description: Records stay on the local disk until they are uploaded. `millrace problems` gives the cause.
          runbook: docs/monitoring.md#millracetierfailing
      - alert: MillraceTierSnapshotOld
        # A node reports no age before its first snapshot, and only one node of a cluster writes them.
        expr: >-
          count by (job) (millrace_tier_stored_bytes)
          unless min by (job) (millrace_tier_snapshot_age_seconds) < 1800
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The bucket has no recent snapshot of the catalog.
          description: A restore from the bucket would lose recent changes. `millrace problems` gives the cause.
          runbook: docs/monitoring.md#millracetiersnapshotold
      - alert: MillraceErasureOverdue
        # Adjust this to the deadline that you promise.
        expr: max(millrace_erasure_oldest_pending_seconds) > 10 * 86400
        labels: { severity: warning }
        annotations:
          summary: The bytes of an erased key are still stored after ten days.
          description: "`millrace streams erasures NAME` shows what the erasure waits for."
          runbook: docs/monitoring.md#millraceerasureoverdue
      - alert: MillraceShardUnreadable
        expr: millrace_shards_unreadable > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot open or read some shards."
          description: Requests for those shards fail or skip records. `millrace problems` names them.
          runbook: docs/monitoring.md#millraceshardunreadable
      - alert: MillraceNatsServerCatchingUp
        expr: max(millrace_cluster_log_catching_up_servers) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The replicas on a NATS server have been behind for 15 minutes.
          description: Do not stop another NATS server. `millrace cluster status` names the one that is behind.
          runbook: docs/monitoring.md#millracenatsservercatchingup
      - alert: MillraceNatsVersionUnsafe
        expr: max(millrace_cluster_pools_unsafe) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Pools are in use on NATS 2.12.0 or 2.12.1, which they can deadlock.
          description: Upgrade every NATS server to 2.12.2 or later.
          runbook: docs/monitoring.md#millracenatsversionunsafe
