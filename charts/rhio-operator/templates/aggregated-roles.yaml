{{- $rbac := .Values.rbac | default dict }}
{{- if and (dig "create" true $rbac) (dig "aggregate" true $rbac) (not .Values.watchNamespace) }}
{{- /* Kubernetes aggregates view into edit, and edit into admin. */}}
{{- range $role, $verbs := dict "view" "get, list, watch" "edit" "create, update, patch, delete, deletecollection" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "rhio-operator.fullname" $ }}-{{ $role }}
  labels:
    {{- include "rhio-operator.labels" $ | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-{{ $role }}: "true"
rules:
  - apiGroups: [rhio.hiro.io]
    resources:
      {{- include "rhio-operator.resources" $ | nindent 6 }}
    verbs: [{{ $verbs }}]
{{- end }}
{{- end }}
