{{- $name := print .Release.Name "-secrets-job" }}
{{- define "pgtandem.before" -}}
labels: {{- include "pgtandem.labels" .root | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ .weight | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- $first := include "pgtandem.before" (dict "root" . "weight" 0) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- $first | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  {{- $first | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "pgtandem.secrets" . }}, {{ .Release.Name }}-app]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  {{- $first | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}]
{{- with .Values.app.password }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- $first | nindent 2 }}
data: {password: {{ include "pgtandem.text" . | b64enc }}}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-secrets
  {{- include "pgtandem.before" (dict "root" . "weight" 1) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "pgtandem.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      nodeSelector: {{ toJson .Values.monitors.nodeSelector }}
      tolerations: {{ toJson .Values.monitors.tolerations }}
      volumes: [{name: memory, emptyDir: {medium: Memory}}]
      containers:
        - name: secrets
          {{- include "pgtandem.container" . | nindent 10 }}
          {{- include "pgtandem.script" (.Files.Get "files/create-secrets") | nindent 10 }}
          resources: {{ toJson .Values.monitors.resources }}
          volumeMounts: [{name: memory, mountPath: /tmp}]
          env:
            - {name: RELEASE, value: {{ .Release.Name | quote }}}
            - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
            - {name: SECRETS, value: {{ include "pgtandem.secrets" . | quote }}}
            - {name: APP_USER, value: {{ .Values.app.user | quote }}}
            - {name: APP_DATABASE, value: {{ .Values.app.database | quote }}}
            - {name: MOUNT_PATH, value: {{ .Values.app.mountPath | quote }}}
            {{- if or .Values.app.password .Values.app.passwordSecret }}
            - name: APP_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ .Values.app.passwordSecret | default $name }}, key: password}}
            {{- end }}
