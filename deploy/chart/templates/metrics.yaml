{{- if .Values.metrics.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "pgtandem.selector" (dict "root" .) | nindent 6 }}
  podMetricsEndpoints:
    - port: rest
      relabelings: [{targetLabel: job, replacement: pgtandem-keepers}]
    - port: api
      scheme: https
      relabelings: [{targetLabel: job, replacement: pgtandem-monitors}]
      # The certificate of each monitor has this name, and none has the address of its pod.
      tlsConfig: {serverName: localhost, ca: {secret: {name: {{ .Release.Name }}-app, key: ca.crt}}}
{{- end }}
