{{/*
TLS and the token on the HTTP port.

These settings reach rhio as variables. During a rollout the ConfigMap is shared with older pods, which lack the volumes
and whose probes use the old scheme.
*/}}

{{/* api.tls with its defaults, which `helm upgrade --reuse-values` from an older chart omits. */}}
{{- define "rhio.api.tlsValues" -}}
{{- $tls := (.Values.api | default dict).tls | default dict }}
{{- toYaml (dict "secret" $tls.existingSecret "ca" (dig "caKey" "ca.crt" $tls)) }}
{{- end }}

{{/* The paths "cert" and "key", or nothing without TLS. */}}
{{- define "rhio.api.tls" -}}
{{- if (include "rhio.api.tlsValues" . | fromYaml).secret }}
{{- toYaml (dict "cert" "/etc/rhio-api-tls/tls.crt" "key" "/etc/rhio-api-tls/tls.key") }}
{{- else }}
{{- with (.Values.config.api | default dict).tls }}{{ toYaml . }}{{ end }}
{{- end }}
{{- end }}

{{/*
The name of the Secret that a hook fills with a token, or nothing if the values may have one. rhio refuses two variables with a
token, and extraEnvFrom can hold any.
*/}}
{{- define "rhio.api.generatedSecret" -}}
{{- $config := .Values.config.api | default dict }}
{{- $isGiven := or (.Values.api | default dict).existingSecret $config.token $config.token_file .Values.extraEnvFrom }}
{{- range .Values.extraEnv }}
{{- $isGiven = or $isGiven (has .name (list "RHIO_API" "RHIO_API__TOKEN" "RHIO_API__TOKEN_FILE")) }}
{{- end }}
{{- if not $isGiven }}{{ include "rhio.fullname" . }}-api-token{{ end }}
{{- end }}

{{/* The token's "secret", "key" and "path", or nothing unless the chart mounts it. */}}
{{- define "rhio.api.token" -}}
{{- range $volume, $source := include "rhio.secretFiles" . | fromYaml }}
{{- with ($source.keys.api | default dict).token_file }}
{{- dict "secret" $source.secret "key" . "path" (printf "/etc/rhio-%s/%s" $volume .) | toYaml | nindent 0 }}
{{- end }}
{{- end }}
{{- end }}

{{/* "true" if reads need the token. */}}
{{- define "rhio.api.requiresToken" -}}
{{- if or (include "rhio.api.isStrict" .) (ne (toString (.Values.config.api | default dict).require_token) "false") }}true{{ end }}
{{- end }}

{{/* "true" if the values require the token in so many words. */}}
{{- define "rhio.api.isStrict" -}}
{{- if or (.Values.api | default dict).requireToken (.Values.config.api | default dict).require_token }}true{{ end }}
{{- end }}

{{/* The name that the certificate must have. */}}
{{- define "rhio.api.host" -}}
{{- printf "%s.%s.svc" (include "rhio.httpService" .) .Release.Namespace }}
{{- end }}

{{/* The daemon's variables, as a map. */}}
{{- define "rhio.api.env" -}}
{{- $env := dict }}
{{- range $key, $path := include "rhio.api.tls" . | fromYaml }}
{{- $_ := set $env (printf "RHIO_API__TLS__%s" (upper $key)) $path }}
{{- end }}
{{- if (.Values.api | default dict).requireToken }}
{{- $_ := set $env "RHIO_API__REQUIRE_TOKEN" "true" }}
{{- end }}
{{- if or (.Values.api | default dict).requireToken (include "rhio.api.generatedSecret" .) }}
{{- $_ := set $env "RHIO_API__TOKEN_FILE" (include "rhio.api.token" . | fromYaml).path }}
{{- end }}
{{- toYaml $env }}
{{- end }}

{{/* Takes (list $ PROBE). With TLS, a probe of rhio's port uses HTTPS. */}}
{{- define "rhio.api.probe" -}}
{{- $root := first . }}
{{- $probe := deepCopy (last .) }}
{{- $port := toString ($probe.httpGet | default dict).port }}
{{- if and (include "rhio.api.tls" $root) (has $port (list "http" (include "rhio.httpBindPort" $root))) }}
{{- $_ := set $probe.httpGet "scheme" "HTTPS" }}
{{- end }}
{{- toYaml $probe }}
{{- end }}

{{/* "true" if the pod of `helm test` can read the status. With "rhio.api.isStrict", it sends the token only over TLS. */}}
{{- define "rhio.api.isTestable" -}}
{{- if or (not (include "rhio.api.requiresToken" .)) (include "rhio.api.token" .) }}
{{- if (include "rhio.api.tlsValues" . | fromYaml).secret }}true
{{- else if not (or (include "rhio.api.isStrict" .) (include "rhio.api.tls" .)) }}true{{ end }}
{{- end }}
{{- end }}

{{- define "rhio.api.check" -}}
{{- $api := .Values.api | default dict }}
{{- $config := .Values.config.api | default dict }}
{{- $token := include "rhio.api.token" . }}
{{- if and $api.existingSecret (pick $config "token" "token_file") }}
{{- fail "api.existingSecret and config.api both set a token: use one of them." }}
{{- end }}
{{- if and ($api.tls | default dict).existingSecret $config.tls }}
{{- fail "api.tls.existingSecret and config.api.tls are both set: use one of them." }}
{{- end }}
{{- if and $config.tls (not (and ($config.tls).cert ($config.tls).key)) }}
{{- fail "config.api.tls needs both cert and key." }}
{{- end }}
{{- if and $api.requireToken (not $token) }}
{{- fail "api.requireToken needs a token: set api.existingSecret." }}
{{- end }}
{{- if and $config.require_token (not (or $token $config.token_file .Values.extraEnv .Values.extraEnvFrom)) }}
{{- fail "config.api.require_token needs a token: set api.existingSecret." }}
{{- end }}
{{- end }}
