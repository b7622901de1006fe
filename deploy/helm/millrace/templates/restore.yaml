{{- /* Identifies the restore request, which files/restore.sh carries out at most once. A rollback reuses the stored
manifest and therefore the identifier. An upgrade creates a new identifier only if it changes backup.restore.

An empty identifier, or one that ends in "-unless-restored", restores only a backup that was never restored. The chart uses
those when it cannot tell a new request from a leftover value: on an install, without a connection to the cluster, and
after a failed revision, when Helm reuses the values of an older one. */}}
{{- define "millrace.restoreRequest" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "millrace.fullname" .) }}
{{- if .Values.backup.restoreId }}
{{- print "id-" (include "millrace.text" .Values.backup.restoreId) }}
{{- else if $set }}
{{- $env := dict }}
{{- range $set.spec.template.spec.containers }}
{{- if eq .name "millrace" }}{{ range .env }}{{ $_ := set $env .name (default "" .value) }}{{ end }}{{ end }}
{{- end }}
{{- if eq (get $env "RESTORE") .Values.backup.restore }}
{{- get $env "RESTORE_REQUEST" }}
{{- else }}
{{- /* Revision numbers start again after a reinstall, but the UID differs. */}}
{{- printf "revision-%d-%s" .Release.Revision (trunc 8 $set.metadata.uid) }}
{{- $previous := lookup "v1" "Secret" .Release.Namespace (printf "sh.helm.release.v1.%s.v%d" .Release.Name (sub .Release.Revision 1)) }}
{{- if ne (dig "metadata" "labels" "status" "" $previous) "deployed" }}-unless-restored{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* This hook makes Helm wait for the restore and fail if it fails, even without --wait. */}}
{{- if .Values.backup.restore }}
{{- $name := include "millrace.fullname" . }}
{{- $rules := list
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list $name) "verbs" (list "get"))
  (dict "apiGroups" (list "") "resources" (list "pods") "resourceNames" (list (print $name "-0")) "verbs" (list "get" "delete")) }}
{{- $spec := dict "backoffLimit" 0 "activeDeadlineSeconds" (add .Values.startupSeconds 600) }}
{{ include "millrace.job" (dict "root" . "component" "restore" "hook" "post-install,post-upgrade" "weight" 0 "spec" $spec "scripts" (list "api" "await-restore") "rules" $rules "env" (dict "STATEFULSET" $name)) }}
{{- end }}
