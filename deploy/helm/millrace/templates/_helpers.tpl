{{- define "millrace.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" }}
{{- end }}

{{/* Room is left for what is put behind it: names of pods and services have 63 letters at most. */}}
{{- define "millrace.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride }}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) }}
{{- default $full .Values.fullnameOverride | trunc 40 | trimSuffix "-" }}
{{- end }}

{{- define "millrace.selector" -}}
app.kubernetes.io/name: {{ include "millrace.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Of the secret with the keys, which outlives the release. Argo CD takes what has the label `instance` for its own, and
removes it when no template has it. */}}
{{- define "millrace.lastingLabels" -}}
{{- $own := dict "app.kubernetes.io/name" (include "millrace.name" .) }}
{{- toYaml (merge $own .Values.commonLabels) }}
{{- end }}

{{- define "millrace.labels" -}}
{{- $own := include "millrace.selector" . | fromYaml }}
{{- $chart := printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- $own = merge $own (dict "helm.sh/chart" $chart "app.kubernetes.io/managed-by" .Release.Service) }}
{{- $own = merge $own (dict "app.kubernetes.io/version" .Chart.AppVersion) }}
{{- toYaml (merge $own .Values.commonLabels) }}
{{- end }}

{{/* The metadata of an object: (dict "root" $ "suffix" "-x" "annotations" … "labels" …). */}}
{{- define "millrace.metadata" -}}
{{- $labels := merge (include "millrace.labels" .root | fromYaml) (default dict .labels) -}}
{{- $annotations := merge (dict) (default dict .annotations) .root.Values.commonAnnotations -}}
name: {{ print (include "millrace.fullname" .root) .suffix | quote }}
namespace: {{ .root.Release.Namespace | quote }}
labels: {{- toYaml $labels | nindent 2 }}
{{- with $annotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "millrace.image" -}}
{{- with .Values.image -}}
{{- if .digest }}{{ .repository }}@{{ .digest }}
{{- else }}{{ .repository }}:{{ include "millrace.text" (default $.Chart.AppVersion .tag) }}{{ end }}
{{- end }}
{{- end }}

{{- define "millrace.keys" -}}
{{- default (printf "%s-keys" (include "millrace.fullname" .)) .Values.keys.existingSecret }}
{{- end }}

{{- define "millrace.backups" -}}
{{- default (printf "%s-backups" (include "millrace.fullname" .)) .Values.backup.existingClaim }}
{{- end }}

{{/* Whether there are servers of NATS of our own. */}}
{{- define "millrace.hasNats" -}}
{{- if and .Values.cluster.enabled .Values.nats.enabled }}yes{{ end }}
{{- end }}

{{- define "millrace.natsHosts" -}}
{{- $name := printf "%s-nats" (include "millrace.fullname" .) }}
{{- range until 3 }}{{ if . }} {{ end }}{{ $name }}-{{ . }}.{{ $name }}.{{ $.Release.Namespace }}.svc{{ end }}
{{- end }}

{{/* The value of a Kubernetes quantity, such as 1.5Gi, 500m or 2e9, as a decimal number. */}}
{{- define "millrace.amount" -}}
{{- $text := include "millrace.text" . }}
{{- $number := regexFind "^[0-9.]+([eE][-+]?[0-9]+)?" $text }}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- range $power, $unit := list "Ki" "Mi" "Gi" "Ti" "Pi" "Ei" }}
{{- $factor := 1024 }}
{{- range until $power }}{{ $factor = mul $factor 1024 }}{{ end }}
{{- $_ := set $units $unit $factor }}
{{- end }}
{{- $unit := trimPrefix $number $text }}
{{- if not (and $number (hasKey $units $unit)) }}
{{- fail (printf "%q is not a Kubernetes quantity. Use a value such as 500m, 2 or 4Gi" $text) }}
{{- end }}
{{- printf "%.3f" (mulf $number (get $units $unit)) }}
{{- end }}

{{/* Nonempty if the first quantity is less than the second: (list "1G" "1Gi"). */}}
{{- define "millrace.isLess" -}}
{{- if lt (include "millrace.amount" (first .) | float64) (include "millrace.amount" (last .) | float64) }}yes{{ end }}
{{- end }}

{{/* A percentage of a quantity, in whole MiB: (list "50Gi" 90). */}}
{{- define "millrace.mebibytes" -}}
{{- divf (mulf (include "millrace.amount" (first .)) (last .)) 100 1048576 | int64 }}
{{- end }}

{{/* Nonempty if `lookup` can read the cluster. It cannot in `helm template`, which Argo CD uses. */}}
{{- define "millrace.isConnected" -}}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}yes{{ end }}
{{- end }}

{{/* JSON for an environment variable, in which Kubernetes would otherwise expand $(NAME). */}}
{{- define "millrace.json" -}}
{{- toJson . | replace "$" "\\u0024" }}
{{- end }}

{{- define "millrace.certificate" -}}
{{- if .Values.tls.certManager.enabled }}{{ include "millrace.fullname" . }}-tls{{ else }}{{ .Values.tls.existingSecret }}{{ end }}
{{- end }}

{{- define "millrace.scheme" -}}
{{- if include "millrace.certificate" . }}https{{ else }}http{{ end }}
{{- end }}

{{/* Numbers as people write them: those of YAML come as 1e+06. */}}
{{- define "millrace.text" -}}
{{- if kindIs "float64" . }}{{ toJson . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toString . }}{{ end }}
{{- end }}
