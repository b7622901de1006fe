{{- with .Values.backup }}
{{- if .enabled }}
{{- $fullname := include "millrace.fullname" $ }}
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
    metadata:
      labels: {{- include "millrace.labels" $ | nindent 8 }}
      {{- with $.Values.commonAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      backoffLimit: 2
      template:
        metadata:
          {{- include "millrace.jobMetadata" (dict "root" $ "component" "backup" "isClient" true) | nindent 10 }}
        spec:
          automountServiceAccountToken: false
          {{- /* Volumes belong to a zone, and the server must be able to mount this one for a restore. */}}
          {{- $server := merge (include "millrace.selector" $ | fromYaml) (dict "app.kubernetes.io/component" "server") }}
          {{- $near := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" (dict "matchLabels" $server) }}
          {{- include "millrace.jobPod" (dict "root" $ "near" $near) | nindent 10 }}
          containers:
            - name: backup
              {{- include "millrace.script" (dict "root" $ "scripts" (list "backup")) | nindent 14 }}
              env:
                - {name: SERVER, value: "{{ include "millrace.scheme" $ }}://{{ $fullname }}:{{ $.Values.service.port }}"}
                - {name: KEEP, value: {{ .keep | quote }}}
                - {name: CRONJOB, value: {{ $fullname }}-backup}
                - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: run, mountPath: /run/millrace}
                {{- if $.Values.auth.enabled }}
                - {name: keys, mountPath: /etc/millrace/keys, readOnly: true}
                {{- end }}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ include "millrace.backups" $ | quote }}}}
            - {name: run, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
            {{- if $.Values.auth.enabled }}
            - name: keys
              secret:
                secretName: {{ include "millrace.keys" $ | quote }}
                defaultMode: 0440
                items: [{key: admin-token, path: admin-token}]
            {{- end }}
{{- end }}
{{- end }}
