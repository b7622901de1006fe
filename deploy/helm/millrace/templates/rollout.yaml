{{- /* Identifies one rollout. Jobs are immutable, so each rollout needs a Job with a new name. */}}
{{- define "millrace.rollout" -}}
{{- $files := (.Files.Glob "files/*.{sh,conf}").AsConfig }}
{{- list .Release.Revision .Chart.Version .Chart.AppVersion .Values $files | toJson | sha256sum | trunc 10 }}
{{- end }}

{{- /* The Job that runs files/rollout.sh. It is not a hook, because `helm upgrade --wait` runs post-upgrade hooks only
after the pods are ready. */}}
{{- if .Values.cluster.enabled }}
{{- $name := include "millrace.fullname" . }}
{{- $replicas := dict $name .Values.cluster.nodes }}
{{- if include "millrace.hasNats" . }}{{ $_ := set $replicas (print $name "-nats") 3 }}{{ end }}
{{- $sets := keys $replicas | sortAlpha }}
{{- $pods := list }}
{{- range $set, $count := $replicas }}
{{- range until (int $count) }}{{ $pods = append $pods (printf "%s-%d" $set .) }}{{ end }}
{{- end }}
{{- $rules := list
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" $sets "verbs" (list "get"))
  (dict "apiGroups" (list "") "resources" (list "pods") "resourceNames" $pods "verbs" (list "get" "delete")) }}
{{- $id := include "millrace.rollout" . }}
{{- $env := dict "ROLLOUT" $id "STATEFULSETS" (join " " $sets) "PODS" (join " " $pods) }}
{{- $spec := dict "backoffLimit" 3 "activeDeadlineSeconds" 3600 }}
{{ include "millrace.job" (dict "root" . "component" "rollout" "id" $id "spec" $spec "scripts" (list "api" "rollout") "rules" $rules "env" $env) }}
{{- end }}
