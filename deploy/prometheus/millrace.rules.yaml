# Prometheus alert rules for Millrace. List this file under `rule_files:` in prometheus.yml. The `runbook` annotation of
# each alert links to the instructions for that alert.
groups:
  - name: millrace
    rules:
      - alert: MillraceDown
        # Fires for each job that reported within the last day but has stopped, and also if no job reported in that
        # time.
        expr: >-
          group by (job) (last_over_time(millrace_build_info[1d])) unless group by (job) (millrace_build_info)
          or absent(last_over_time(millrace_build_info[1d]))
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot scrape any Millrace server.
          description: Check whether the server is running. If it has exited, `journalctl -u millrace` shows the reason.
          runbook: docs/monitoring.md#millracedown
      - alert: MillraceNodeDead
        expr: max(millrace_cluster_nodes{status="dead"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A cluster node is down.
          description: >-
            The node's shards fail over to the other nodes. Identify the node with `millrace cluster status` and restart
            it.
          runbook: docs/monitoring.md#millracenodedead
      - alert: MillraceWithoutOwner
        expr: max(sum by (instance) (millrace_cluster_without_owner)) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Some streams, subscriptions or connectors have no owner node.
          description: Writes to them fail. Run `millrace cluster status` to see how many are affected and why.
          runbook: docs/monitoring.md#millracewithoutowner
      - alert: MillraceNodesDisagree
        expr: max by (job) (millrace_cluster_view_nodes) != min by (job) (millrace_cluster_view_nodes)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The nodes disagree about cluster membership.
          description: Some nodes cannot reach each other. Check the network between their gossip ports.
          runbook: docs/monitoring.md#millracenodesdisagree
      - alert: MillraceNodesComeAndGo
        expr: increase(millrace_cluster_view_changes_total[15m]) > 6
        labels: { severity: warning }
        annotations:
          summary: Cluster membership is flapping.
          description: >-
            Each membership change moves shards. Use `GET /v1/cluster/events` to find a node that keeps restarting, is
            short of CPU, or has an unreliable network.
          runbook: docs/monitoring.md#millracenodescomeandgo
      - alert: MillraceStoreFull
        expr: max(millrace_store_full) > 0
        labels: { severity: critical }
        annotations:
          summary: The disk is full, and appends are being rejected.
          description: Free or add disk space, or shorten a stream's retention.
          runbook: docs/monitoring.md#millracestorefull
      - alert: MillraceDataCorrupt
        expr: max(millrace_store_corrupt_locations) > 0
        labels: { severity: critical }
        annotations:
          summary: Stored data is corrupt.
          description: Some records cannot be read, and backups fail. Run `millrace verify` to list the affected records.
          runbook: docs/monitoring.md#millracedatacorrupt
      - alert: MillraceStoreFilling
        expr: min(predict_linear(millrace_store_free_bytes[6h], 86400)) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The disk will be full within a day at the current rate.
          description: Add disk space or shorten a stream's retention. Appends are rejected when the disk is full.
          runbook: docs/monitoring.md#millracestorefilling
      - alert: MillraceCheckpointsFail
        expr: max(millrace_store_checkpoints_failing) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Checkpoints are failing. Appends will be rejected when the write-ahead log is full.
          description: "`/readyz` and the server's log report the cause. Investigate it before you restart the server."
          runbook: docs/monitoring.md#millracecheckpointsfail
      - alert: MillraceConnectionsRefused
        expr: sum(increase(millrace_connections_refused_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Connections are being rejected because the connection limit has been reached.
          description: Identify the clients that open the connections, or increase `connections-max`.
          runbook: docs/monitoring.md#millraceconnectionsrefused
      - alert: MillraceWebhookDown
        expr: sum(millrace_webhooks{circuit!="closed"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A webhook endpoint is failing.
          description: >-
            Records are waiting for delivery. `millrace subscriptions attempts NAME` shows the endpoint's responses.
          runbook: docs/monitoring.md#millracewebhookdown
      - alert: MillraceConnectorFailed
        expr: sum(increase(millrace_connector_failures_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: A connector run failed.
          description: >-
            Find the connector with `millrace connectors list`, and see the error with `millrace connectors show NAME`.
          runbook: docs/monitoring.md#millraceconnectorfailed
      - alert: MillraceQueryFailed
        expr: millrace_query_failed > 0
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} has stopped."
          description: >-
            `millrace problems` shows the reason and the next step. If the reason is a quota, processing continues
            automatically once there is room.
          runbook: docs/monitoring.md#millracequeryfailed
      - alert: MillraceQueryRejecting
        # The ratio does not change while the input is idle, so the alert also requires recent rejections on the node.
        expr: >-
          millrace_query_rejected_ratio >= 0.1
          and on (job, instance) sum by (job, instance) (increase(millrace_query_records_rejected_total[1d])) >= 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} rejects at least 10% of its recent input records."
          description: Rejected records are missing from its results. `millrace problems` shows the reason.
          runbook: docs/monitoring.md#millracequeryrejecting
      - alert: MillraceQueryBehind
        expr: min_over_time(millrace_query_lag_records[15m]) > 10000 and delta(millrace_query_lag_records[15m]) >= 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} is not keeping up with its input."
          description: "`millrace queries list` and `millrace views list` show its state and lag."
          runbook: docs/monitoring.md#millracequerybehind
