{{- include "rhio.translateValues" . }}
{{- /* `helm test`: succeeds when rhio is ready. */}}
{{- if and .Values.test.enabled (include "rhio.http" .) }}
{{- $name := include "rhio.fullname" . }}
{{- $spec := dict "serviceAccountName" (include "rhio.serviceAccountName" .) "automountServiceAccountToken" false }}
{{- $container := dict "args" (list "status" "--url" (printf "http://%s-http:%d" $name (int .Values.httpService.port))) }}
{{- $text := include "rhio.hookPod" (dict "root" . "component" "test" "pod" $spec "container" $container) }}
{{- $pod := fromYaml $text }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test-{{ sha256sum $text | trunc 6 }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- merge $pod.metadata.labels (include "rhio.commonLabels" . | fromYaml) | toYaml | nindent 4 }}
  annotations:
    {{- toYaml $pod.metadata.annotations | nindent 4 }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- toYaml $pod.spec | nindent 2 }}
{{- end }}
