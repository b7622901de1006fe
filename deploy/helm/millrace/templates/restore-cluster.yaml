{{- /* The hook that restores a cluster while its nodes are stopped. Unlike the restore of a single server, it needs no
permit, because `millrace restore` writes only to an empty cluster. The Job is kept for a day, so that its log can be read. */}}
{{- if and .Values.cluster.enabled .Values.backup.restore }}
{{- $hook := dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation" "helm.sh/hook-output-log-policy" "hook-failed" }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-restore" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 1
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "millrace.jobMetadata" (dict "root" . "component" "restore" "isClient" true) | nindent 6 }}
    spec:
      {{- /* The servers' account can have the role that gives access to the bucket. */}}
      {{- with .Values.serviceAccount.name | default (ternary (include "millrace.fullname" .) "" .Values.serviceAccount.create) }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      {{- include "millrace.jobPod" (dict "root" .) | nindent 6 }}
      containers:
        - name: restore
          {{- include "millrace.script" (dict "root" . "scripts" (list "await-nats" "restore-cluster") "resources" .Values.resources) | nindent 10 }}
          env:
            - {name: RESTORE, value: {{ .Values.backup.restore | quote }}}
            {{- include "millrace.storeEnv" . | trim | nindent 12 }}
            {{- include "millrace.tierEnv" . | trim | nindent 12 }}
            {{- include "millrace.settingsEnv" . | trim | nindent 12 }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: keys, mountPath: /etc/millrace/keys, readOnly: true}
            {{- include "millrace.storeMounts" . | trim | nindent 12 }}
            {{- include "millrace.tierMounts" . | trim | nindent 12 }}
      volumes:
        - {name: backups, persistentVolumeClaim: {claimName: {{ include "millrace.backups" . | quote }}}}
        - name: keys
          secret:
            secretName: {{ include "millrace.keys" . | quote }}
            defaultMode: 0440
            items: [{key: connector.key, path: connector.key}]
        {{- include "millrace.storeVolumes" . | trim | nindent 8 }}
        {{- include "millrace.tierVolumes" . | trim | nindent 8 }}
{{- end }}
