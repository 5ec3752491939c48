{{- include "rhio.translateValues" . }}
{{- /* `helm test`: succeeds when rhio is ready. */}}
{{- if and .Values.test.enabled (include "rhio.http" .) (include "rhio.api.isTestable" .) }}
{{- $name := include "rhio.fullname" . }}
{{- $spec := dict "serviceAccountName" (include "rhio.serviceAccountName" .) "automountServiceAccountToken" false }}
{{- $tls := include "rhio.api.tlsValues" . | fromYaml }}
{{- $origin := printf "http://%s" (include "rhio.httpService" .) }}
{{- $files := dict }}
{{- if $tls.secret }}
{{- $origin = printf "https://%s" (include "rhio.api.host" .) }}
{{- with $tls.ca }}
{{- $_ := set $files "ca" (dict "variable" "SSL_CERT_FILE" "secret" $tls.secret "key" .) }}
{{- end }}
{{- end }}
{{- if include "rhio.api.requiresToken" . }}
{{- $_ := set $files "token" (set (include "rhio.api.token" . | fromYaml) "variable" "RHIO_API__TOKEN_FILE") }}
{{- end }}
{{- $container := dict "args" (list "status" "--url" (printf "%s:%d" $origin (int .Values.httpService.port))) }}
{{- range $volume, $file := $files }}
{{- $secret := dict "secretName" $file.secret "items" (list (dict "key" $file.key "path" $volume)) }}
{{- $mount := dict "name" $volume "mountPath" (printf "/etc/rhio-%s" $volume) "readOnly" true }}
{{- $variable := dict "name" $file.variable "value" (printf "%s/%s" $mount.mountPath $volume) }}
{{- $_ := set $spec "volumes" (append ($spec.volumes | default list) (dict "name" $volume "secret" $secret)) }}
{{- $_ := set $container "volumeMounts" (append ($container.volumeMounts | default list) $mount) }}
{{- $_ := set $container "env" (append ($container.env | default list) $variable) }}
{{- end }}
{{- $text := include "rhio.hookPod" (dict "root" . "component" "test" "pod" $spec "container" $container) }}
{{- $pod := fromYaml $text }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test-{{ sha256sum $text | trunc 6 }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge $pod.metadata.labels (include "rhio.commonLabels" . | fromYaml) | toYaml | nindent 4 }}
  annotations:
    {{- toYaml $pod.metadata.annotations | nindent 4 }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- toYaml $pod.spec | nindent 2 }}
{{- end }}
