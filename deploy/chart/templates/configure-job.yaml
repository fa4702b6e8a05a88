{{- define "pgtandem.configure" -}}
{{- $settings := dict
  "node-count" .Values.nodes.count
  "certificate-names" (include "pgtandem.certificateNames" .)
  "cross-zone-sync" (ne .Values.zones.source "none" | toString) }}
{{- with .Values.backup }}{{ if include "pgtandem.store" $ }}
{{- $settings = merge $settings (dict "backup-full" .full "backup-incremental" .incremental "backup-retention" .retention "backup-verify" (.verify | default "none")) }}
{{- end }}{{ end }}
{{- range $key, $value := .Values.formation }}{{ $_ := set $settings $key $value }}{{ end }}
{{- .Files.Get "files/configure" }}
apply set formation node-count {{ include "pgtandem.word" (get $settings "node-count") }}
pgtandem setup declare
{{- range $key, $value := $settings }} --setting {{ include "pgtandem.word" (print $key "=" (include "pgtandem.text" $value)) }}{{ end }}
{{- range $key, $value := .Values.postgresql }} --parameter {{ include "pgtandem.word" (print $key "=" (include "pgtandem.text" $value)) }}{{ end }}
{{- if kindIs "slice" .Values.hba }} --rules{{ range .Values.hba }} {{ include "pgtandem.word" . }}{{ end }}{{ end }}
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
