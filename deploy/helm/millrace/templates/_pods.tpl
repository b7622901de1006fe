{{/* The parts that the chart's pods share. */}}

{{/* A pod's labels and annotations: (dict "root" $ "labels" … "annotations" …). The arguments take precedence. */}}
{{- define "millrace.podMetadata" -}}
{{- $values := .root.Values -}}
labels: {{- toYaml (merge (dict) .labels $values.podLabels $values.commonLabels) | nindent 2 }}
{{- with merge (dict) (default dict .annotations) $values.podAnnotations $values.commonAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The fields of every pod's spec. */}}
{{- define "millrace.pod" -}}
# Otherwise a Service named `millrace` would add environment variables that start with MILLRACE_.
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
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- end }}

{{/* Spreads the pods of a component across machines and zones: (dict "root" $ "component" "server"). */}}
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

{{/* nats.resources, completed from `resources`. An inherited limit is never below the request. */}}
{{- define "millrace.natsResources" -}}
{{- $own := default dict .Values.nats.resources }}
{{- $common := default dict .Values.resources }}
{{- $requests := deepCopy (default dict $own.requests) }}
{{- $limits := deepCopy (default dict $own.limits) }}
{{- range $name, $request := $common.requests }}
{{- if not (or (get $requests $name) (get $limits $name)) }}{{ $_ := set $requests $name $request }}{{ end }}
{{- end }}
{{- range $name, $limit := $common.limits }}
{{- if and $limit (not (get $limits $name)) }}
{{- $request := default 0 (get $requests $name) }}
{{- $_ := set $limits $name (ternary $limit $request (empty (include "millrace.isLess" (list $limit $request)))) }}
{{- end }}
{{- end }}
{{- toYaml (merge (dict "requests" $requests "limits" $limits) (omit $own "requests" "limits")) }}
{{- end }}

{{/* The metadata of a Job's pod: (dict "root" $ "component" "backup" "isClient" true). Only clients of the server get the
label `instance`, which the NetworkPolicy admits. */}}
{{- define "millrace.jobMetadata" -}}
{{- $jobs := default dict .root.Values.jobs }}
{{- $labels := include "millrace.selector" .root | fromYaml }}
{{- if not .isClient }}{{ $labels = omit $labels "app.kubernetes.io/instance" }}{{ end }}
{{- $labels = merge $labels (dict "app.kubernetes.io/component" .component) (default dict $jobs.podLabels) }}
{{- include "millrace.podMetadata" (dict "root" .root "labels" $labels "annotations" $jobs.podAnnotations) }}
{{- end }}

{{/* The fields of a Job's pod spec: (dict "root" $ "near" PREFERRED_POD_AFFINITY_TERM). `near` is optional. */}}
{{- define "millrace.jobPod" -}}
{{- $affinity := omit (deepCopy (default dict .root.Values.affinity)) "podAntiAffinity" }}
{{- with .near }}
{{- $key := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $pods := default dict $affinity.podAffinity }}
{{- $terms := append (default list (get $pods $key)) (dict "weight" 100 "podAffinityTerm" .) }}
{{- $_ := set $affinity "podAffinity" (set $pods $key $terms) }}
{{- end -}}
restartPolicy: Never
{{ include "millrace.pod" .root }}
{{- with $affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A container that runs scripts from files/ in one shell: (dict "root" $ "scripts" (list "api" "keys")).
`resources` is optional. */}}
{{- define "millrace.script" -}}
image: {{ include "millrace.image" .root | quote }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
command: [/bin/sh, -euc]
args:
  - |
    {{- range .scripts }}
    {{- $.root.Files.Get (printf "files/%s.sh" .) | trim | nindent 4 }}
    {{- else }}
    millrace --version
    {{- end }}
securityContext: {{- toYaml .root.Values.securityContext | nindent 2 }}
resources: {{- toYaml (.resources | default (default dict .root.Values.jobs).resources | default .root.Values.resources) | nindent 2 }}
{{- end }}

{{/* A ServiceAccount with its Role: (dict "root" $ "suffix" "-test" "annotations" … "rules" …). */}}
{{- define "millrace.account" -}}
{{- $name := print (include "millrace.fullname" .root) .suffix }}
{{- $metadata := include "millrace.metadata" . -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules: {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name | quote }}, namespace: {{ .root.Release.Namespace | quote }}}
{{- end }}

{{/* A Job that runs scripts. The argument is a dict of:
  root, component, scripts, env
  spec    additional fields of the Job's spec
  rules   if set, the Job gets a ServiceAccount with these permissions
  hook    if set, the Helm hook events, with `weight` as the order
  id      if set, appended to the Job's name
A failed hook is kept for ten minutes, so that its log can be read. */}}
{{- define "millrace.job" -}}
{{- $suffix := print "-" .component }}
{{- $hook := dict }}
{{- if .hook }}
{{- $hook = dict "helm.sh/hook" .hook "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $_ := set $hook "helm.sh/hook-weight" (toString (sub .weight 1)) }}
{{- end }}
{{- if .rules }}
{{ include "millrace.account" (dict "root" .root "suffix" $suffix "annotations" $hook "rules" .rules) }}
---
{{- end }}
{{- if .hook }}
{{- $_ := set $hook "helm.sh/hook-weight" (toString .weight) }}
{{- if .scripts }}{{ $_ := set $hook "helm.sh/hook-output-log-policy" "hook-failed" }}{{ end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "millrace.metadata" (dict "root" .root "suffix" (join "-" (compact (list $suffix .id))) "annotations" $hook) | nindent 2 }}
spec:
  {{- toYaml .spec | nindent 2 }}
  {{- if .hook }}
  ttlSecondsAfterFinished: 600
  {{- end }}
  template:
    metadata:
      {{- include "millrace.jobMetadata" . | nindent 6 }}
    spec:
      {{- if .rules }}
      serviceAccountName: {{ print (include "millrace.fullname" .root) $suffix | quote }}
      {{- end }}
      automountServiceAccountToken: {{ not (empty .rules) }}
      {{- include "millrace.jobPod" . | nindent 6 }}
      containers:
        - name: {{ .component }}
          {{- include "millrace.script" . | nindent 10 }}
          env:
            - {name: NAMESPACE, value: {{ .root.Release.Namespace | quote }}}
            {{- range $name, $value := .env }}
            - {name: {{ $name }}, value: {{ toJson $value }}}
            {{- end }}
          volumeMounts:
            - {name: run, mountPath: /run/millrace}
      volumes:
        - {name: run, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
{{- end }}
