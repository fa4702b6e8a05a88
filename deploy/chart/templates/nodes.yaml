{{- $s3 := .Values.backup.s3 }}
{{- $type := include "pgtandem.store" . }}
{{- $store := get .Values.backup $type | default dict }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
spec:
  {{- include "pgtandem.statefulSet" (dict "root" . "part" "nodes") | nindent 2 }}
      # The longest planned stop: the switchover and the checkpoint.
      terminationGracePeriodSeconds: 91
      automountServiceAccountToken: false
      volumes:
        {{- include "pgtandem.volumes" . | nindent 8 }}
        {{- if and $s3.bucket $s3.ca }}
        - {name: s3, secret: {secretName: {{ .Release.Name }}-s3, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
        {{- if and (eq $type "gcs") $store.keySecret }}
        - {name: gcs, secret: {secretName: {{ quote $store.keySecret }}, items: [{key: key.json, path: key.json}]}}
        {{- end }}
      containers:
        - name: keeper
          {{- include "pgtandem.container" . | nindent 10 }}
          command: [pgtandem-keeper]
          args: {{ include "pgtandem.arguments" . }}
          resources: {{ toJson .Values.nodes.resources }}
          ports: [{name: postgres, containerPort: 5432}, {name: rest, containerPort: 8008}]
          readinessProbe: {httpGet: {path: /readiness, port: rest}, periodSeconds: 2, timeoutSeconds: 5}
          livenessProbe: {httpGet: {path: /liveness, port: rest}, timeoutSeconds: 5, failureThreshold: 6}
          volumeMounts:
            {{- include "pgtandem.mounts" . | nindent 12 }}
            {{- if and $s3.bucket $s3.ca }}
            - {name: s3, mountPath: /etc/pgtandem-s3}
            {{- end }}
            {{- if and (eq $type "gcs") $store.keySecret }}
            - {name: gcs, mountPath: /etc/pgtandem-gcs}
            {{- end }}
          env:
            {{- include "pgtandem.env" . | nindent 12 }}
            # An address is right at once, while a name may lead to the former pod.
            - {name: PGTANDEM_HOST, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PGTANDEM_MONITOR, value: {{ include "pgtandem.monitorUrls" . | quote }}}
            - name: PGTANDEM_JOIN_TOKEN
              valueFrom: {secretKeyRef: {name: {{ include "pgtandem.secrets" . }}, key: join-token}}
            - {name: PGTANDEM_PGDATA, value: /var/lib/pgtandem/data}
            - {name: PGTANDEM_FORWARD_POSTGRES_LOG, value: "true"}
            {{- if dig "limits" "memory" "" (.Values.nodes.resources | default dict) }}
            - {name: PGTANDEM_SIZE_FOR_HOST, value: "true"}
            {{- end }}
            - {name: PGTANDEM_DBNAME, value: {{ .Values.app.database | quote }}}
            - {name: PGTANDEM_APP_USER, value: {{ .Values.app.user | quote }}}
            - {name: PGTANDEM_APP_FROM, value: all}
            - name: PGTANDEM_APP_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ .Release.Name }}-app, key: password}}
            {{- if $type }}
            - {name: PGTANDEM_PGBACKREST_STANZA, value: {{ .Values.backup.stanza | quote }}}
            {{- with .Values.restore.stanza }}
            - {name: PGTANDEM_RESTORE_STANZA, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.restore.toTime }}
            - {name: PGTANDEM_RESTORE_TO_TIME, value: {{ quote . }}}
            {{- end }}
            {{- $options := dict
              "repo1-type" $type
              "repo1-path" ($store.path | default (printf "/%s/%s" .Release.Namespace .Release.Name))
              "repo1-bundle" "y"
              "compress-type" "zst"
              "start-fast" "y"
              "log-level-file" "off" }}
            {{- if eq $type "s3" }}
            {{- $options = merge $options (dict
              "repo1-s3-bucket" $s3.bucket
              "repo1-s3-endpoint" (required "backup.s3.endpoint is missing" $s3.endpoint)
              "repo1-s3-region" (required "backup.s3.region is missing" $s3.region)
              "repo1-s3-uri-style" $s3.uriStyle
              "repo1-storage-port" $s3.port) }}
            {{- if $s3.ca }}{{ $_ := set $options "repo1-storage-ca-file" "/etc/pgtandem-s3/ca.crt" }}{{ end }}
            {{- else if eq $type "gcs" }}
            {{- $_ := set $options "repo1-gcs-bucket" $store.bucket }}
            {{- if $store.keySecret }}{{ $_ := set $options "repo1-gcs-key" "/etc/pgtandem-gcs/key.json" }}{{ end }}
            {{- else }}
            {{- $_ := set $options "repo1-azure-container" $store.container }}
            {{- $_ := set $options "repo1-azure-account" (required "backup.azure.account is missing" $store.account) }}
            {{- with $store.keySecret }}
            - {name: PGBACKREST_REPO1_AZURE_KEY, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: key}}}
            {{- end }}
            {{- end }}
            {{- range $option, $value := mergeOverwrite $options .Values.backup.options }}
            {{- if kindIs "bool" $value }}{{ $value = ternary "y" "n" $value }}{{ end }}
            - {name: PGBACKREST_{{ $option | upper | replace "-" "_" }}, value: {{ include "pgtandem.text" $value | quote }}}
            {{- end }}
            {{- if or $s3.accessKey $s3.keysSecret }}
            {{- $keys := $s3.keysSecret | default (print .Release.Name "-s3") }}
            - {name: PGBACKREST_REPO1_S3_KEY, valueFrom: {secretKeyRef: {name: {{ $keys }}, key: access-key}}}
            - {name: PGBACKREST_REPO1_S3_KEY_SECRET, valueFrom: {secretKeyRef: {name: {{ $keys }}, key: secret-key}}}
            {{- end }}
            {{- end }}
            {{- with .Values.nodes.env }}{{ toYaml . | nindent 12 }}{{ end }}
{{- if $s3.bucket }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-s3
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
data:
  access-key: {{ $s3.accessKey | toString | b64enc | quote }}
  secret-key: {{ $s3.secretKey | toString | b64enc | quote }}
  ca.crt: {{ $s3.ca | b64enc | quote }}
{{- end }}
