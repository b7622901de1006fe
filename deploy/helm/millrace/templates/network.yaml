{{- $fullname := include "millrace.fullname" . }}
apiVersion: v1
kind: Service
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "" "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
    app.kubernetes.io/component: server
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: http}
{{- with .Values.ingress }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- $annotations := .annotations }}
  {{- if and (include "millrace.certificate" $) (not (hasKey $annotations "nginx.ingress.kubernetes.io/backend-protocol")) }}
  {{- $annotations = merge (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") $annotations }}
  {{- end }}
  {{- include "millrace.metadata" (dict "root" $ "suffix" "" "annotations" $annotations) | nindent 2 }}
spec:
  {{- with .className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- with .tls }}
  tls: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    {{- range .hosts }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ $fullname | quote }}, port: {name: http}}}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.gateway }}
{{- if .enabled }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "millrace.metadata" (dict "root" $ "suffix" "" "annotations" .annotations) | nindent 2 }}
spec:
  parentRefs: {{- toYaml .parentRefs | nindent 4 }}
  {{- with .hostnames }}
  hostnames: {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - matches: [{path: {type: PathPrefix, value: /}}]
      # 0s is none: a live stream is one request without an end.
      timeouts: {request: 0s, backendRequest: 0s}
      backendRefs: [{name: {{ $fullname | quote }}, port: {{ $.Values.service.port }}}]
{{- end }}
{{- end }}
{{- with .Values.networkPolicy }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "millrace.metadata" (dict "root" $ "suffix" "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "millrace.selector" $ | nindent 6 }}
      app.kubernetes.io/component: server
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: http}]
      {{- if .from }}
      from:
        {{- toYaml .from | nindent 8 }}
        # `helm test`.
        - podSelector:
            matchLabels:
              {{- include "millrace.selector" $ | nindent 14 }}
      {{- end }}
{{- end }}
{{- end }}
{{- if .Values.tls.certManager.enabled }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "") | nindent 2 }}
spec:
  secretName: {{ include "millrace.certificate" . | quote }}
  issuerRef: {{- toYaml .Values.tls.certManager.issuerRef | nindent 4 }}
  privateKey: {rotationPolicy: Always}
  dnsNames:
    {{- with .Values.tls.certManager.dnsNames }}
    {{- toYaml . | nindent 4 }}
    {{- else }}
    - {{ $fullname | quote }}
    - "{{ $fullname }}.{{ .Release.Namespace }}"
    - {{ $fullname }}.{{ .Release.Namespace }}.svc
    {{- end }}
{{- end }}
