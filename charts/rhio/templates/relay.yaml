{{- include "rhio.translateValues" . }}
{{- if .Values.relay.enabled }}
{{- $relay := .Values.relay }}
{{- $name := printf "%s-relay" (include "rhio.fullname" .) }}
{{- $settings := dict "bind_port" 9443 "address_port" 7842 }}
{{- if $relay.tls.existingSecret }}
{{- $_ := set $settings "tls" (dict "cert" (printf "/etc/rhio-tls/%s" $relay.tls.keys.cert) "key" (printf "/etc/rhio-tls/%s" $relay.tls.keys.key)) }}
{{- end }}
{{- with $relay.urls }}
{{- $_ := set $settings "urls" . }}
{{- end }}
{{- $_ := set $settings "require_bound_login" (not $relay.allowUnboundLogin) }}
{{- if and $settings.require_bound_login (not (or $settings.tls $settings.urls)) }}
{{- fail "relay.urls is required without relay.tls.existingSecret: list the URLs under which nodes reach the relay." }}
{{- end }}
{{- if $relay.admitInvited }}
{{- $_ := set $settings "admit_invited" $relay.admitInvited }}
{{- end }}
{{- with $relay.maxConnections }}
{{- $_ := set $settings "max_connections" (int .) }}
{{- end }}
{{- with $relay.maxRate }}
{{- $_ := set $settings "max_rate" . }}
{{- end }}
{{- $nodes := list }}
{{- range $relay.nodes }}
{{- $nodes = append $nodes (dict "public_key" .) }}
{{- end }}
# A relay needs nothing of the node beside it, neither NATS nor the private key.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "rhio.relayLabels" . | nindent 4 }}
data:
  config.yaml: |
    {{- toYaml (dict "http_bind_port" 3000 "relay" $settings "nodes" $nodes) | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "rhio.relayLabels" . | nindent 4 }}
spec:
  # Two nodes meet only at one and the same relay, so an update ends it before it starts the next.
  replicas: 1
  strategy:
    type: Recreate
  revisionHistoryLimit: {{ .Values.revisionHistoryLimit }}
  selector:
    matchLabels:
      {{- include "rhio.relaySelectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "rhio.relaySelectorLabels" . | nindent 8 }}
        {{- with .Values.commonLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Changes of nodes and max_rate are taken over without a restart.
        checksum/needs-restart: {{ omit $settings "max_rate" | toYaml | sha256sum }}
    spec:
      serviceAccountName: {{ include "rhio.serviceAccountName" . | quote }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: relay
          image: {{ include "rhio.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: ["rhio", "-c", "/etc/rhio/config.yaml", "relay"]
          workingDir: /etc/rhio
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          ports:
            - name: relay
              containerPort: 9443
              protocol: TCP
            - name: address
              containerPort: 7842
              protocol: UDP
            - name: http
              containerPort: 3000
              protocol: TCP
          livenessProbe:
            httpGet:
              path: /livez
              port: http
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
          {{- with $relay.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - name: config
              mountPath: /etc/rhio
              readOnly: true
            {{- if $relay.tls.existingSecret }}
            - name: tls
              mountPath: /etc/rhio-tls
              readOnly: true
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $name | quote }}
        {{- with $relay.tls.existingSecret }}
        - name: tls
          secret:
            secretName: {{ . | quote }}
            defaultMode: 0440
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rhio.serviceName" (list . $name) | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "rhio.relayLabels" . | nindent 4 }}
  {{- with $relay.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $relay.service.type }}
  selector:
    {{- include "rhio.relaySelectorLabels" . | nindent 4 }}
  ports:
    - name: relay
      port: {{ $relay.service.port }}
      targetPort: relay
      protocol: TCP
    {{- if and $relay.tls.existingSecret $relay.service.addressPort }}
    # Nodes ask at this port and no other.
    - name: address
      port: 7842
      targetPort: address
      protocol: UDP
    {{- end }}
{{- end }}
