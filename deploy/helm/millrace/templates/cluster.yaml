{{- if .Values.cluster.enabled }}
{{- $fullname := include "millrace.fullname" . }}
{{- $selector := include "millrace.selector" . }}
# Where the nodes look for each other, before they are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- $selector | nindent 4 }}
    app.kubernetes.io/component: server
  ports:
    - {name: gossip, port: 8421}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
      app.kubernetes.io/component: server
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-nodes") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- $selector | nindent 6 }}
      app.kubernetes.io/component: server
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: http}, {port: 8421}, {port: 8421, protocol: UDP}]
      from:
        - podSelector:
            matchLabels:
              {{- $selector | nindent 14 }}
              app.kubernetes.io/component: server
{{- end }}
{{- end }}
