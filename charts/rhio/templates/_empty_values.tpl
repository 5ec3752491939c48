{{/*
Refuses a restriction that has no value, such as a list whose last line was deleted. Helm then removes the default too, and
what is missing restricts nothing.
*/}}
{{- define "rhio.checkEmptyValues" -}}
{{- /* `helm upgrade --reuse-values` from an older chart lacks a flag together with the sibling that is named here. */}}
{{- range list (list "networkPolicy" "enabled" "httpFrom") (list "api" "requireToken" "tls") }}
{{- $section := get $.Values (first .) | default dict }}
{{- if and (hasKey $section (last .)) (not (kindIs "bool" (get $section (index . 1)))) }}
{{- fail (printf "%s.%s has no value. Set it to true or false." (first .) (index . 1)) }}
{{- end }}
{{- end }}
{{- $lists := dict }}
{{- if .Values.networkPolicy.enabled }}
{{- $_ := set $lists "networkPolicy" (list "peersFrom" "peersTo" "peerPorts" "httpFrom" "dnsTo" "natsTo" "s3To") }}
{{- end }}
{{- if eq .Values.service.type "LoadBalancer" }}
{{- $_ := set $lists "service" (list "loadBalancerSourceRanges") }}
{{- end }}
{{- range $section, $names := $lists }}
{{- range $name := $names }}
{{- if not (kindIs "slice" (get (get $.Values $section) $name)) }}
{{- fail (printf "%s.%s has no value. List what it allows, or write [] to allow everything." $section $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
