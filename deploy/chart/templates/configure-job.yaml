{{- define "pgtandem.configure" -}}
{{- $settings := dict
  "node-count" .Values.nodes.count
  "certificate-names" (include "pgtandem.certificateNames" .)
  "cross-zone-sync" (ne .Values.zones.source "none" | toString) }}
{{- with .Values.backup }}{{ if .s3.bucket }}
{{- $settings = merge $settings (dict "backup-full" .full "backup-incremental" .incremental "backup-retention" .retention "backup-verify" (.verify | default "none")) }}
{{- end }}{{ end }}
{{- range $key, $value := .Values.formation }}{{ $_ := set $settings $key $value }}{{ end }}
{{- .Files.Get "files/configure" }}
apply set formation node-count {{ include "pgtandem.word" (get $settings "node-count") }}
await_monitors
await_data
{{- range $key, $value := omit $settings "node-count" }}
apply set formation {{ include "pgtandem.word" $key }} {{ include "pgtandem.word" $value }}
{{- end }}
{{- $assignments := "" }}
{{- range $key, $value := .Values.postgresql }}
{{- if eq (toString $value) "default" }}
apply config unset {{ include "pgtandem.word" $key }}
{{- else }}
{{- $assignments = print $assignments " " (include "pgtandem.word" (print $key "=" (include "pgtandem.text" $value))) }}
{{- end }}
{{- end }}
{{- with $assignments }}
apply config set{{ . }}
{{- end }}
{{- if kindIs "slice" .Values.hba }}
replace_hba{{ range .Values.hba }} {{ include "pgtandem.word" . }}{{ end }}
{{- end }}
{{- with .Values.site.name }}
declare_site {{ include "pgtandem.word" . }}
{{- end }}
{{ end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-configure
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: {{- include "pgtandem.selector" (dict "root" . "part" "configure") | nindent 8 }}
    spec:
      {{- include "pgtandem.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      nodeSelector: {{ toJson .Values.monitors.nodeSelector }}
      tolerations: {{ toJson .Values.monitors.tolerations }}
      volumes: [{name: scratch, emptyDir: {}}]
      containers:
        - name: configure
          {{- include "pgtandem.container" . | nindent 10 }}
          {{- include "pgtandem.script" (include "pgtandem.configure" .) | nindent 10 }}
          resources: {{ toJson .Values.monitors.resources }}
          volumeMounts: [{name: scratch, mountPath: /tmp}]
          env:
            - {name: PGTANDEM_USER, value: helm}
            - {name: PGTANDEM_MONITOR, value: {{ include "pgtandem.monitorUrls" . | quote }}}
            - name: PGTANDEM_TOKEN
              valueFrom: {secretKeyRef: {name: {{ include "pgtandem.secrets" . }}, key: admin-token}}
