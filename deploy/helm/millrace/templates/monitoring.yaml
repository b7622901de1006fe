{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "millrace.metadata" (dict "root" $ "suffix" "" "labels" .labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "millrace.selector" $ | nindent 6 }}
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .interval }}
      scheme: {{ include "millrace.scheme" $ }}
      # So that a pod keeps its name when it gets another address, and releases of one name are told apart.
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_service_name], separator: /, targetLabel: job}
      {{- if include "millrace.certificate" $ }}
      tlsConfig: {serverName: "{{ include "millrace.fullname" $ }}.{{ $.Release.Namespace }}.svc", insecureSkipVerify: true}
      {{- end }}
      {{- if .tokenSecret }}
      authorization:
        credentials: {{- toYaml .tokenSecret | nindent 10 }}
      {{- else if and $.Values.auth.enabled (not (index $.Values.settings "open-metrics")) }}
      {{- fail "metrics.serviceMonitor requires access to the metrics. Set metrics.serviceMonitor.tokenSecret to a Secret that contains a token with the scope metrics:read, or set settings.open-metrics=true" }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "millrace.metadata" (dict "root" $ "suffix" "" "labels" .labels) | nindent 2 }}
spec:
  groups:
    {{- range list "millrace" "millrace-more" }}
    {{- ($.Files.Get (printf "files/%s.rules.yaml" .) | fromYaml).groups | toYaml | nindent 4 }}
    {{- end }}
    {{- if $.Values.backup.enabled }}
    {{- (include "millrace.backupRules" $ | fromYaml).groups | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "millrace.metadata" (dict "root" $ "suffix" "-dashboard" "labels" .labels) | nindent 2 }}
data:
  millrace.json: |
    {{- $.Files.Get "files/millrace.json" | trim | nindent 4 }}
{{- end }}
{{- end }}

{{- /* The backup alerts with this release's limit. They select its job if the chart's ServiceMonitor sets that label. */}}
{{- define "millrace.backupRules" -}}
{{- $days := 31 }}
{{- if regexMatch `^@(hourly|daily|midnight)$|( [*?]){3}$` .Values.backup.schedule }}
{{- $days = 1 }}
{{- else if regexMatch `^@weekly$|( [*?]){2} \S+$` .Values.backup.schedule }}
{{- $days = 7 }}
{{- end }}
{{- $hours := default (add 2 (mul 24 $days)) .Values.backup.alertAfterHours | int64 | toString }}
{{- $rules := .Files.Get "files/millrace-backup.rules.yaml" | replace "26" $hours }}
{{- if .Values.metrics.serviceMonitor.enabled }}
{{- $rules = replace `job=~".+"` (printf `job="%s/%s"` .Release.Namespace (include "millrace.fullname" .)) $rules }}
{{- end }}
{{- $rules }}
{{- end }}
