{{- /* Without a connection to the cluster, as in Argo CD, the claims are ordinary resources. See _volumes.tpl. */}}
{{- if not (include "millrace.isConnected" .) }}
{{- range include "millrace.claims" . | fromJson }}
---
{{ toYaml . }}
{{- end }}
{{- end }}
