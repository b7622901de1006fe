{{/* The settings and the access to NATS and the bucket, which the servers share with the Job that restores a cluster. */}}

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

{{/* The bucket's Secrets by the name of their file, as JSON. An upgrade with --reuse-values can lack `tier`. */}}
{{- define "millrace.tierFiles" }}
{{- $files := dict }}
{{- range $file := list "credentials" "key" "ca" }}
{{- with get (default dict $.Values.tier) (print $file "Secret") }}
{{- $_ := set $files $file . }}
{{- end }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{- define "millrace.tierEnv" }}
{{- with (default dict .Values.tier).url }}
- {name: MILLRACE_TIER_URL, value: {{ . | quote }}}
{{- end }}
{{- range $file, $_ := include "millrace.tierFiles" . | fromJson }}
- {name: MILLRACE_TIER_{{ upper $file }}_FILE, value: /etc/millrace/tier-{{ $file }}/file}
{{- end }}
{{- end }}

{{/* Kubernetes would not update a file that is mounted with subPath. */}}
{{- define "millrace.tierMounts" }}
{{- range $file, $_ := include "millrace.tierFiles" . | fromJson }}
- {name: tier-{{ $file }}, mountPath: /etc/millrace/tier-{{ $file }}, readOnly: true}
{{- end }}
{{- end }}

{{- define "millrace.tierVolumes" }}
{{- range $file, $secret := include "millrace.tierFiles" . | fromJson }}
- name: tier-{{ $file }}
  secret: {secretName: {{ $secret.name | quote }}, defaultMode: 0440, items: [{key: {{ $secret.key | quote }}, path: file}]}
{{- end }}
{{- end }}
