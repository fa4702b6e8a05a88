{{- $name := print .Release.Name "-monitor" }}
{{- $part := dict "root" . "part" "monitors" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
spec:
  {{- include "pgtandem.statefulSet" $part | nindent 2 }}
      terminationGracePeriodSeconds: 70
      volumes:
        {{- include "pgtandem.volumes" . | nindent 8 }}
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: {{ include "pgtandem.secrets" . }}, items: [{key: monitor-secrets, path: monitor-secrets}]}
              {{- if .Values.site.key }}
              - secret: {name: {{ .Release.Name }}-site}
              {{- end }}
      containers:
        - name: monitor
          {{- include "pgtandem.container" . | nindent 10 }}
          command: [pgtandem-monitor]
          args: {{ include "pgtandem.arguments" . }}
          resources: {{ toJson .Values.monitors.resources }}
          ports: [{name: api, containerPort: 7432}]
          readinessProbe: {httpGet: {path: /readyz, port: api}, periodSeconds: 2, timeoutSeconds: 5}
          livenessProbe: {httpGet: {path: /healthz, port: api}, timeoutSeconds: 5, failureThreshold: 6}
          volumeMounts:
            {{- include "pgtandem.mounts" . | nindent 12 }}
            - {name: secrets, mountPath: /etc/pgtandem-secrets}
          env:
            {{- include "pgtandem.env" . | nindent 12 }}
            - {name: PGTANDEM_DATA_DIR, value: /var/lib/pgtandem/monitor}
            - {name: PGTANDEM_ADVERTISE, value: "https://$(POD).{{ .Release.Namespace }}.svc:7432"}
            - {name: PGTANDEM_PEERS, value: {{ include "pgtandem.monitorUrls" . | quote }}}
            - {name: PGTANDEM_SECRETS, value: /etc/pgtandem-secrets/monitor-secrets}
            - {name: PGTANDEM_CERTIFICATE_NAMES, value: {{ include "pgtandem.certificateNames" . | quote }}}
            - {name: PGTANDEM_WRITE_SERVICE, value: {{ .Release.Name }}-rw}
            - {name: PGTANDEM_READ_SERVICE, value: {{ .Release.Name }}-ro}
            - {name: PGTANDEM_METRICS_OPEN, value: "true"}
            {{- if eq .Values.services.ipFamily "IPv6" }}
            - {name: PGTANDEM_LISTEN, value: "[::]:7432"}
            {{- end }}
            {{- if .Values.site.key }}
            - {name: PGTANDEM_STANDBY_SITE, value: {{ .Values.site.name | quote }}}
            - {name: PGTANDEM_SITE_KEY, value: /etc/pgtandem-secrets/site-key}
            {{- end }}
            {{- with .Values.monitors.env }}{{ toYaml . | nindent 12 }}{{ end }}
{{- range $index := until (int .Values.monitors.count) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $index }}
  labels: {{- include "pgtandem.labels" $ | nindent 4 }}
spec:
  ipFamilies: [{{ $.Values.services.ipFamily }}]
  ports: [{name: api, port: 7432}]
  # Monitors become ready by talking to each other.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $index }}}
{{- end }}
{{- with .Values.site.key }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}-site
  labels: {{- include "pgtandem.labels" $ | nindent 4 }}
data: {site-key: {{ include "pgtandem.text" . | b64enc }}}
{{- end }}
