{{- $monitor := print .Release.Name "-monitor" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $monitor }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $monitor }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames: [{{ .Release.Name }}-rw, {{ .Release.Name }}-ro]
    verbs: [get, patch]
  # For tools that apply no slices, such as Argo CD. This right cannot be limited by names.
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [create]}
  - {apiGroups: [""], resources: [services], resourceNames: [{{ .Release.Name }}-rw, {{ .Release.Name }}-ro], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $monitor }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $monitor }}}
subjects: [{kind: ServiceAccount, name: {{ $monitor }}, namespace: {{ .Release.Namespace | quote }}}]
{{- if eq .Values.zones.source "node" }}
{{- $zones := printf "pgtandem:%s:%s:zones" .Release.Namespace .Release.Name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $zones }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
rules: [{apiGroups: [""], resources: [nodes], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $zones }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "{{ $zones }}"}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name }}, namespace: {{ .Release.Namespace | quote }}}
  - {kind: ServiceAccount, name: {{ $monitor }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "pgtandem.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pgtandem.selector" (dict "root" .) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "pgtandem.selector" (dict "root" .) | nindent 14 }}
    - {ports: [{port: 5432}], from: {{ toJson .Values.networkPolicy.clients }}}
    - {ports: [{port: 7432}, {port: 8008}], from: {{ toJson .Values.networkPolicy.observers }}}
{{- end }}
