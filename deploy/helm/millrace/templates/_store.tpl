{{/* The settings and the access to NATS, which the servers share with the Job that restores a cluster. */}}

{{- define "millrace.storeEnv" }}
{{- if include "millrace.hasNats" . }}
- name: NATS_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ include "millrace.keys" . | quote }}, key: nats-password}}
- {name: NATS_HOSTS, value: {{ include "millrace.natsHosts" . }}}
- name: MILLRACE_STORE
  value: nats://millrace:$(NATS_PASSWORD)@{{ include "millrace.natsHosts" . | replace " " ":4222," }}:4222/{{ .Values.cluster.name }}
{{- else }}
- name: MILLRACE_STORE
  valueFrom: {secretKeyRef: {name: {{ .Values.store.urlSecret.name | quote }}, key: {{ .Values.store.urlSecret.key | quote }}}}
{{- if .Values.store.credentialsSecret }}
- {name: MILLRACE_STORE_CREDENTIALS, value: /etc/millrace/store-credentials/file}
{{- end }}
{{- if .Values.store.caSecret }}
- {name: MILLRACE_STORE_CA, value: /etc/millrace/store-ca/file}
{{- end }}
{{- end }}
{{- end }}

{{- define "millrace.settingsEnv" }}
{{- range $name, $value := omit .Values.settings "allowed-hosts" }}
{{- if ne (toString $value) "<nil>" }}
- name: MILLRACE_{{ $name | upper | replace "-" "_" }}
  value: {{ include "millrace.text" $value | quote }}
{{- end }}
{{- end }}
{{- with .Values.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}

{{- define "millrace.storeMounts" }}
{{- if not .Values.nats.enabled }}
{{- if .Values.store.credentialsSecret }}
- {name: store-credentials, mountPath: /etc/millrace/store-credentials, readOnly: true}
{{- end }}
{{- if .Values.store.caSecret }}
- {name: store-ca, mountPath: /etc/millrace/store-ca, readOnly: true}
{{- end }}
{{- end }}
{{- end }}

{{- define "millrace.storeVolumes" }}
{{- if not .Values.nats.enabled }}
{{- range $volume, $secret := dict "store-credentials" .Values.store.credentialsSecret "store-ca" .Values.store.caSecret }}
{{- if $secret }}
- name: {{ $volume }}
  secret: {secretName: {{ $secret.name | quote }}, defaultMode: 0440, items: [{key: {{ $secret.key | quote }}, path: file}]}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
