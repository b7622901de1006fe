{{- /* The hooks that run before an install or upgrade. */}}
{{- $events := "pre-install,pre-upgrade" }}

{{- /* Helm reports only the name of a hook that never started, so this Job's name states the likely cause. */}}
{{- $spec := dict "backoffLimit" 1 "activeDeadlineSeconds" (default 240 .Values.image.pullTimeoutSeconds | int64) }}
{{ include "millrace.job" (dict "root" . "component" "check-image-pull" "hook" $events "weight" -20 "spec" $spec) }}

{{- /* The Job `make-keys` creates what outlives the release: the keys and the claims. */}}
{{- $scripts := list }}
{{- $rules := list }}
{{- $env := dict }}
{{- with (include "millrace.volumes" . | fromJson).steps }}
{{- $scripts = list "api" "volumes" }}
{{- $lines := list }}
{{- range . }}
{{- $lines = append $lines (printf "%s %s %s" .action .name (include "millrace.json" .body)) }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "persistentvolumeclaims") "resourceNames" (list .name) }}
{{- if eq .action "orphan" }}{{ $rule = merge (dict "apiGroups" (list "apps") "resources" (list "statefulsets")) $rule }}{{ end }}
{{- $verbs := ternary (list "get" "delete") (list "create" "patch") (has .action (list "orphan" "delete")) }}
{{- $rules = append $rules (set $rule "verbs" $verbs) }}
{{- end }}
{{- $_ := set $env "STEPS" (join "\n" $lines) }}
{{- end }}
{{- if and (or .Values.auth.enabled .Values.cluster.enabled) (not .Values.keys.existingSecret) }}
{{- $scripts = append $scripts "keys" }}
{{- /* The Job can create Secrets, but cannot read or change them. */}}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "create")) }}
{{- $_ := set $env "SECRET" (include "millrace.keys" .) }}
{{- $_ := set $env "LABELS" (include "millrace.json" (include "millrace.lastingLabels" . | fromYaml)) }}
{{- $_ := set $env "ANNOTATIONS" (include "millrace.json" (default dict .Values.commonAnnotations)) }}
{{- end }}
{{- if $scripts }}
---
{{ include "millrace.job" (dict "root" . "component" "make-keys" "hook" $events "weight" 0 "spec" (dict "backoffLimit" 1) "scripts" $scripts "rules" $rules "env" $env) }}
{{- end }}
