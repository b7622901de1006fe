{{- with .Values.backup }}
{{- if .enabled }}
{{- if $.Values.cluster.enabled }}
{{- fail "backup.enabled is supported only for a single server. A cluster stores its data in NATS, so back up NATS instead (docs/cluster.md)" }}
{{- end }}
{{- $fullname := include "millrace.fullname" $ }}
{{- if not .existingClaim }}
{{ include "millrace.claim" (dict "root" $ "suffix" "-backups" "of" .) }}
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "millrace.metadata" (dict "root" $ "suffix" "-backup") | nindent 2 }}
spec:
  schedule: {{ .schedule | quote }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            {{- include "millrace.selector" $ | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          # So that the server can go back to a backup: disks belong to a zone.
          affinity:
            podAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                - weight: 100
                  podAffinityTerm:
                    topologyKey: topology.kubernetes.io/zone
                    labelSelector:
                      matchLabels:
                        {{- include "millrace.selector" $ | nindent 24 }}
                        app.kubernetes.io/component: server
          {{- include "millrace.pod" $ | nindent 10 }}
          containers:
            - name: backup
              {{- include "millrace.script" (dict "root" $ "script" "backup") | nindent 14 }}
              env:
                - {name: SERVER, value: "{{ include "millrace.scheme" $ }}://{{ $fullname }}:{{ $.Values.service.port }}"}
                - {name: KEEP, value: {{ .keep | quote }}}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: run, mountPath: /run/millrace}
                {{- if $.Values.auth.enabled }}
                - {name: keys, mountPath: /etc/millrace/keys, readOnly: true}
                {{- end }}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ include "millrace.backups" $ }}}}
            - {name: run, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
            {{- if $.Values.auth.enabled }}
            - name: keys
              secret:
                secretName: {{ include "millrace.keys" $ }}
                defaultMode: 0440
                items: [{key: admin-token, path: admin-token}]
            {{- end }}
{{- end }}
{{- end }}
