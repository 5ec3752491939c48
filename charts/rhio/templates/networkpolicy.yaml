{{- include "rhio.translateValues" . }}
{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $nats := get (get .Values.config "nats" | default dict) "endpoint" | default "localhost:4222" }}
{{- $natsPorts := $policy.natsPorts }}
{{- if not $natsPorts }}
{{- range splitList "," $nats }}
{{- $natsPorts = append $natsPorts (regexFind ":[0-9]+$" (trim .) | trimPrefix ":" | default "4222" | int) }}
{{- end }}
{{- with get (get .Values.config "nats" | default dict) "leaf_endpoint" }}
{{- range splitList "," . }}
{{- $natsPorts = append $natsPorts (regexFind ":[0-9]+$" (trim .) | trimPrefix ":" | default "4222" | int) }}
{{- end }}
{{- end }}
{{- end }}
{{- $s3 := get (get .Values.config "s3" | default dict) "endpoint" | default "" }}
{{- $s3Ports := $policy.s3Ports }}
{{- if and (not $s3Ports) (hasPrefix "http" $s3) }}
{{- $default := ternary "443" "80" (hasPrefix "https://" $s3) }}
{{- $s3Ports = list (regexFind ":[0-9]+$" (trimSuffix "/" $s3) | trimPrefix ":" | default $default | int) }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "rhio.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "rhio.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "rhio.selectorLabels" . | nindent 6 }}
  policyTypes: ["Ingress", "Egress"]
  ingress:
    # Standbys forward packets of other nodes to the leader.
    - from:
        - podSelector:
            matchLabels:
              {{- include "rhio.selectorLabels" . | nindent 14 }}
      ports:
        - port: {{ include "rhio.bindPort" . }}
          protocol: UDP
    # Other nodes.
    - ports:
        - port: {{ include "rhio.bindPort" . }}
          protocol: UDP
      {{- with $policy.peersFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if include "rhio.http" . }}
    # Health, metrics, status and the dashboard.
    - ports:
        - port: {{ include "rhio.httpBindPort" . }}
          protocol: TCP
      {{- with $policy.httpFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        {{- if $.Values.test.enabled }}
        # helm test
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "rhio.auxiliaryName" $ | quote }}
              app.kubernetes.io/instance: {{ $.Release.Name | quote }}
              app.kubernetes.io/component: test
        {{- end }}
      {{- end }}
    {{- end }}
    {{- with include "rhio.s3Gateway.bindPort" . }}
    # The S3 gateway.
    - ports:
        - port: {{ . }}
          protocol: TCP
      {{- /* `helm upgrade --reuse-values` from an older chart lacks the value, which must not admit everyone. */}}
      {{- with dig "s3GatewayFrom" (list (dict "podSelector" dict)) $policy }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- with $policy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  egress:
    # The leader.
    - to:
        - podSelector:
            matchLabels:
              {{- include "rhio.selectorLabels" . | nindent 14 }}
      ports:
        - port: {{ include "rhio.bindPort" . }}
          protocol: UDP
    # DNS.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
      {{- with $policy.dnsTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    # NATS.
    - ports:
        {{- range $natsPorts | uniq }}
        - port: {{ . }}
          protocol: TCP
        {{- end }}
      {{- with $policy.natsTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if $s3Ports }}
    # S3.
    - ports:
        {{- range $s3Ports }}
        - port: {{ . }}
          protocol: TCP
        {{- end }}
      {{- with $policy.s3To }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    # Other nodes.
    - ports:
        {{- range $policy.peerPorts }}
        - port: {{ . }}
          protocol: UDP
        {{- else }}
        - protocol: UDP
        {{- end }}
      {{- with $policy.peersTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with (get .Values.config "network" | default dict).relays }}
    # Relays.
    - ports:
        {{- range . }}
        - port: {{ regexFind ":[0-9]+$" (urlParse .).host | trimPrefix ":" | default (hasPrefix "https:" . | ternary "443" "80") | int }}
          protocol: TCP
        {{- end }}
        {{- $proxy := include "rhio.proxyAddress" $ | lower | trimSuffix "/" }}
        {{- if hasPrefix "http" $proxy }}
        # The proxy.
        - port: {{ regexFind ":[0-9]+$" $proxy | trimPrefix ":" | default (hasPrefix "https:" $proxy | ternary "443" "80") | int }}
          protocol: TCP
        {{- end }}
        # Where nodes ask how they are seen from outside, to find a direct way.
        - port: 7842
          protocol: UDP
    {{- end }}
    {{- with (get .Values.config "tracing" | default dict).otlp_endpoint }}
    # Traces.
    - ports:
        - port: {{ regexFind ":[0-9]+$" (urlParse .).host | trimPrefix ":" | default (hasPrefix "https:" . | ternary "443" "80") | int }}
          protocol: TCP
    {{- end }}
    {{- with $policy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- if and .Values.test.enabled (include "rhio.http" .) }}
---
# Lets `helm test` work in a namespace that denies egress by default.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "rhio.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  {{- $test := include "rhio.hookSelectorLabels" (dict "root" . "component" "test") }}
  labels:
    {{- $test | nindent 4 }}
    {{- include "rhio.commonLabels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- $test | nindent 6 }}
  policyTypes: ["Egress"]
  egress:
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
      {{- with $policy.dnsTo }}
      to:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - to:
        - podSelector:
            matchLabels:
              {{- include "rhio.selectorLabels" . | nindent 14 }}
      ports:
        - port: {{ include "rhio.httpBindPort" . }}
          protocol: TCP
{{- end }}
{{- end }}
