{{/* The disk space of the buckets' indexes. Exceeding a volume's or the container's limit gets the pod evicted. */}}

{{/* A Kubernetes quantity or one of rhio's sizes, in whole MiB. Nothing is 0. */}}
{{- define "rhio.mebibytes" -}}
{{- $text := toString (. | default 0) | lower | nospace | replace "_" "" }}
{{- $number := regexFind "^[0-9.]+(e[+-]?[0-9]+)?" $text }}
{{- $unit := trimPrefix $number $text }}
{{- $bytes := float64 $number }}
{{- range until (get (dict "k" 1 "m" 2 "g" 3 "t" 4 "p" 5 "e" 6) (trunc 1 $unit) | default 0) }}
{{- $bytes = mulf $bytes (ternary 1000 1024 (eq (len $unit) 1)) }}
{{- end }}
{{- divf $bytes 1048576 | floor | int64 }}
{{- end }}

{{/*
index_max_size in MiB. The default holds ten million objects while a new epoch is written. Under an ephemeral-storage limit
it is what the hash trees, /tmp and the logs leave, and at least a tenth. The operator has the same rule.
*/}}
{{- define "rhio.index.size" -}}
{{- $config := include "rhio.config" . | fromYaml }}
{{- $limit := include "rhio.mebibytes" (get ((.Values.resources).limits | default dict) "ephemeral-storage") | int64 }}
{{- if $config.index_max_size }}
{{- include "rhio.mebibytes" $config.index_max_size }}
{{- else if and $limit (not (include "rhio.index.isOnClaim" .)) }}
{{- $trees := .Values.blobs.existingClaim | empty | ternary ($config.blobs_max_size | default "10Gi") 0 }}
{{- sub $limit (add (include "rhio.mebibytes" $trees) 256) | max (div $limit 10) 1 | min 10240 }}
{{- else }}
{{- 10240 }}
{{- end }}
{{- end }}

{{/* An index belongs to one process, so it cannot be on a claim that several pods mount. */}}
{{- define "rhio.index.isOnClaim" -}}
{{- if and .Values.blobs.existingClaim (ne (toString .Values.claimAccessMode) "ReadWriteMany") }}true{{ end }}
{{- end }}

{{/* The emptyDir's limit, with a margin because a file grows before rhio measures it. */}}
{{- define "rhio.index.sizeLimit" -}}
{{- printf "%dMi" (add (div (mul (include "rhio.index.size" .) 5) 4) 64) }}
{{- end }}
