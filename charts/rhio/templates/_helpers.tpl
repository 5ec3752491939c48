{{- define "rhio.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc (ternary 63 50 .Values.original.layout) | trimAll "-." }}
{{- end }}

{{- define "rhio.untruncatedName" -}}
{{- $name := default .Chart.Name .Values.nameOverride }}
{{- .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name)) }}
{{- end }}

{{/* At most 50 characters, so that every name made from it, the services' too, stays under 63. */}}
{{- define "rhio.fullname" -}}
{{- include "rhio.untruncatedName" . | trunc 50 | trimAll "-." }}
{{- end }}

{{/* The name of the Deployment and its ServiceAccount. The original rhio's chart allowed 63 characters. */}}
{{- define "rhio.workloadName" -}}
{{- include "rhio.untruncatedName" . | trunc (ternary 63 50 .Values.original.layout) | trimAll "-." }}
{{- end }}

{{/*
Takes (list $ NAME). Unlike other names, a Service's has no dots and starts with a letter. Some clusters allow a digit there, so
a Service that exists keeps its name.
*/}}
{{- define "rhio.serviceName" -}}
{{- $name := last . | replace "." "-" }}
{{- if and (regexMatch "^[0-9]" $name) (not (lookup "v1" "Service" (first .).Release.Namespace $name)) }}
{{- $name = printf "rhio-%s" $name | trunc 63 | trimAll "-" }}
{{- end }}
{{- $name }}
{{- end }}

{{- define "rhio.peerService" -}}
{{- include "rhio.serviceName" (list . (include "rhio.workloadName" .)) }}
{{- end }}

{{- define "rhio.httpService" -}}
{{- include "rhio.serviceName" (list . (printf "%s-http" (include "rhio.fullname" .))) }}
{{- end }}

{{- define "rhio.selectorLabels" -}}
app.kubernetes.io/name: {{ include "rhio.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: daemon
{{- end }}

{{/* Labels of every object but for the component. */}}
{{- define "rhio.commonLabels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
app.kubernetes.io/part-of: rhio
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "rhio.labels" -}}
{{ include "rhio.selectorLabels" . }}
{{ include "rhio.commonLabels" . }}
{{- end }}

{{/* The name label of pods other than the daemon's. The original rhio's selector has no component, and must not match them. */}}
{{- define "rhio.auxiliaryName" -}}
{{- if .Values.original.layout }}{{ include "rhio.name" . | trunc 53 }}-auxiliary{{ else }}{{ include "rhio.name" . }}{{ end }}
{{- end }}

{{- define "rhio.relaySelectorLabels" -}}
app.kubernetes.io/name: {{ include "rhio.auxiliaryName" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: relay
{{- end }}

{{- define "rhio.relayLabels" -}}
{{ include "rhio.relaySelectorLabels" . }}
{{ include "rhio.commonLabels" . }}
{{- end }}

{{- define "rhio.serviceAccountName" -}}
{{- if .Values.serviceAccount.create }}
{{- default (include "rhio.workloadName" .) .Values.serviceAccount.name }}
{{- else }}
{{- default "default" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- define "rhio.image" -}}
{{- if not .Values.image.repository }}
{{- fail "image.repository is required, because rhio has no published image. Build one with `make image`, push it to your registry, and set image.repository and image.tag." }}
{{- end }}
{{- if regexMatch "(?i)(^|/)hiro-microdatacenters-bv/rhio(-dev)?$" .Values.image.repository }}
{{- fail "image.repository names the image of the original rhio, which cannot run this chart's configuration. Build an image with `make image`, push it to your registry, and set both image.repository and image.tag." }}
{{- end }}
{{- if .Values.image.digest }}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest }}
{{- else }}
{{- printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) }}
{{- end }}
{{- end }}

{{- define "rhio.bindPort" -}}
{{- if hasKey .Values.config "bind_port" }}{{ int .Values.config.bind_port }}{{ else }}9102{{ end }}
{{- end }}

{{/* 0: HTTP is off. */}}
{{- define "rhio.httpBindPort" -}}
{{- if hasKey .Values.config "http_bind_port" }}{{ int .Values.config.http_bind_port }}{{ else }}3000{{ end }}
{{- end }}

{{/* "true", or nothing when HTTP is off. */}}
{{- define "rhio.http" -}}
{{- if ne (include "rhio.httpBindPort" .) "0" }}true{{ end }}
{{- end }}

{{- define "rhio.privateKeySecret" -}}
{{- if .Values.original.key }}
{{- printf "%s-key" .Release.Name }}
{{- else }}
{{- default (printf "%s-private-key" (include "rhio.fullname" .)) .Values.privateKey.existingSecret }}
{{- end }}
{{- end }}

{{- define "rhio.credentialsSecret" -}}
{{- printf "%s-credentials" (include "rhio.fullname" .) }}
{{- end }}

{{/* config.network.proxy without its credentials. */}}
{{- define "rhio.proxyAddress" -}}
{{- regexReplaceAll "(?s)://.*@" ((.Values.config.network).proxy | default "" | toString | trim) "://" }}
{{- end }}

{{/*
The secrets that stand in config, as a map from their key in the chart's Secret to the text. They are taken out of the
ConfigMap. Each key is named like the secret's environment variable.
*/}}
{{- define "rhio.secretsInConfig" -}}
{{- $found := dict }}
{{- $nats := get (get .Values.config "nats" | default dict) "credentials" | default dict }}
{{- range $key := list "username" "password" "token" "nkey" }}
{{- with get $nats $key }}
{{- $_ := set $found (printf "RHIO_NATS__CREDENTIALS__%s" (upper $key)) (toString .) }}
{{- end }}
{{- end }}
{{- $s3 := get (get .Values.config "s3" | default dict) "credentials" | default dict }}
{{- range $key := list "access_key" "secret_key" "session_token" }}
{{- with get $s3 $key }}
{{- $_ := set $found (printf "RHIO_S3__CREDENTIALS__%s" (upper $key)) (toString .) }}
{{- end }}
{{- end }}
{{- /* An older name of the same key. */}}
{{- with get $s3 "security_token" }}
{{- if not (hasKey $found "RHIO_S3__CREDENTIALS__SESSION_TOKEN") }}
{{- $_ := set $found "RHIO_S3__CREDENTIALS__SESSION_TOKEN" (toString .) }}
{{- end }}
{{- end }}
{{- with get (get .Values.config "api" | default dict) "token" }}
{{- $_ := set $found "RHIO_API__TOKEN" (toString .) }}
{{- end }}
{{- range $key, $text := pick ((.Values.config.s3_gateway).credentials | default dict) "access_key" "secret_key" }}
{{- with $text }}
{{- $_ := set $found (printf "RHIO_S3_GATEWAY__CREDENTIALS__%s" (upper $key)) (toString .) }}
{{- end }}
{{- end }}
{{- $proxy := (.Values.config.network).proxy | default "" | toString }}
{{- if contains "@" $proxy }}
{{- $_ := set $found "RHIO_NETWORK__PROXY" $proxy }}
{{- end }}
{{- toYaml $found }}
{{- end }}

{{/*
The secrets that are mounted as files. For each volume: the Secret, and under "keys" the Secret's key for each section and
key of config.yaml. Volume NAME is mounted at /etc/rhio-NAME.
*/}}
{{- define "rhio.secretFiles" -}}
{{- $volumes := dict }}
{{- $nats := .Values.nats.auth }}
{{- if $nats.existingSecret }}
{{- $keys := get (dict
  "userPassword" (dict "username_file" $nats.keys.username "password_file" $nats.keys.password)
  "token" (dict "token_file" $nats.keys.token)
  "nkey" (dict "nkey_file" $nats.keys.nkey)
  "credsFile" (dict "creds_file" $nats.keys.credsFile)) $nats.method }}
{{- $_ := set $volumes "nats-auth" (dict "secret" $nats.existingSecret "keys" (dict "nats" $keys)) }}
{{- end }}
{{- $s3 := .Values.s3.auth }}
{{- if $s3.existingSecret }}
{{- $keys := dict "access_key_file" $s3.keys.accessKey "secret_key_file" $s3.keys.secretKey }}
{{- with $s3.keys.sessionToken }}
{{- $_ := set $keys "session_token_file" . }}
{{- end }}
{{- $_ := set $volumes "s3-auth" (dict "secret" $s3.existingSecret "keys" (dict "s3" $keys)) }}
{{- end }}
{{- /* `helm upgrade --reuse-values` from an older chart has no api section. */}}
{{- $api := .Values.api | default dict }}
{{- if $api.existingSecret }}
{{- $keys := dict "token_file" ($api.key | default "token") }}
{{- $_ := set $volumes "api-token" (dict "secret" $api.existingSecret "keys" (dict "api" $keys)) }}
{{- end }}
{{- with include "rhio.api.generatedSecret" . }}
{{- $_ := set $volumes "api-token" (dict "secret" . "keys" (dict "api" (dict "token_file" "token"))) }}
{{- end }}
{{- if and .Values.config.s3_gateway (.Values.s3Gateway).existingSecret }}
{{- $gateway := include "rhio.s3Gateway.values" . | fromYaml }}
{{- $keys := dict "access_key_file" $gateway.keys.accessKey "secret_key_file" $gateway.keys.secretKey }}
{{- $_ := set $volumes "s3-gateway" (dict "secret" $gateway.existingSecret "keys" (dict "s3_gateway" $keys)) }}
{{- end }}
{{- $sections := dict }}
{{- range $name, $_ := include "rhio.secretsInConfig" . | fromYaml }}
{{- $path := $name | trimPrefix "RHIO_" | lower | splitList "__" }}
{{- $keys := get $sections (first $path) | default dict }}
{{- $_ := set $sections (first $path) (set $keys (printf "%s_file" (last $path)) $name) }}
{{- end }}
{{- if $sections }}
{{- $_ := set $volumes "config-secrets" (dict "secret" (include "rhio.credentialsSecret" .) "keys" $sections) }}
{{- end }}
{{- toYaml $volumes }}
{{- end }}

{{/* config.yaml as rhio gets it: config without secrets, with the paths that the chart mounts. */}}
{{- define "rhio.config" -}}
{{- $config := deepCopy .Values.config }}
{{- $_ := set $config "private_key_path" "/etc/rhio-key/private-key" }}
{{- $_ := set $config "blobs_dir" "/var/lib/rhio/blobs" }}
{{- $limit := toString .Values.blobs.sizeLimit }}
{{- if and (not .Values.blobs.existingClaim) (not (hasKey $config "blobs_max_size")) (regexMatch "^[0-9.]+[MGT]i?$" $limit) }}
{{- $_ := set $config "blobs_max_size" (printf "%.3f%s" (mulf (regexFind "^[0-9.]+" $limit) 0.75) (regexFind "[MGT]i?$" $limit)) }}
{{- end }}
{{- $config = omit $config "ha" }}
{{- if include "rhio.hasStandby" . }}
{{- /*
An upgrade that raises the replica count scales the old ReplicaSet up first. A rhio without leases rejects this key, so it
cannot start a second active process. The one that is running keeps its configuration.
*/}}
{{- $_ := set $config "ha" (dict "enabled" true) }}
{{- end }}
{{- $network := get $config "network" | default dict }}
{{- if kindIs "invalid" $network.addresses }}
{{- $_ := set $config "network" (set $network "addresses" (list (include "rhio.address" .))) }}
{{- end }}
{{- $files := dict "nats" dict "s3" dict "api" dict "s3_gateway" dict "network" dict }}
{{- range $volume, $source := include "rhio.secretFiles" . | fromYaml }}
{{- range $section, $keys := $source.keys }}
{{- range $name, $key := $keys }}
{{- $_ := set (get $files $section) $name (printf "/etc/rhio-%s/%s" $volume $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- with $files.network }}
{{- $_ := set $config "network" (set (omit $config.network "proxy") "proxy_file" .proxy_file) }}
{{- end }}
{{- $api := merge $files.api (omit (get $config "api" | default dict) "token" "tls") }}
{{- if (.Values.api | default dict).requireToken }}
{{- /* See "rhio.api.env". */}}
{{- $api = omit $api "token_file" "require_token" }}
{{- else if include "rhio.api.generatedSecret" . }}
{{- $api = omit $api "token_file" }}
{{- end }}
{{- $config = omit $config "api" }}
{{- if $api }}
{{- $_ := set $config "api" $api }}
{{- end }}
{{- $nats := get $config "nats" | default dict }}
{{- $credentials := merge $files.nats (omit (get $nats "credentials" | default dict) "username" "password" "token" "nkey") }}
{{- $nats = omit $nats "credentials" }}
{{- if $credentials }}
{{- $_ := set $nats "credentials" $credentials }}
{{- end }}
{{- if .Values.nats.tls.existingSecret }}
{{- $tls := pick (get $nats "tls" | default dict) "handshake_first" }}
{{- range $name, $key := .Values.nats.tls.keys }}
{{- if $key }}
{{- $_ := set $tls $name (printf "/etc/rhio-nats-tls/%s" $key) }}
{{- end }}
{{- end }}
{{- $_ := set $nats "tls" $tls }}
{{- end }}
{{- if $nats }}
{{- $_ := set $config "nats" $nats }}
{{- else }}
{{- $config = omit $config "nats" }}
{{- end }}
{{- $s3 := get $config "s3" | default dict }}
{{- $credentials = merge $files.s3 (pick (get $s3 "credentials" | default dict) "access_key_file" "secret_key_file" "session_token_file") }}
{{- $s3 = omit $s3 "credentials" }}
{{- if $credentials }}
{{- $_ := set $s3 "credentials" $credentials }}
{{- end }}
{{- if .Values.s3.tls.existingSecret }}
{{- $_ := set $s3 "ca" (printf "/etc/rhio-s3-tls/%s" .Values.s3.tls.keys.ca) }}
{{- end }}
{{- if $s3 }}
{{- $_ := set $config "s3" $s3 }}
{{- else }}
{{- $config = omit $config "s3" }}
{{- end }}
{{- with $config.s3_gateway }}
{{- $gateway := omit . "credentials" }}
{{- with merge $files.s3_gateway (pick (.credentials | default dict) "access_key_file" "secret_key_file") }}
{{- $_ := set $gateway "credentials" . }}
{{- end }}
{{- $_ := set $config "s3_gateway" $gateway }}
{{- else }}
{{- $config = omit $config "s3_gateway" }}
{{- end }}
{{- toYaml $config }}
{{- end }}

{{/* Covers the keys that a reload cannot apply: see Config::needs_restart. */}}
{{- define "rhio.restartChecksum" -}}
{{- $config := include "rhio.config" . | fromYaml }}
{{- $secrets := include "rhio.secretsInConfig" . }}
{{- if not .Values.restart.onEveryChange }}
{{- $secrets = "{}" }}
{{- $network := pick $config.network "relays" "relay_ca" "compression" "metered" "proxy_file" }}
{{- /* The checksum is visible in the pod template, so it does not cover the proxy's password. */}}
{{- with include "rhio.proxyAddress" . }}
{{- $_ := set $network "proxy" . }}
{{- end }}
{{- $config = pick $config "bind_port" "bind_address" "http_bind_port" "http_bind_address" "network_id" "blobs_max_size" "index_max_size" "log_format" }}
{{- $_ := set $config "network" $network }}
{{- end }}
{{- printf "%s\n%s" (toYaml $config) $secrets | sha256sum }}
{{- end }}

{{/* Values that contradict each other, or that would put a secret where it can be read. */}}
{{- define "rhio.check" -}}
{{- $config := .Values.config }}
{{- include "rhio.checkEmptyValues" . }}
{{- if hasKey $config "private_key_path" }}
{{- fail "config.private_key_path is managed by the chart. Store the key in a Secret and set privateKey.existingSecret." }}
{{- end }}
{{- if hasKey (get $config "tracing" | default dict) "headers" }}
{{- fail "config.tracing.headers would expose credentials in the ConfigMap. Set RHIO_TRACING__HEADERS from a Secret with extraEnv, or mount a file for config.tracing.headers_file." }}
{{- end }}
{{- if hasKey $config "blobs_dir" }}
{{- fail "config.blobs_dir is managed by the chart. Configure its volume with blobs.existingClaim or blobs.sizeLimit." }}
{{- end }}
{{- if regexMatch "^(127[.]|::1$)" (get $config "http_bind_address" | default "") }}
{{- fail "config.http_bind_address is a loopback address, so the probes would fail. Remove it, and restrict access with networkPolicy.httpFrom." }}
{{- end }}
{{- $nats := get $config "nats" | default dict }}
{{- range $key, $values := dict "endpoint" "auth" "leaf_endpoint" "leaf" }}
{{- if contains "@" (get $nats $key | default "" | toString) }}
{{- fail (printf "config.nats.%s contains credentials, which the ConfigMap would expose. Store them in a Secret and set nats.%s.existingSecret." $key $values) }}
{{- end }}
{{- end }}
{{- if and (.Values.nats.leaf).existingSecret (not (get $nats "leaf_endpoint")) }}
{{- fail "nats.leaf.existingSecret needs config.nats.leaf_endpoint: set it to the same addresses, without the login." }}
{{- end }}
{{- $s3 := get $config "s3" | default dict }}
{{- if contains "@" (get $s3 "endpoint" | default "" | toString) }}
{{- fail "config.s3.endpoint contains credentials. Store them in a Secret and set s3.auth.existingSecret." }}
{{- end }}
{{- if and .Values.nats.auth.existingSecret (get $nats "credentials") }}
{{- fail "nats.auth.existingSecret and config.nats.credentials are both set: use one of them." }}
{{- end }}
{{- $api := get $config "api" | default dict }}
{{- include "rhio.api.check" . }}
{{- include "rhio.s3Gateway.check" . }}
{{- range $path, $section := dict "api" $api "network" $config.network "nats.credentials" (get $nats "credentials") "s3.credentials" (get $s3 "credentials") "s3_gateway.credentials" ($config.s3_gateway).credentials }}
{{- range $key, $value := $section | default dict }}
{{- if and $value (get $section (printf "%s_file" $key)) }}
{{- fail (printf "config.%s has both %s and %s_file: use one of them." $path $key $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.nats.tls.existingSecret (get $nats "tls") }}
{{- fail "nats.tls.existingSecret and config.nats.tls are both set: use one of them." }}
{{- end }}
{{- $tls := .Values.nats.tls.keys }}
{{- if and .Values.nats.tls.existingSecret (ne (empty $tls.cert) (empty $tls.key)) }}
{{- fail "nats.tls.keys has only one of cert and key: a client certificate needs both." }}
{{- end }}
{{- if and .Values.s3.auth.existingSecret (get $s3 "credentials") }}
{{- fail "s3.auth.existingSecret and config.s3.credentials are both set: use one of them." }}
{{- end }}
{{- if and .Values.s3.tls.existingSecret (get $s3 "ca") }}
{{- fail "s3.tls.existingSecret and config.s3.ca are both set: use one of them." }}
{{- end }}
{{- if and (or $s3 .Values.s3.auth.existingSecret .Values.s3.tls.existingSecret) (not (get $s3 "endpoint")) }}
{{- fail "config.s3.endpoint is required: the default, localhost, would point at rhio's own pod." }}
{{- end }}
{{- $publish := get $config "publish" | default dict }}
{{- $subscribe := get $config "subscribe" | default dict }}
{{- $stores := false }}
{{- range (get $subscribe "s3_buckets" | default list) }}
{{- if get . "local_bucket" }}{{ $stores = true }}{{ end }}
{{- end }}
{{- if and (or (get $publish "s3_buckets") $stores) (not $s3) }}
{{- fail "config publishes or subscribes to buckets, but config.s3 is missing: set config.s3.endpoint." }}
{{- end }}
{{- if eq (toString ($config.ha | default dict).enabled) "false" }}
{{- fail "config.ha.enabled cannot be false: pods overlap during updates and after the loss of a machine, and need the lease." }}
{{- end }}
{{- with include "rhio.exclusiveVolumes" . }}
{{- if or (include "rhio.hasStandby" $) (eq (toString ($.Values.strategy | default dict).type) "RollingUpdate") }}
{{- fail (printf "Several replicas and rolling updates need volumes that several machines can mount. Remove %s, or set claimAccessMode: ReadWriteMany if all of them allow it." .) }}
{{- end }}
{{- end }}
{{- $budget := .Values.podDisruptionBudget }}
{{- if and (include "rhio.hasBudget" .) (kindIs "invalid" $budget.minAvailable) (kindIs "invalid" $budget.maxUnavailable) }}
{{- fail "podDisruptionBudget.enabled needs maxUnavailable or minAvailable." }}
{{- end }}
{{- if and .Values.serviceMonitor.enabled (not (include "rhio.http" .)) }}
{{- fail "serviceMonitor.enabled requires the HTTP server. Set config.http_bind_port to a port other than 0." }}
{{- end }}
{{- if and (ne .Values.service.type "LoadBalancer") (or .Values.service.loadBalancerIP .Values.service.loadBalancerClass .Values.service.loadBalancerSourceRanges) }}
{{- fail "service.loadBalancerIP, loadBalancerClass and loadBalancerSourceRanges need service.type: LoadBalancer." }}
{{- end }}
{{- if and (eq .Values.service.type "ClusterIP") (or .Values.service.nodePort .Values.service.externalTrafficPolicy) }}
{{- fail "service.nodePort and service.externalTrafficPolicy need service.type: NodePort or LoadBalancer." }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if has .name (list "RHIO_BIND_PORT" "RHIO_HTTP_BIND_PORT" "RHIO_S3_GATEWAY__BIND_PORT" "RHIO_PRIVATE_KEY_PATH" "RHIO_BLOBS_DIR" "RHIO_INDEX_MAX_SIZE" "RHIO_HA" "RHIO_HA__ENABLED" "RHIO_API__TLS" "RHIO_API__TLS__CERT" "RHIO_API__TLS__KEY") }}
{{- fail (printf "extraEnv sets %s, but the Service, probes and volumes would ignore it. Use the corresponding chart value instead." .name) }}
{{- end }}
{{- end }}
{{- end }}
