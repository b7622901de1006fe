{{- include "millrace.checkValues" . }}
{{- include "millrace.checkUpgrade" . }}
{{- $fullname := include "millrace.fullname" . }}
{{- $certificate := include "millrace.certificate" . }}
{{- $health := dict "port" "http" "scheme" (include "millrace.scheme" . | upper) }}
{{- $cluster := .Values.cluster.enabled }}
{{- $restore := and (not $cluster) .Values.backup.restore }}
{{- $account := .Values.serviceAccount.name }}
{{- if .Values.serviceAccount.create }}
{{- $account = default $fullname $account }}
{{- $metadata := include "millrace.metadata" (dict "root" . "suffix" "" "annotations" .Values.serviceAccount.annotations) | fromYaml }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- toYaml (set $metadata "name" $account) | nindent 2 }}
automountServiceAccountToken: false
---
{{- end }}
# Of a StatefulSet there is never a second pod before the first one has gone: only one server can have the data.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- $rollout := ternary (dict "millrace/rollout" (include "millrace.rollout" .)) (dict) $cluster }}
  {{- include "millrace.metadata" (dict "root" . "suffix" "" "annotations" $rollout) | nindent 2 }}
spec:
  {{- if and $cluster .Values.backup.restore }}
  # A restore needs a store that no node has used.
  replicas: 0
  {{- else }}
  replicas: {{ ternary .Values.cluster.nodes 1 $cluster }}
  {{- end }}
  # By the other policy a pod that never gets ready, as of a wrong setting, would hold up the release that mends it.
  podManagementPolicy: Parallel
  {{- if $cluster }}
  serviceName: {{ $fullname }}-nodes
  # Shards come back to a node that was restarted; the next one waits for that.
  minReadySeconds: 5
  {{- else }}
  serviceName: {{ $fullname | quote }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
      app.kubernetes.io/component: server
  template:
    metadata:
      {{- $labels := merge (include "millrace.selector" . | fromYaml) (dict "app.kubernetes.io/component" "server") }}
      {{- include "millrace.podMetadata" (dict "root" . "labels" $labels) | nindent 6 }}
    spec:
      {{- with $account }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- include "millrace.pod" . | nindent 6 }}
      {{- if $cluster }}
      {{- include "millrace.apart" (dict "root" . "component" "server") | nindent 6 }}
      {{- else if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- end }}
      {{- with .Values.extraInitContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: millrace
          image: {{ include "millrace.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/bin/sh, -euc]
          args:
            - |
              {{- .Files.Get "files/restore.sh" | trim | nindent 14 }}
              {{- .Files.Get "files/await-nats.sh" | trim | nindent 14 }}
              {{- .Files.Get "files/start.sh" | trim | nindent 14 }}
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # Not the volume's root, which has a lost+found and belongs to the kubelet.
            - {name: MILLRACE_DATA, value: /data/millrace}
            - {name: TMPDIR, value: /tmp}
            {{- if $restore }}
            - {name: RESTORE, value: {{ $restore | quote }}}
            - {name: RESTORE_REQUEST, value: {{ include "millrace.restoreRequest" . | quote }}}
            {{- if include "millrace.isConnected" . }}
            - name: RESTORE_PERMIT
              valueFrom: {configMapKeyRef: {name: {{ $fullname }}-restore-permit, key: request, optional: true}}
            {{- end }}
            {{- end }}
            {{- if $cluster }}
            - {name: MILLRACE_NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: MILLRACE_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            - {name: MILLRACE_JOIN, value: "{{ $fullname }}-nodes.{{ .Release.Namespace }}.svc:8421"}
            - {name: MILLRACE_CLUSTER_KEY, value: /run/millrace/cluster.key}
            - {name: MILLRACE_CONNECTOR_KEY, value: /run/millrace/connector.key}
            {{- include "millrace.storeEnv" . | trim | nindent 12 }}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - {name: MILLRACE_ADMIN_TOKEN_FILE, value: /etc/millrace/keys/admin-token}
            {{- else }}
            - {name: MILLRACE_INSECURE, value: "true"}
            {{- $service := include "millrace.fullname" . }}
            {{- $hosts := list $service (printf "%s.%s" $service .Release.Namespace) "*.svc" "*.svc.cluster.local" }}
            {{- $hosts = concat $hosts .Values.ingress.hosts .Values.gateway.hostnames }}
            {{- with get .Values.settings "allowed-hosts" }}{{ $hosts = append $hosts (include "millrace.text" .) }}{{ end }}
            - {name: MILLRACE_ALLOWED_HOSTS, value: {{ join "," $hosts | quote }}}
            {{- end }}
            {{- if $certificate }}
            - {name: MILLRACE_TLS_CERT, value: /etc/millrace/tls/tls.crt}
            - {name: MILLRACE_TLS_KEY, value: /etc/millrace/tls/tls.key}
            {{- end }}
            {{- include "millrace.tierEnv" . | trim | nindent 12 }}
            {{- include "millrace.settingsEnv" . | trim | nindent 12 }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: http, containerPort: 8420}
            {{- if $cluster }}
            - {name: gossip, containerPort: 8421}
          # Balancers need some seconds to hear that the pod goes; it serves on meanwhile. Then SIGTERM makes it give its shards
          # to the others before it stops.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
            {{- end }}
          # Until it listens it recovers, and is not to be killed for that.
          startupProbe:
            httpGet: {{- toYaml (merge (dict "path" "/livez") $health) | nindent 14 }}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: {{ div .Values.startupSeconds 2 }}
          # A busy server answers late, and killing it helps nobody: a minute and a half.
          livenessProbe:
            httpGet: {{- toYaml (merge (dict "path" "/livez") $health) | nindent 14 }}
            periodSeconds: 15
            timeoutSeconds: 10
            failureThreshold: 6
          # A server alone is asked whether it runs, not whether it takes appends: with a full disk it still answers reads, and
          # nobody else does.
          readinessProbe:
            httpGet: {{- toYaml (merge (dict "path" (ternary "/readyz" "/livez" $cluster)) $health) | nindent 14 }}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            {{- if $restore }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
            {{- if $cluster }}
            - {name: run, mountPath: /run/millrace}
            {{- include "millrace.storeMounts" . | trim | nindent 12 }}
            {{- end }}
            {{- if or $cluster .Values.auth.enabled }}
            - {name: keys, mountPath: /etc/millrace/keys, readOnly: true}
            {{- end }}
            {{- if $certificate }}
            - {name: tls, mountPath: /etc/millrace/tls, readOnly: true}
            {{- end }}
            {{- include "millrace.tierMounts" . | trim | nindent 12 }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if $cluster }}
        - {name: data, emptyDir: {}}
        - {name: run, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        {{- include "millrace.storeVolumes" . | trim | nindent 8 }}
        {{- else }}
        - name: data
          persistentVolumeClaim:
            claimName: {{ default (printf "%s-data" $fullname) .Values.persistence.existingClaim | quote }}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- if $restore }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ include "millrace.backups" . | quote }}}}
        {{- end }}
        {{- if or $cluster .Values.auth.enabled }}
        - name: keys
          secret:
            secretName: {{ include "millrace.keys" . | quote }}
            defaultMode: 0440
            items:
              {{- if .Values.auth.enabled }}
              - {key: admin-token, path: admin-token}
              {{- end }}
              {{- if $cluster }}
              - {key: cluster.key, path: cluster.key}
              - {key: connector.key, path: connector.key}
              {{- end }}
        {{- end }}
        {{- with $certificate }}
        - {name: tls, secret: {secretName: {{ . | quote }}, defaultMode: 0440}}
        {{- end }}
        {{- include "millrace.tierVolumes" . | trim | nindent 8 }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
