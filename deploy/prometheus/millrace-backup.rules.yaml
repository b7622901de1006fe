# Prometheus alert rules for scheduled backups. The limit of 26 hours suits a daily backup. If only some of your
# deployments take backups, narrow the `job` selectors. The Helm chart replaces both the limit and the selectors.
groups:
  - name: millrace-backup
    rules:
      - alert: MillraceBackupOld
        expr: >-
          time() - max by (job) (last_over_time(millrace_backup_last_success_timestamp_seconds{job=~".+"}[1h]))
          > 26 * 3600
        labels: { severity: warning }
        annotations:
          summary: "The last complete backup of {{ $labels.job }} is more than 26 hours old."
          description: A restore would lose all later changes. The log of the scheduled backup gives the cause.
          runbook: docs/monitoring.md#millracebackupold
      - alert: MillraceBackupMissing
        # The gauge is absent until the first complete backup. The ranges keep a restart from resetting the wait.
        expr: >-
          group by (job) (last_over_time(millrace_build_info{job=~".+"}[1h]))
          unless group by (job) (last_over_time(millrace_backup_last_success_timestamp_seconds{job=~".+"}[1h]))
        for: 26h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has run for 26 hours and has never completed a backup."
          description: Check that the backup is scheduled, and read its log.
          runbook: docs/monitoring.md#millracebackupmissing
