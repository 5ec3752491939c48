{{- include "rhio.translateValues" . }}
{{- $http := include "rhio.http" . }}
{{- $secretFiles := include "rhio.secretFiles" . | fromYaml }}
{{- $apiTlsSecret := (include "rhio.api.tlsValues" . | fromYaml).secret }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "rhio.workloadName" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "rhio.labels" . | nindent 4 }}
  {{- with .Values.deploymentAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  # The replicas share one key. A lease in NATS makes one of them the leader.
  replicas: {{ include "rhio.replicas" . }}
  strategy:
    {{- include "rhio.strategy" . | nindent 4 }}
  revisionHistoryLimit: {{ .Values.revisionHistoryLimit }}
  selector:
    matchLabels:
      {{- if .Values.original.layout }}
      {{- /* A selector is immutable. */}}
      {{- omit (include "rhio.selectorLabels" . | fromYaml) "app.kubernetes.io/component" | toYaml | nindent 6 }}
      {{- else }}
      {{- include "rhio.selectorLabels" . | nindent 6 }}
      {{- end }}
  template:
    metadata:
      labels:
        # Without the chart's version: a new chart that changes nothing here must not restart rhio.
        {{- include "rhio.selectorLabels" . | nindent 8 }}
        {{- with .Values.commonLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: rhio
        checksum/needs-restart: {{ include "rhio.restartChecksum" . }}
        {{- if include "rhio.api.tls" . }}
        rhio/scheme: https
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.runtimeClassName }}
      runtimeClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.dnsPolicy }}
      dnsPolicy: {{ . }}
      {{- end }}
      {{- with .Values.dnsConfig }}
      dnsConfig:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.hostAliases }}
      hostAliases:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: rhio
          image: {{ include "rhio.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: ["rhio"]
          args:
            - -c
            - /etc/rhio/config.yaml
            {{- with .Values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          # Here `kubectl exec … -- rhio id` finds config.yaml by itself.
          workingDir: /etc/rhio
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          env:
            # A variable, because the ConfigMap is shared with older pods during an upgrade or a rollback.
            - name: RHIO_HA__ENABLED
              value: "true"
            {{- if not (or .Values.config.index_max_size (include "rhio.index.isOnClaim" .)) }}
            - name: RHIO_INDEX_MAX_SIZE
              value: {{ include "rhio.index.size" . }}Mi
            {{- end }}
            {{- range $name, $value := include "rhio.api.env" . | fromYaml }}
            - name: {{ $name | quote }}
              value: {{ quote $value }}
            {{- end }}
            {{- with (.Values.nats.leaf).existingSecret }}
            - name: RHIO_NATS__LEAF_ENDPOINT
              valueFrom:
                secretKeyRef:
                  name: {{ quote . }}
                  key: {{ $.Values.nats.leaf.key | default "endpoint" | quote }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - name: quic
              containerPort: {{ include "rhio.bindPort" . }}
              protocol: UDP
            {{- if $http }}
            - name: http
              containerPort: {{ include "rhio.httpBindPort" . }}
              protocol: TCP
            {{- end }}
            {{- with include "rhio.s3Gateway.bindPort" . }}
            - name: s3
              containerPort: {{ . }}
              protocol: TCP
            {{- end }}
          {{- if $http }}
          {{- with .Values.startupProbe }}
          startupProbe:
            {{- include "rhio.api.probe" (list $ .) | nindent 12 }}
          {{- end }}
          {{- with .Values.livenessProbe }}
          livenessProbe:
            {{- include "rhio.api.probe" (list $ .) | nindent 12 }}
          {{- end }}
          {{- with .Values.readinessProbe }}
          readinessProbe:
            {{- include "rhio.api.probe" (list $ .) | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            # A folder, not a subPath: only so do changes of the ConfigMap arrive while rhio runs.
            - name: config
              mountPath: /etc/rhio
              readOnly: true
            - name: private-key
              mountPath: /etc/rhio-key
              readOnly: true
            - name: blobs
              mountPath: /var/lib/rhio/blobs
            {{- if not (include "rhio.index.isOnClaim" .) }}
            - name: rhio-index
              mountPath: /var/lib/rhio/blobs/index
            {{- end }}
            - name: tmp
              mountPath: /tmp
            {{- range $name, $_ := $secretFiles }}
            - name: {{ $name | quote }}
              mountPath: /etc/rhio-{{ $name }}
              readOnly: true
            {{- end }}
            {{- if .Values.nats.tls.existingSecret }}
            - name: nats-tls
              mountPath: /etc/rhio-nats-tls
              readOnly: true
            {{- end }}
            {{- if .Values.s3.tls.existingSecret }}
            - name: s3-tls
              mountPath: /etc/rhio-s3-tls
              readOnly: true
            {{- end }}
            {{- if $apiTlsSecret }}
            - name: api-tls
              mountPath: /etc/rhio-api-tls
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "rhio.fullname" . | quote }}
        - name: private-key
          secret:
            secretName: {{ include "rhio.privateKeySecret" . | quote }}
            defaultMode: 0440
            items:
              - key: {{ .Values.privateKey.key | quote }}
                path: private-key
        - name: blobs
          {{- if .Values.blobs.existingClaim }}
          persistentVolumeClaim:
            claimName: {{ .Values.blobs.existingClaim | quote }}
          {{- else }}
          emptyDir:
            {{- with .Values.blobs.sizeLimit }}
            sizeLimit: {{ . }}
            {{- end }}
          {{- end }}
        {{- if not (include "rhio.index.isOnClaim" .) }}
        - name: rhio-index
          emptyDir:
            {{- if .Values.blobs.sizeLimit }}
            sizeLimit: {{ include "rhio.index.sizeLimit" . }}
            {{- end }}
        {{- end }}
        - name: tmp
          emptyDir:
            {{- with .Values.tmp.sizeLimit }}
            sizeLimit: {{ . }}
            {{- end }}
        {{- range $name, $source := $secretFiles }}
        {{- $keys := list }}
        {{- range $source.keys }}
        {{- $keys = concat $keys (values .) }}
        {{- end }}
        - name: {{ $name | quote }}
          secret:
            secretName: {{ $source.secret | quote }}
            defaultMode: 0440
            items:
              {{- range $keys | uniq | sortAlpha }}
              - key: {{ quote . }}
                path: {{ quote . }}
              {{- end }}
        {{- end }}
        {{- if .Values.nats.tls.existingSecret }}
        - name: nats-tls
          secret:
            secretName: {{ .Values.nats.tls.existingSecret | quote }}
            defaultMode: 0440
        {{- end }}
        {{- if .Values.s3.tls.existingSecret }}
        - name: s3-tls
          secret:
            secretName: {{ .Values.s3.tls.existingSecret | quote }}
            defaultMode: 0440
            items:
              - key: {{ .Values.s3.tls.keys.ca | quote }}
                path: {{ .Values.s3.tls.keys.ca | quote }}
        {{- end }}
        {{- with $apiTlsSecret }}
        - name: api-tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
            # With these listed, kubelet keeps the mounted files while the Secret lacks one.
            items:
              - key: tls.crt
                path: tls.crt
              - key: tls.key
                path: tls.key
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- include "rhio.affinity" . | nindent 8 }}
      tolerations:
        {{- include "rhio.tolerations" . | nindent 8 }}
