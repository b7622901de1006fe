{{- $fullname := include "millrace.fullname" . }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- if .Values.tests.killPod }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "pods") "resourceNames" (list (print $fullname "-0")) "verbs" (list "get" "delete") }}
{{ include "millrace.account" (dict "root" . "suffix" "-test" "annotations" $hook "rules" (list $rule)) }}
---
{{- end }}
apiVersion: v1
kind: Pod
metadata:
  {{- $pod := include "millrace.jobMetadata" (dict "root" . "component" "test" "isClient" true) | fromYaml }}
  {{- $annotations := merge (dict "helm.sh/hook-weight" "1") $hook (default dict $pod.annotations) }}
  {{- include "millrace.metadata" (dict "root" . "suffix" "-test" "annotations" $annotations "labels" $pod.labels) | nindent 2 }}
spec:
  {{- if .Values.tests.killPod }}
  serviceAccountName: {{ $fullname }}-test
  {{- end }}
  automountServiceAccountToken: {{ .Values.tests.killPod }}
  {{- include "millrace.jobPod" (dict "root" .) | nindent 2 }}
  containers:
    - name: test
      {{- include "millrace.script" (dict "root" . "scripts" (list "test")) | nindent 6 }}
      env:
        - {name: SERVER, value: "{{ include "millrace.scheme" . }}://{{ $fullname }}:{{ .Values.service.port }}"}
        - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
        - {name: POD, value: {{ ternary (printf "%s-0" $fullname) "" .Values.tests.killPod | quote }}}
      volumeMounts:
        - {name: run, mountPath: /run/millrace}
        {{- if .Values.auth.enabled }}
        - {name: keys, mountPath: /etc/millrace/keys, readOnly: true}
        {{- end }}
  volumes:
    - {name: run, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
    {{- if .Values.auth.enabled }}
    - name: keys
      secret:
        secretName: {{ include "millrace.keys" . | quote }}
        defaultMode: 0440
        items: [{key: admin-token, path: admin-token}]
    {{- end }}
