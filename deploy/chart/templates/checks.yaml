{{- $values := .Values }}
{{- if gt (len .Release.Name) 40 }}
{{- fail "the name of the release may have 40 characters, since those of the pods are made from it" }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" .Release.Name) }}
{{- fail "the name of the release must begin with a letter and have no dot, since those of the Services are made from it" }}
{{- end }}
{{- range $part := list "nodes" "monitors" }}
{{- $own := get $values $part }}
{{- $amounts := dict "storage.size" $own.storage.size }}
{{- range $kind, $resources := omit ($own.resources | default dict) "claims" }}
{{- range $name, $amount := $resources }}{{ $_ := set $amounts (print "resources." $kind "." $name) ($amount | default 0) }}{{ end }}
{{- end }}
{{- range $key, $amount := $amounts }}
{{- if not (regexMatch "^[+]?[0-9.]+([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]+)?$" (toString $amount)) }}
{{- fail (printf "%s.%s is %s, which is no quantity of Kubernetes, such as 10Gi or 0.5" $part $key (toJson $amount)) }}
{{- else if and (hasSuffix ".memory" $key) (hasSuffix "m" (toString $amount)) }}
{{- fail (printf "%s.%s is %s, which means thousandths of a byte: write Mi for megabytes" $part $key $amount) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $part, $settings := dict "formation" $values.formation "postgresql" $values.postgresql "backup.options" $values.backup.options }}
{{- range $key, $value := $settings }}
{{- if has (kindOf $value) (list "invalid" "slice" "map") }}
{{- fail (printf "%s.%s needs one value: put a list or an empty text in quotes" $part $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- if lt (int $values.nodes.count) 1 }}
{{- fail "nodes.count must be at least 1; `pgtandem site shutdown` or `kubectl scale` stops a cluster" }}
{{- end }}
{{- if and (eq (int $values.nodes.count) 1) (not $values.nodes.allowSingle) }}
{{- fail "one node has no copy and no failover: confirm nodes.count=1 with nodes.allowSingle=true" }}
{{- end }}
{{- if not (has (int $values.monitors.count) (list 1 3 5)) }}
{{- fail "monitors.count must be 1, 3 or 5" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print .Release.Name "-monitor") }}
{{- if not (has (int .spec.replicas) (list 0 (int $values.monitors.count))) }}
{{- fail (printf "monitors.count is %d, and cannot be changed by an upgrade" (int .spec.replicas)) }}
{{- end }}
{{- end }}
{{- if not (has $values.zones.source (list "none" "node" "pod")) }}
{{- fail "zones.source must be none, node or pod" }}
{{- end }}
{{- $s3 := $values.backup.s3 }}
{{- if and (not $s3.bucket) (or $s3.endpoint $s3.accessKey $s3.keysSecret) }}
{{- fail "backup.s3.bucket is missing, so there would be no backups" }}
{{- end }}
{{- if and (not $s3.keysSecret) (ne (empty $s3.accessKey) (empty $s3.secretKey)) }}
{{- fail "give both backup.s3.accessKey and backup.s3.secretKey, or backup.s3.keysSecret" }}
{{- end }}
{{- $type := include "pgtandem.store" . }}
{{- $store := get .Values.backup $type | default dict }}
{{- with $values.backup.gcs }}{{ if and (not .bucket) (or .path .keySecret) }}
{{- fail "backup.gcs.bucket is missing, so there would be no backups" }}
{{- end }}{{ end }}
{{- with $values.backup.azure }}{{ if and (not .container) (or .account .path .keySecret) }}
{{- fail "backup.azure.container is missing, so there would be no backups" }}
{{- end }}{{ end }}
{{- $keyType := printf "repo1-%s-key-type" $type }}
{{- if and (has $type (list "gcs" "azure")) (not $store.keySecret) (not (hasKey ($values.backup.options | default dict) $keyType)) }}
{{- fail (printf "give backup.%s.keySecret, or %s in backup.options" $type $keyType) }}
{{- end }}
{{- if and $values.site.name (not $type) }}
{{- fail "sites share an archive: set backup.s3, backup.gcs or backup.azure" }}
{{- end }}
{{- if and $values.site.key (not (and $values.site.name $store.path (or $values.app.password $values.app.passwordSecret))) }}
{{- fail "a standby site needs site.name, and from the other site the path of the backups, such as backup.s3.path, and app.password or app.passwordSecret" }}
{{- end }}
{{- if and $values.restore.toTime (not $values.restore.stanza) }}
{{- fail "restore.toTime needs restore.stanza; `pgtandem restore` sets a running cluster back" }}
{{- end }}
{{- if and $values.restore.stanza (or (not $type) (eq $values.restore.stanza $values.backup.stanza)) }}
{{- fail "restore.stanza needs backup.s3, backup.gcs or backup.azure, and another backup.stanza for the new cluster" }}
{{- end }}
