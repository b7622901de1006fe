{{- /* Identifies the restore request, which files/restore.sh carries out at most once. A rollback reuses the stored
manifest and therefore the identifier. An upgrade creates a new identifier only if it changes backup.restore.

An empty identifier, or one that ends in "-unless-restored", restores only a backup that was never restored or skipped. The
chart uses those when it cannot tell a new request from a leftover value: on an install, without a connection to the
cluster, and after a failed revision, when Helm reuses the values of an older one. */}}
{{- define "millrace.restoreRequest" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "millrace.fullname" .) }}
{{- if .Values.backup.restoreId }}
{{- print "id-" (include "millrace.text" .Values.backup.restoreId) }}
{{- else if $set }}
{{- $env := include "millrace.liveEnv" . | fromJson }}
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

{{- /* Nonempty if this install or upgrade permits the request: it is new, or a failed upgrade left its permit for a retry.
A request that is in the StatefulSet without a permit was completed, or was put there by a rollback. */}}
{{- define "millrace.restorePermit" -}}
{{- if .Values.backup.restore }}
{{- $request := printf "%s %s" .Values.backup.restore (default "-" (include "millrace.restoreRequest" .)) }}
{{- $env := include "millrace.liveEnv" . | fromJson }}
{{- $live := printf "%s %s" (get $env "RESTORE") (default "-" (get $env "RESTORE_REQUEST")) }}
{{- if or (ne $request $live) (eq $request (include "millrace.livePermit" .)) }}{{ $request }}{{ end }}
{{- end }}
{{- end }}

{{- define "millrace.livePermit" -}}
{{- $name := printf "%s-restore-permit" (include "millrace.fullname" .) }}
{{- dig "data" "request" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- end }}

{{- /* The environment of the server in the current StatefulSet, as a JSON object. */}}
{{- define "millrace.liveEnv" -}}
{{- $env := dict }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "millrace.fullname" .) }}
{{- range dig "spec" "template" "spec" "containers" list $set }}
{{- if eq .name "millrace" }}{{ range .env }}{{ $_ := set $env .name (default "" .value) }}{{ end }}{{ end }}
{{- end }}
{{- toJson $env }}
{{- end }}

{{- /* The server restores only while the ConfigMap `restore-permit` names its request. Only the last hook before an install
or upgrade grants the permit, so no stored manifest can start a restore (docs/design/operations.md#helm). */}}
{{- if and (include "millrace.isConnected" .) (not .Values.cluster.enabled) }}
{{- $permit := include "millrace.restorePermit" . }}
{{- $revokeOn := "pre-rollback,post-install,post-upgrade" }}
{{- if not $permit }}
{{- $revokeOn = print $revokeOn ",pre-install,pre-upgrade" }}
{{- else if ne $permit (include "millrace.livePermit" .) }}
{{- /* An existing permit is not recreated, because a server that restarted in between would skip the restore. */}}
{{- $grant := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "10" "helm.sh/hook-delete-policy" "before-hook-creation" }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-restore-permit" "annotations" $grant) | nindent 2 }}
data:
  request: {{ $permit | quote }}
---
{{- end }}
{{- $revoke := dict "helm.sh/hook" $revokeOn "helm.sh/hook-weight" "10" "helm.sh/hook-delete-policy" "before-hook-creation" }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-restore-permit" "annotations" $revoke) | nindent 2 }}
data:
  request: none
---
{{- /* An uninstall does not delete hooks, so this one replaces the permit and then deletes itself. */}}
{{- $remove := dict "helm.sh/hook" "post-delete" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-restore-permit" "annotations" $remove) | nindent 2 }}
---
{{- end }}

{{- /* This hook makes Helm wait for the restore and fail if it fails, even without --wait. */}}
{{- if and .Values.backup.restore (not .Values.cluster.enabled) }}
{{- $name := include "millrace.fullname" . }}
{{- $rules := list
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list $name) "verbs" (list "get"))
  (dict "apiGroups" (list "") "resources" (list "pods") "resourceNames" (list (print $name "-0")) "verbs" (list "get" "delete")) }}
{{- $spec := dict "backoffLimit" 0 "activeDeadlineSeconds" (add .Values.startupSeconds 600) }}
{{ include "millrace.job" (dict "root" . "component" "restore" "hook" "post-install,post-upgrade" "weight" 0 "spec" $spec "scripts" (list "api" "await-restore") "rules" $rules "env" (dict "STATEFULSET" $name)) }}
{{- end }}
