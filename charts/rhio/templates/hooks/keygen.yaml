{{- include "rhio.translateValues" . }}
{{- /*
Creates the private key and the API token in the cluster, unless they exist. Both are 32 random bytes. Their Secrets belong to no
manifest, so nothing replaces them.
*/}}
{{- $jobs := dict }}
{{- if not (or .Values.privateKey.existingSecret .Values.secretKey) }}
{{- $_ := set $jobs "key" (dict "secret" (include "rhio.privateKeySecret" .) "key" .Values.privateKey.key) }}
{{- end }}
{{- with include "rhio.api.generatedSecret" . }}
{{- $_ := set $jobs "token" (dict "secret" . "key" "token") }}
{{- end }}
{{- if $jobs }}
{{- $name := printf "%s-keygen" (include "rhio.fullname" .) }}
{{- $hook := dict "root" . "component" "keygen" "weight" -2 }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name | quote }}
  {{- include "rhio.hookMetadata" $hook | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name | quote }}
  {{- include "rhio.hookMetadata" $hook | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: ["secrets"]
    resourceNames:
      {{- range $job := $jobs }}
      - {{ quote $job.secret }}
      {{- end }}
    verbs: ["create", "patch"]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name | quote }}
  {{- /* After the Role: only a cluster administrator may bind a Role that does not exist. */}}
  {{- include "rhio.hookMetadata" (dict "root" . "component" "keygen" "weight" -1) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ $name | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name | quote }}
  {{- include "rhio.hookMetadata" $hook | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "rhio.hookSelectorLabels" $hook | nindent 6 }}
  policyTypes: ["Ingress", "Egress"]
  egress:
    # The API server, whose address and port differ between clusters. Some give its address as a DNS name.
    - ports:
        - protocol: TCP
        - port: 53
          protocol: UDP
{{- end }}
{{- range $jobName, $job := $jobs }}
---
{{- $pod := dict "serviceAccountName" $name "automountServiceAccountToken" true }}
{{- $container := dict "args" (list "keygen" "--kubernetes-secret" $job.secret (printf "--kubernetes-secret-key=%s" $job.key)) }}
{{- include "rhio.hookJob" (dict "root" $ "component" "keygen" "name" $jobName "weight" 0 "retries" 1 "pod" $pod "container" $container) }}
{{- end }}
{{- end }}
