{{/* Plans the changes to PersistentVolumeClaims. A volume cannot shrink, so a size in a release's manifest would make a
rollback fail once the volume has grown. The Job in prepare.yaml therefore creates and expands the claims
(docs/design/operations.md#helm).

A plan is JSON with `steps` for files/volumes.sh and `notes` for the user. A step has an `action`, a `name` and a `body`. */}}

{{/* The claims for a single server's data and for backups, as a JSON object that maps the path of their values to the claim. */}}
{{- define "millrace.claims" -}}
{{- $suffixes := dict }}
{{- if not .Values.cluster.enabled }}{{ $_ := set $suffixes "persistence" "-data" }}{{ end }}
{{- if .Values.backup.enabled }}{{ $_ := set $suffixes "backup" "-backups" }}{{ end }}
{{- $claims := dict }}
{{- range $path, $suffix := $suffixes }}
{{- $values := get $.Values $path }}
{{- if not $values.existingClaim }}
{{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
{{- $annotations := merge (dict) (default dict $values.annotations) $keep }}
{{- $metadata := include "millrace.metadata" (dict "root" $ "suffix" $suffix "annotations" $annotations) | fromYaml }}
{{- $spec := dict "accessModes" (list (default "ReadWriteOnce" $values.accessMode)) }}
{{- $_ := set $spec "resources" (dict "requests" (dict "storage" (include "millrace.text" $values.size))) }}
{{- with $values.storageClass }}{{ $_ := set $spec "storageClassName" . }}{{ end }}
{{- $_ := set $claims $path (dict "apiVersion" "v1" "kind" "PersistentVolumeClaim" "metadata" $metadata "spec" $spec) }}
{{- end }}
{{- end }}
{{- toJson $claims }}
{{- end }}

{{/* The step that deletes an unbound claim. It fails if the claim has been bound since it was read. */}}
{{- define "millrace.deleteUnbound" -}}
{{- toJson (dict "action" "delete" "name" .metadata.name "body" (dict "preconditions" (pick .metadata "uid" "resourceVersion"))) }}
{{- end }}

{{/* The plan for all claims of the release. It is empty if the chart is rendered without a connection. */}}
{{- define "millrace.volumes" -}}
{{- $steps := list }}
{{- $notes := list }}
{{- if include "millrace.hasNats" . }}
{{- $nats := include "millrace.natsVolumes" . | fromJson }}
{{- $steps = $nats.steps }}
{{- $notes = $nats.notes }}
{{- end }}
{{- if include "millrace.isConnected" . }}
{{- range $path, $claim := include "millrace.claims" . | fromJson }}
{{- $name := $claim.metadata.name }}
{{- $action := "apply" }}
{{- $isNew := true }}
{{- /* Helm deletes a claim of an earlier chart that leaves the manifest, unless the claim has this policy. */}}
{{- $_ := set $claim.metadata.annotations "helm.sh/resource-policy" "keep" }}
{{- $_ := set $claim.metadata.annotations "meta.helm.sh/release-name" $.Release.Name }}
{{- $_ := set $claim.metadata.annotations "meta.helm.sh/release-namespace" $.Release.Namespace }}
{{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $name }}
{{- if ne (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- fail (printf "The PersistentVolumeClaim %s exists but does not belong to the release %s. To use it, set %s.existingClaim=%s" $name $.Release.Name $path $name) }}
{{- else if and .metadata.deletionTimestamp $.Release.IsInstall }}
{{- fail (printf "The PersistentVolumeClaim %s is being deleted. Wait until it is gone, and install again" $name) }}
{{- end }}
{{- $size := .spec.resources.requests.storage }}
{{- $wanted := $claim.spec.resources.requests.storage }}
{{- $isLarger := include "millrace.isLess" (list $wanted $size) }}
{{- $class := default "" .spec.storageClassName }}
{{- $isOtherClass := ne $class (default $class $claim.spec.storageClassName) }}
{{- $isOtherMode := not (deepEqual .spec.accessModes $claim.spec.accessModes) }}
{{- $differs := or $isOtherClass $isOtherMode $isLarger (include "millrace.isLess" (list $size $wanted)) }}
{{- $isNew = not (or .spec.volumeName .spec.dataSourceRef) }}
{{- if and $differs $isNew }}
{{- $steps = append $steps (include "millrace.deleteUnbound" . | fromJson) }}
{{- $action = "recreate" }}
{{- else if $isOtherClass }}
{{- fail (printf "%s.storageClass is %q, but the PersistentVolumeClaim %s has the class %q, which cannot change. Restore the previous value, or move the data to another claim and set %s.existingClaim" $path $claim.spec.storageClassName $name $class $path) }}
{{- else if $isOtherMode }}
{{- fail (printf "%s.accessMode is %s, but the PersistentVolumeClaim %s has the mode %s, which cannot change. Restore the previous value" $path (first $claim.spec.accessModes) $name (join "," .spec.accessModes)) }}
{{- else }}
{{- /* An apply removes the fields that it owned and now omits. It must keep a class that it owns, and must not take over a
default class, which the manifest of an earlier chart omits. */}}
{{- range .metadata.managedFields }}
{{- if and (eq .manager "helm") (eq .operation "Apply") (hasKey (dig "fieldsV1" "f:spec" dict .) "f:storageClassName") }}
{{- $_ := set $claim.spec "storageClassName" $class }}
{{- end }}
{{- end }}
{{- if $isLarger }}
{{- $_ := set $claim.spec.resources.requests "storage" $size }}
{{- $notes = append $notes (printf "%s.size is %s, but %s stays at %s, because a volume cannot shrink." $path $wanted $name $size) }}
{{- end }}
{{- end }}
{{- end }}
{{- if $isNew }}{{ include "millrace.checkEncryption" (dict "root" $ "path" $path "values" (get $.Values $path)) }}{{ end }}
{{- $steps = append $steps (dict "action" $action "name" $name "body" $claim) }}
{{- end }}
{{- end }}
{{- toJson (dict "steps" $steps "notes" $notes) }}
{{- end }}

{{/* The plan for the NATS claims, with the `size` and `storageClass` of the StatefulSet's claim template as `template`.
The template is immutable, so it keeps its first size and the claims are expanded directly. */}}
{{- define "millrace.natsVolumes" -}}
{{- $name := printf "%s-nats" (include "millrace.fullname" .) }}
{{- $wanted := include "millrace.text" .Values.nats.persistence.size }}
{{- $class := default "" .Values.nats.persistence.storageClass }}
{{- $steps := list }}
{{- $notes := list }}
{{- $claims := list }}
{{- $isBound := false }}
{{- range until 3 }}
{{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- $claims = append $claims . }}
{{- if or .spec.volumeName .spec.dataSourceRef }}{{ $isBound = true }}{{ end }}
{{- end }}
{{- end }}
{{- if not $isBound }}{{ include "millrace.checkEncryption" (dict "root" . "path" "nats.persistence" "values" .Values.nats.persistence) }}{{ end }}
{{- /* The ConfigMap remembers the size in case the StatefulSet was deleted with --cascade=orphan. */}}
{{- $size := dig "metadata" "annotations" "millrace/claim-template-size" $wanted (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $differs := false }}
{{- with $set }}
{{- $spec := (first .spec.volumeClaimTemplates).spec }}
{{- $size = $spec.resources.requests.storage }}
{{- $differs = ne $class (default "" $spec.storageClassName) }}
{{- if and $differs $isBound }}
{{- fail (printf "nats.persistence.storageClass cannot change from %q to %q, because the NATS volumes already exist. Restore the previous value" (default "" $spec.storageClassName) $class) }}
{{- end }}
{{- if not (deepEqual (dig "metadata" "annotations" dict (first .spec.volumeClaimTemplates)) (default dict $.Values.nats.persistence.annotations)) }}
{{- if $isBound }}{{ fail "nats.persistence.annotations cannot change, because the NATS volumes already exist. Restore the previous value" }}{{ end }}
{{- $differs = true }}
{{- end }}
{{- end }}
{{- range $claims }}
{{- $current := default "" .spec.storageClassName }}
{{- if or (ne $current (default $current $class)) (ne (include "millrace.amount" .spec.resources.requests.storage) (include "millrace.amount" $wanted)) }}
{{- $differs = true }}
{{- end }}
{{- end }}
{{- if and $differs (not $isBound) }}
{{- /* No volume was ever provisioned, so there is no data and the claims can start over. */}}
{{- $size = $wanted }}
{{- if $set }}
{{- $steps = append $steps (dict "action" "orphan" "name" $name "body" (dict "propagationPolicy" "Orphan")) }}
{{- end }}
{{- range $claims }}{{ $steps = append $steps (include "millrace.deleteUnbound" . | fromJson) }}{{ end }}
{{- else }}
{{- range $claims }}
{{- $current := .spec.resources.requests.storage }}
{{- if include "millrace.isLess" (list $wanted $current) }}
{{- $notes = append $notes (printf "nats.persistence.size is %s, but %s stays at %s, because a volume cannot shrink." $wanted .metadata.name $current) }}
{{- else if not (include "millrace.isLess" (list $current $wanted)) }}
{{- else if .spec.volumeName }}
{{- $body := dict "apiVersion" "v1" "kind" "PersistentVolumeClaim" "metadata" (pick .metadata "name") }}
{{- $_ := set $body "spec" (dict "resources" (dict "requests" (dict "storage" $wanted))) }}
{{- $steps = append $steps (dict "action" "apply" "name" .metadata.name "body" $body) }}
{{- else }}
{{- $notes = append $notes (printf "%s stays at %s, because it is not bound yet. Upgrade again when it is bound." .metadata.name $current) }}
{{- end }}
{{- end }}
{{- if and (lt (len $claims) 3) (include "millrace.isLess" (list $size $wanted)) }}
{{- $notes = append $notes (printf "New NATS claims start at %s. Upgrade again when they are bound to expand them to %s." $size $wanted) }}
{{- end }}
{{- end }}
{{- toJson (dict "steps" $steps "notes" $notes "template" (dict "size" $size "storageClass" $class)) }}
{{- end }}
