{{- include "rhio.translateValues" . }}
{{- /* Runs `rhio check --offline` with the new image on a copy of the new configuration, before anything live changes. */}}
{{- if ne (toString (.Values.hooks | default dict).checkConfig) "false" }}
{{- $name := printf "%s-check" (include "rhio.fullname" .) }}
{{- $hook := dict "root" . "component" "check" "weight" -4 }}

{{- /* rhio reads secret files when it loads its configuration. Leave out those that this pod may not be able to see. */}}
{{- $values := deepCopy .Values }}
{{- if not .Release.IsUpgrade }}
{{- /* A parent chart may be about to create these Secrets. Argo CD renders every sync as an installation. */}}
{{- range list $values.nats.auth $values.s3.auth ($values.api | default dict) }}
{{- $_ := set . "existingSecret" "" }}
{{- end }}
{{- end }}
{{- /* The user's own files may come from a claim, an init container or an injector. */}}
{{- range $section := list "nats" "s3" }}
{{- $settings := get $values.config $section | default dict }}
{{- if regexMatch "_file( |$)" (get $settings "credentials" | default dict | keys | join " ") }}
{{- $_ := unset $settings "credentials" }}
{{- end }}
{{- end }}
{{- $_ := unset ($values.config.api | default dict) "token_file" }}
{{- $_ := unset ($values.config.tracing | default dict) "headers_file" }}
{{- $_ := unset ($values.config.network | default dict) "proxy_file" }}
{{- /* A token that was left out cannot be required. */}}
{{- $_ := unset ($values.config.api | default dict) "require_token" }}
{{- $_ := unset ($values.api | default dict) "requireToken" }}
{{- /* The gateway's keys are required, so those that are left out get placeholders. */}}
{{- with $values.config.s3_gateway }}
{{- $hasOwnFiles := pick (.credentials | default dict) "access_key_file" "secret_key_file" }}
{{- if or $hasOwnFiles (and ($values.s3Gateway).existingSecret (not $.Release.IsUpgrade)) }}
{{- $_ := unset $values "s3Gateway" }}
{{- $_ := set . "credentials" (dict "access_key" "placeholder" "secret_key" "placeholder-for-the-offline-check") }}
{{- end }}
{{- end }}
{{- $copy := dict "Values" $values "Release" .Release "Chart" .Chart "Files" .Files }}
{{- $config := include "rhio.config" $copy }}

{{- /* Every reference is optional, so that a missing one yields rhio's error rather than a pod that never starts. */}}
{{- $volumes := list (dict "name" "config" "configMap" (dict "name" $name)) }}
{{- $mounts := list (dict "name" "config" "mountPath" "/etc/rhio" "readOnly" true) }}
{{- range $volume, $source := include "rhio.secretFiles" $copy | fromYaml }}
{{- $secret := ternary $name $source.secret (eq $volume "config-secrets") }}
{{- $volumes = append $volumes (dict "name" $volume "secret" (dict "secretName" $secret "optional" true)) }}
{{- $mounts = append $mounts (dict "name" $volume "mountPath" (printf "/etc/rhio-%s" $volume) "readOnly" true) }}
{{- end }}
{{- /* A variable in extraEnv can name a secret file in one of these. */}}
{{- range $volume := $values.extraVolumes }}
{{- with $volume.secret | default $volume.configMap }}
{{- $_ := set . "optional" true }}
{{- $volumes = append $volumes $volume }}
{{- range $values.extraVolumeMounts }}
{{- if eq .name $volume.name }}
{{- $mounts = append $mounts . }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $env := list (dict "name" "RHIO_HA__ENABLED" "value" "true") }}
{{- range $values.extraEnv }}
{{- $from := .valueFrom | default dict }}
{{- $_ := set ($from.secretKeyRef | default $from.configMapKeyRef | default dict) "optional" true }}
{{- $_ := unset ($from.resourceFieldRef | default dict) "containerName" }}
{{- $env = append $env . }}
{{- end }}
{{- range $values.extraEnvFrom }}
{{- $_ := set (.secretRef | default .configMapRef | default dict) "optional" true }}
{{- end }}

{{- $args := concat (list "-c" "/etc/rhio/config.yaml") ($values.extraArgs | default list) (list "check" "--offline") }}
{{- $container := dict "args" $args "workingDir" "/etc/rhio" "volumeMounts" $mounts "env" $env }}
{{- with $values.extraEnvFrom }}
{{- $_ := set $container "envFrom" . }}
{{- end }}
{{- /* The release's own ServiceAccount does not exist before the first installation. */}}
{{- $account := ternary "default" (include "rhio.serviceAccountName" .) (not (empty $values.serviceAccount.create)) }}
{{- $pod := dict "serviceAccountName" $account "automountServiceAccountToken" false "volumes" $volumes }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name | quote }}
  {{- include "rhio.hookMetadata" $hook | nindent 2 }}
data:
  config.yaml: |
    {{- $config | nindent 4 }}
{{- with include "rhio.secretsInConfig" $copy | fromYaml }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name | quote }}
  {{- include "rhio.hookMetadata" $hook | nindent 2 }}
type: Opaque
data:
  {{- range $key, $text := . }}
  {{ $key }}: {{ b64enc $text | quote }}
  {{- end }}
{{- end }}
---
{{- include "rhio.hookJob" (dict "root" . "component" "check" "name" "check" "weight" -3 "retries" 0 "pod" $pod "container" $container "annotations" (dict "checksum/config" (sha256sum $config))) }}
{{- end }}
