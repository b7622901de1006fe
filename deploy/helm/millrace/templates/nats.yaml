{{- if include "millrace.hasNats" . }}
{{- $name := printf "%s-nats" (include "millrace.fullname" .) }}
{{- $labels := merge (include "millrace.selector" . | fromYaml) (dict "app.kubernetes.io/component" "nats") }}
{{- $configuration := .Files.Get "files/nats-server.conf" }}
{{- $keys := include "millrace.keys" . | quote }}
{{- $resources := include "millrace.natsResources" . | fromYaml }}
{{- $template := (include "millrace.natsVolumes" . | fromJson).template }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $annotations := dict "millrace/claim-template-size" $template.size }}
  {{- include "millrace.metadata" (dict "root" . "suffix" "-nats" "annotations" $annotations) | nindent 2 }}
data:
  nats-server.conf: |
    {{- $configuration | trim | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-nats") | nindent 2 }}
spec:
  clusterIP: None
  # The servers find each other by it, and none is ready before it has found another.
  publishNotReadyAddresses: true
  selector: {{- toYaml $labels | nindent 4 }}
  ports:
    - {name: nats, port: 4222}
    - {name: routes, port: 6222}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-nats") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- toYaml $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- $rollout := dict "millrace/rollout" (include "millrace.rollout" .) }}
  {{- include "millrace.metadata" (dict "root" . "suffix" "-nats" "annotations" $rollout) | nindent 2 }}
spec:
  replicas: 3
  serviceName: {{ $name }}
  # All at once at the first start. Updates still go one by one, each once the one before has caught up.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- toYaml $labels | nindent 6 }}
  template:
    metadata:
      {{- $checksum := dict "checksum/configuration" (sha256sum $configuration) }}
      {{- include "millrace.podMetadata" (dict "root" . "labels" $labels "annotations" $checksum) | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      # It hands over for half a minute.
      terminationGracePeriodSeconds: 60
      {{- include "millrace.pod" . | nindent 6 }}
      {{- include "millrace.apart" (dict "root" . "component" "nats") | nindent 6 }}
      containers:
        - name: nats
          image: "{{ .Values.nats.image.repository }}:{{ include "millrace.text" .Values.nats.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/bin/sh, -euc]
          args:
            - |
              {{- .Files.Get "files/nats.sh" | trim | nindent 14 }}
          # In quotes, as the configuration has texts: digits alone would be a number.
          env:
            - {name: NATS_NAME_TEXT, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NATS_NAME, value: '"$(NATS_NAME_TEXT)"'}
            - {name: NATS_LISTEN, value: '"0.0.0.0:4222"'}
            - {name: NATS_CLUSTER_LISTEN, value: '"0.0.0.0:6222"'}
            # Its figures take no password, so nobody else sees them.
            - {name: NATS_MONITOR, value: '"127.0.0.1:8222"'}
            - {name: NATS_STORE, value: '"/data/jetstream"'}
            - {name: NATS_STORE_BYTES, value: {{ include "millrace.mebibytes" (list .Values.nats.persistence.size 90) }}MiB}
            {{- range $variable, $key := dict "NATS_PASSWORD" "nats-password" "NATS_CLUSTER_PASSWORD" "nats-cluster-password" "NATS_SYSTEM_PASSWORD" "nats-system-password" }}
            - name: {{ $variable }}_TEXT
              valueFrom: {secretKeyRef: {name: {{ $keys }}, key: {{ $key }}}}
            - {name: {{ $variable }}, value: '"$({{ $variable }}_TEXT)"'}
            {{- end }}
            - name: NATS_ROUTES
              value: '["nats://route:$(NATS_CLUSTER_PASSWORD_TEXT)@{{ include "millrace.natsHosts" . | replace " " ":6222\", \"nats://route:$(NATS_CLUSTER_PASSWORD_TEXT)@" }}:6222"]'
            {{- with dig "limits" "memory" "" $resources }}
            # Go's collector has to know, or the server grows until it is killed.
            - {name: GOMEMLIMIT, value: {{ include "millrace.mebibytes" (list . 80) }}MiB}
            {{- end }}
          ports:
            - {name: nats, containerPort: 4222}
            - {name: routes, containerPort: 6222}
          startupProbe:
            exec: {command: [wget, -q, -O, /dev/null, "http://127.0.0.1:8222/healthz?js-enabled-only=true"]}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          livenessProbe:
            exec: {command: [wget, -q, -O, /dev/null, "http://127.0.0.1:8222/healthz?js-enabled-only=true"]}
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 6
          # Only with all its logs caught up, so that no update stops the next one before.
          readinessProbe:
            exec: {command: [wget, -q, -O, /dev/null, "http://127.0.0.1:8222/healthz"]}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          # Hands over what it leads. A SIGTERM that comes meanwhile does not cut that short.
          lifecycle: {preStop: {exec: {command: [/bin/sh, -c, 'kill -USR2 "$(cat /run/nats/nats.pid)"']}}}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml $resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: configuration, mountPath: /etc/nats, readOnly: true}
            - {name: run, mountPath: /run/nats}
      volumes:
        - {name: configuration, configMap: {name: {{ $name }}}}
        - {name: run, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.nats.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $template.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ $template.size | quote }}}}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "millrace.metadata" (dict "root" . "suffix" "-nats") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- toYaml $labels | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: nats}]
      from:
        - podSelector:
            matchLabels:
              {{- include "millrace.selector" . | nindent 14 }}
              app.kubernetes.io/component: server
        - podSelector:
            matchLabels:
              {{- include "millrace.selector" . | nindent 14 }}
              app.kubernetes.io/component: restore
    - ports: [{port: routes}]
      from:
        - podSelector:
            matchLabels: {{- toYaml $labels | nindent 14 }}
{{- end }}
{{- end }}
