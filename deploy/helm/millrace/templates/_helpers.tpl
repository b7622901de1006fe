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
app.kubernetes.io/name: {{ include "millrace.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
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
name: {{ include "millrace.fullname" .root }}{{ .suffix }}
namespace: {{ .root.Release.Namespace }}
labels: {{- toYaml $labels | nindent 2 }}
{{- with $annotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "millrace.image" -}}
{{- with .Values.image -}}
{{- if .digest }}{{ .repository }}@{{ .digest }}
{{- else }}{{ .repository }}:{{ default $.Chart.AppVersion .tag }}{{ end }}
{{- end }}
{{- end }}

{{- define "millrace.keys" -}}
{{- default (printf "%s-keys" (include "millrace.fullname" .)) .Values.keys.existingSecret }}
{{- end }}

{{/* A claim that outlives the release: (dict "root" $ "suffix" "-data" "of" VALUES). */}}
{{- define "millrace.claim" -}}
{{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
{{- $annotations := merge (dict) (default dict .of.annotations) $keep -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "millrace.metadata" (dict "root" .root "suffix" .suffix "annotations" $annotations) | nindent 2 }}
spec:
  accessModes: [{{ default "ReadWriteOnce" .of.accessMode }}]
  {{- with .of.storageClass }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: {requests: {storage: {{ .of.size | quote }}}}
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

{{/* MiB of a size such as 50Gi: (list "50Gi" PERCENT). */}}
{{- define "millrace.mebibytes" -}}
{{- $size := index . 0 }}
{{- $number := regexFind "^[0-9]+" $size | int64 }}
{{- $mebibytes := mul $number (get (dict "Mi" 1 "Gi" 1024 "Ti" 1048576) (regexFind "[A-Z]i$" $size)) }}
{{- div (mul $mebibytes (index . 1)) 100 }}
{{- end }}

{{/* What no schema can see: values that do not go together. */}}
{{- define "millrace.check" -}}
{{- $stop := default "25s" (index .Values.settings "stop-timeout") }}
{{- $units := dict "ms" 0 "s" 1 "m" 60 "h" 3600 "d" 86400 }}
{{- $seconds := mul (regexFind "^[0-9]+" $stop | int64) (get $units (regexFind "[a-z]+$" $stop)) }}
{{- if gt (add $seconds 15) (int64 .Values.terminationGracePeriodSeconds) }}
{{- fail (printf "settings.stop-timeout is %s, so Kubernetes could kill the server before it has shut down. Set terminationGracePeriodSeconds to %d or more" $stop (add $seconds 15)) }}
{{- end }}
{{- $size := .Values.persistence.size }}
{{- $loops := index .Values.settings "loops" }}
{{- if and $loops (regexMatch "^[0-9]+[MGT]i$" $size) (not .Values.cluster.enabled) (not .Values.persistence.existingClaim) }}
{{- $needed := mul 600 (int64 $loops) }}
{{- if lt (include "millrace.mebibytes" (list $size 100) | int64) $needed }}
{{- fail (printf "persistence.size is %s, but with settings.loops=%d the server needs %dMi to accept appends. Increase persistence.size or reduce settings.loops" $size (int64 $loops) $needed) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Keeps the pods of a component apart: (dict "root" $ "component" "server"). */}}
{{- define "millrace.apart" -}}
{{- $labels := merge (include "millrace.selector" .root | fromYaml) (dict "app.kubernetes.io/component" .component) }}
affinity:
  {{- if .root.Values.affinity }}
  {{- toYaml .root.Values.affinity | nindent 2 }}
  {{- else }}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- toYaml $labels | nindent 14 }}
  {{- end }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- toYaml $labels | nindent 8 }}
{{- end }}

{{- define "millrace.certificate" -}}
{{- if .Values.tls.certManager.enabled }}{{ include "millrace.fullname" . }}-tls{{ else }}{{ .Values.tls.existingSecret }}{{ end }}
{{- end }}

{{- define "millrace.scheme" -}}
{{- if include "millrace.certificate" . }}https{{ else }}http{{ end }}
{{- end }}

{{/* Numbers as people write them: those of YAML come as 1e+06. */}}
{{- define "millrace.text" -}}
{{- if kindIs "float64" . }}{{ int64 . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toString . }}{{ end }}
{{- end }}

{{/* What every pod of the chart has. */}}
{{- define "millrace.pod" -}}
# Else every service of the namespace becomes variables, and one called `millrace` some that begin with MILLRACE_.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A container that runs one of our scripts and ends: (dict "root" $ "script" "keys"). */}}
{{- define "millrace.script" -}}
image: {{ include "millrace.image" .root | quote }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
command: [/bin/sh, -euc]
args:
  - |
    {{- .root.Files.Get (printf "files/%s.sh" .script) | trim | nindent 4 }}
securityContext: {{- toYaml .root.Values.securityContext | nindent 2 }}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 256Mi}
{{- end }}
