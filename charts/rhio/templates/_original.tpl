{{/* Values and releases of the original rhio's chart. */}}

{{/*
Every template includes this first. It translates the original's values in place, once, and adds .Values.original:
  layout    keep the original's names, selector and Service ports
  replacing the Deployment in the cluster still runs the original
  httpPort  the HTTP port of the peer Service, with that layout
  key       the private key is in the original's Secret
  keyData   the data of that Secret, if it is part of the release
*/}}
{{- define "rhio.translateValues" -}}
{{- if not (hasKey .Values "original") }}
{{- $values := .Values }}
{{- $_ := set $values "original" dict }}
{{- $found := pick $values "configuration" "debug" "secretKey" "services" }}
{{- if $found }}
{{- $defaults := .Files.Get "files/defaults.yaml" | fromYaml }}
{{- include "rhio.original.addDefaults" (dict "values" $values "defaults" $defaults) }}

{{- $old := omit ($values.configuration | default dict) "private_key_path" }}
{{- if kindIs "invalid" $old.http_bind_port }}
{{- $_ := set $old "http_bind_port" 8080 }}
{{- end }}
{{- with $values.debug }}
{{- $_ := set $old "log_level" . }}
{{- end }}
{{- $oldDefaults := dict "bind_port" 9102 "http_bind_port" 8080 "network_id" "rhio-default-network-1" "log_level" "=INFO" }}
{{- $_ := set $values "config" ($values.config | default dict) }}
{{- include "rhio.original.merge" (list "configuration" $old $oldDefaults "config" $values.config $defaults.config) }}

{{- $services := $values.services | default dict }}
{{- include "rhio.original.merge" (list "services" (pick $services "type") $defaults.service "service" $values.service $defaults.service) }}
{{- include "rhio.original.merge" (list "services.network" ($services.network | default dict) $defaults.service "service" $values.service $defaults.service) }}

{{- /* /health is no probe here: it is always 200, and a standby asks the leader for it. The port's name was health. */}}
{{- range $probe, $path := dict "livenessProbe" "/livez" "readinessProbe" "/readyz" }}
{{- $request := (get $values $probe | default dict).httpGet | default dict }}
{{- if eq (toString $request.path) "/health" }}
{{- $_ := set (set $request "path" $path) "port" "http" }}
{{- else if eq (toString $request.port) "health" }}
{{- $_ := set $request "port" "http" }}
{{- end }}
{{- end }}
{{- end }}
{{- $_ := set $values.original "httpPort" ((($values.services).health).port | default 8080) }}
{{- include "rhio.original.inspectRelease" (dict "root" . "expected" (or $found $values.fromOriginal)) }}
{{- end }}
{{- end }}

{{/*
`helm upgrade --reuse-values` replaces this chart's defaults with the original's. Otherwise Helm has applied ours, and a missing
value is one that the user removed.
*/}}
{{- define "rhio.original.addDefaults" -}}
{{- $values := .values }}
{{- if not (and $values.tmp $values.blobs $values.relay $values.test $values.httpService $values.grafanaDashboard) }}
{{- range $key, $value := mergeOverwrite (omit (deepCopy .defaults) "livenessProbe" "readinessProbe") $values }}
{{- $_ := set $values $key $value }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Merges an old map into a new one. Takes the name, the map and the defaults of each. Helm does not say which values the user set,
so a value that is empty or equals its default yields to the other.
*/}}
{{- define "rhio.original.merge" -}}
{{- $oldName := index . 0 }}{{ $old := index . 1 }}{{ $oldDefaults := index . 2 }}
{{- $newName := index . 3 }}{{ $new := index . 4 }}{{ $newDefaults := index . 5 }}
{{- range $key, $value := $old }}
{{- $ours := get $new $key }}
{{- $names := list (printf "%s.%s" $oldName $key) (printf "%s.%s" $newName $key) }}
{{- if kindIs "map" $value }}
{{- $ours = $ours | default dict }}
{{- include "rhio.original.merge" (list (first $names) $value dict (last $names) $ours (get $newDefaults $key | default dict)) }}
{{- if $ours }}
{{- $_ := set $new $key $ours }}
{{- end }}
{{- else if not $value }}
{{- else if has (toJson $ours) (list `""` "null" "[]" (toJson (get $newDefaults $key))) }}
{{- $_ := set $new $key $value }}
{{- else if not (has (toJson $value) (list (toJson $ours) (toJson (get $oldDefaults $key)))) }}
{{- fail (printf "%s and %s are both set and differ: remove one of them." (first $names) (last $names)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* What the cluster holds decides. Without a cluster, as under Argo CD, "expected" does. */}}
{{- define "rhio.original.inspectRelease" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $namespace := $root.Release.Namespace }}
{{- $deployment := lookup "apps/v1" "Deployment" $namespace (include "rhio.untruncatedName" $root | trunc 63 | trimSuffix "-") }}
{{- $deployment = $deployment | default (lookup "apps/v1" "Deployment" $namespace (include "rhio.fullname" $root)) }}
{{- $secretName := printf "%s-key" $root.Release.Name }}
{{- $secret := lookup "v1" "Secret" $namespace $secretName }}
{{- $storedKey := dig "data" "secretKey" "" $secret | b64dec | trim | lower }}
{{- $isOwned := and $storedKey (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) $root.Release.Name) }}
{{- $otherName := include "rhio.privateKeySecret" $root }}
{{- $otherKey := lookup "v1" "Secret" $namespace $otherName | dig "data" $values.privateKey.key "" | b64dec | trim | lower }}
{{- $givenKey := $values.secretKey | default "" | trim | lower }}
{{- $existing := $values.privateKey.existingSecret }}

{{- $layout := or .expected (and $isOwned (not $otherKey) (not $existing)) }}
{{- $replacing := false }}
{{- with $deployment }}
{{- $layout = not (hasKey .spec.selector.matchLabels "app.kubernetes.io/component") }}
{{- $replacing = and $layout (not (hasKey .spec.template.metadata.labels "app.kubernetes.io/component")) }}
{{- end }}
{{- $usesKey := and (not $existing) (or $givenKey (and $layout (or $storedKey (not $otherKey))) (and $isOwned (not $otherKey))) }}

{{- if and $givenKey $existing }}
{{- fail "secretKey and privateKey.existingSecret are both set: use one of them." }}
{{- end }}
{{- if and $givenKey (ne $givenKey (or $storedKey $otherKey $givenKey)) }}
{{- fail (printf "secretKey differs from the key in Secret %s, and would change the node's identity. Remove the value to keep the identity, or delete the Secret to change it." (ternary $otherName $secretName (empty $storedKey))) }}
{{- end }}
{{- if and $replacing $existing $storedKey $otherKey (ne $storedKey $otherKey) }}
{{- fail (printf "privateKey.existingSecret holds another key than Secret %s, and would change the node's identity. Remove the value to keep the identity." $secretName) }}
{{- end }}
{{- if and $replacing $usesKey (not $givenKey) (not $storedKey) }}
{{- fail (printf "Secret %s holds no key, so the node would get a new identity. Set secretKey or privateKey.existingSecret." $secretName) }}
{{- end }}

{{- $data := dict }}
{{- if $givenKey }}
{{- $data = dict "secretKey" (b64enc $values.secretKey) }}
{{- else if and $isOwned (or $layout $usesKey (eq $existing $secretName)) }}
{{- $data = $secret.data }}
{{- end }}
{{- if $usesKey }}
{{- $_ := set $values.privateKey "key" "secretKey" }}
{{- end }}
{{- $_ := merge $values.original (dict "layout" (not (empty $layout)) "replacing" $replacing "key" (not (empty $usesKey)) "keyData" $data) }}
{{- end }}
