{{/* Checks that reject an install or upgrade while the chart is rendered, before Helm changes anything. */}}

{{/* Rejects combinations of values that the schema cannot express. */}}
{{- define "millrace.checkValues" -}}
{{- $tier := default dict .Values.tier }}
{{- if and $tier.url (not $tier.keySecret) }}
{{- fail "tier.url requires tier.keySecret. Store the output of `openssl rand -base64 32` in a Secret, and keep a copy outside Kubernetes (docs/guides/tiering.md)" }}
{{- end }}
{{- if and .Values.serviceAccount.annotations (not .Values.serviceAccount.create) }}
{{- fail "serviceAccount.annotations requires serviceAccount.create. Set it, or annotate the existing account yourself" }}
{{- end }}
{{- if and (not $tier.url) (or $tier.keySecret $tier.credentialsSecret $tier.caSecret) }}
{{- fail "The Secrets under `tier` have no effect without a bucket. Set tier.url, or remove them" }}
{{- end }}
{{- $stop := default "25s" (index .Values.settings "stop-timeout") }}
{{- $units := dict "ms" 0 "s" 1 "m" 60 "h" 3600 "d" 86400 }}
{{- $seconds := mul (regexFind "^[0-9]+" $stop | int64) (get $units (regexFind "[a-z]+$" $stop)) }}
{{- if gt (add $seconds 15) (int64 .Values.terminationGracePeriodSeconds) }}
{{- fail (printf "settings.stop-timeout is %s, so Kubernetes could kill the server before it has shut down. Set terminationGracePeriodSeconds to %d or more" $stop (add $seconds 15)) }}
{{- end }}
{{- $size := include "millrace.text" .Values.persistence.size }}
{{- $loops := index .Values.settings "loops" }}
{{- if and $loops (not .Values.cluster.enabled) (not .Values.persistence.existingClaim) }}
{{- $needed := mul 600 (int64 $loops) }}
{{- if lt (include "millrace.mebibytes" (list $size 100) | int64) $needed }}
{{- fail (printf "persistence.size is %s, but with settings.loops=%d the server needs %dMi to accept appends. Increase persistence.size or reduce settings.loops" $size (int64 $loops) $needed) }}
{{- end }}
{{- end }}
{{- range $path, $resources := dict "resources" .Values.resources "nats.resources" .Values.nats.resources "jobs.resources" (default dict .Values.jobs).resources }}
{{- range $name, $limit := (default dict $resources).limits }}
{{- $request := default 0 (get (default dict $resources.requests) $name) }}
{{- if and $limit (include "millrace.isLess" (list $limit $request)) }}
{{- fail (printf "%s.requests.%s is %s, which exceeds the limit of %s. Lower the request or raise the limit" $path $name (include "millrace.text" $request) (include "millrace.text" $limit)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Rejects changes that Kubernetes would reject halfway through, or that would leave the data behind. */}}
{{- define "millrace.checkUpgrade" -}}
{{- $fullname := include "millrace.fullname" . }}
{{- /* Kubernetes 1.36 allows a leading digit. */}}
{{- $pattern := ternary "^[a-z][a-z0-9-]*$" "^[a-z0-9-]+$" (semverCompare "<1.36.0-0" .Capabilities.KubeVersion.Version) }}
{{- if and (not (regexMatch $pattern $fullname)) (include "millrace.isConnected" .) (not (lookup "v1" "Service" .Release.Namespace $fullname)) }}
{{- fail (printf "%q is not a valid Service name. Set fullnameOverride to a name that starts with a letter and contains no dots" $fullname) }}
{{- end }}
{{- $hasVolumes := or (include "millrace.hasNats" .) (not (or .Values.cluster.enabled .Values.persistence.existingClaim)) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $selector := default dict .spec.selector.matchLabels }}
{{- $isOfChart := regexMatch (printf "^%s-[0-9]" $.Chart.Name) (dig "labels" "helm.sh/chart" "" .metadata) }}
{{- if and $isOfChart (eq (get $selector "app.kubernetes.io/instance") $.Release.Name) (eq (get $selector "app.kubernetes.io/component") "server") (not .metadata.deletionTimestamp) }}
{{- $wasCluster := ne .spec.serviceName .metadata.name }}
{{- $name := get $selector "app.kubernetes.io/name" }}
{{- if ne $wasCluster $.Values.cluster.enabled }}
{{- fail (printf "cluster.enabled cannot change from %t to %t in an upgrade. Install a second release and copy the streams to it (docs/guides/kubernetes.md)" $wasCluster $.Values.cluster.enabled) }}
{{- else if and (ne .metadata.name $fullname) $hasVolumes }}
{{- fail (printf "This upgrade would rename the StatefulSet %s to %s and start it with empty volumes. Restore the previous nameOverride and fullnameOverride" .metadata.name $fullname) }}
{{- else if and (eq .metadata.name $fullname) (ne $name (include "millrace.name" $)) }}
{{- fail (printf "nameOverride cannot change the name from %s to %s, because a StatefulSet's selector is immutable. Restore the previous value" $name (include "millrace.name" $)) }}
{{- end }}
{{- include "millrace.checkClaim" (dict "root" $ "path" "persistence" "volume" "data" "pod" .spec.template.spec) }}
{{- end }}
{{- end }}
{{- if .Values.backup.enabled }}
{{- with lookup "batch/v1" "CronJob" .Release.Namespace (print $fullname "-backup") }}
{{- include "millrace.checkClaim" (dict "root" $ "path" "backup" "volume" "backups" "pod" .spec.jobTemplate.spec.template.spec) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Rejects a new volume that the disk driver of AWS, Alibaba Cloud or Huawei Cloud would not encrypt:
(dict "root" $ "path" "persistence" "values" .Values.persistence). Other drivers do not reveal whether they encrypt. */}}
{{- define "millrace.checkEncryption" -}}
{{- if not .root.Values.allowUnencryptedVolumes }}
{{- $class := dict }}
{{- $created := "" }}
{{- range (lookup "storage.k8s.io/v1" "StorageClass" "" "").items }}
{{- /* Kubernetes uses the newest of several default classes. */}}
{{- $isDefault := eq (dig "annotations" "storageclass.kubernetes.io/is-default-class" "" .metadata) "true" }}
{{- if or (eq .metadata.name (default "" $.values.storageClass)) (and (not $.values.storageClass) $isDefault (gt .metadata.creationTimestamp $created)) }}
{{- $class = . }}
{{- $created = .metadata.creationTimestamp }}
{{- end }}
{{- end }}
{{- $remedy := "" }}
{{- if has $class.provisioner (list "ebs.csi.aws.com" "ebs.csi.eks.amazonaws.com" "kubernetes.io/aws-ebs" "diskplugin.csi.alibabacloud.com") }}
{{- if ne (dig "parameters" "encrypted" "" $class | lower) "true" }}
{{- $remedy = printf "Set %s.storageClass to a class with the parameter encrypted: \"true\"" .path }}
{{- end }}
{{- else if eq (dig "parameters" "csi.storage.k8s.io/csi-driver-name" "" $class) "disk.csi.everest.io" }}
{{- if not (get (default dict .values.annotations) "everest.io/crypt-key-id") }}
{{- $remedy = printf "Add everest.io/crypt-key-id with the ID of a KMS key to %s.annotations" .path }}
{{- end }}
{{- end }}
{{- with $remedy }}
{{- fail (printf "The storage class %s would create an unencrypted volume. %s, or set allowUnencryptedVolumes=true (docs/guides/kubernetes.md)" $class.metadata.name .) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Rejects an upgrade that omits the existingClaim in use: (dict "root" $ "path" "persistence" "volume" "data" "pod" SPEC). */}}
{{- define "millrace.checkClaim" -}}
{{- $own := printf "%s-%s" (include "millrace.fullname" .root) .volume }}
{{- if not (get .root.Values .path).existingClaim }}
{{- range .pod.volumes }}
{{- $claim := dig "persistentVolumeClaim" "claimName" $own . }}
{{- if and (eq .name $.volume) (ne $claim $own) (lookup "v1" "PersistentVolumeClaim" $.root.Release.Namespace $claim) }}
{{- fail (printf "%s.existingClaim is not set, so this upgrade would switch from the PersistentVolumeClaim %s to %s and leave the %s behind. Set %s.existingClaim=%s, or set it to the claim that you want to switch to" $.path $claim $own $.volume $.path $claim) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
