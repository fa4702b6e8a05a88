{{/* Each template takes the root context, or a dictionary with it as `root` and `nodes` or `monitors` as `part`. */}}

{{- define "pgtandem.selector" -}}
app.kubernetes.io/name: pgtandem
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- with .part }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{- define "pgtandem.labels" -}}
{{ include "pgtandem.selector" (dict "root" .) }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "pgtandem.set" -}}
{{ .root.Release.Name }}{{ if eq .part "monitors" }}-monitor{{ end }}
{{- end }}

{{- define "pgtandem.secrets" -}}
{{ .Values.existingSecret | default (print .Release.Name "-secrets") }}
{{- end }}

{{/* Each monitor has a Service of its own, so no answer of the DNS ever changes. */}}
{{- define "pgtandem.monitorUrls" -}}
{{- range $index := until (int .Values.monitors.count) -}}
{{ if $index }},{{ end }}https://{{ $.Release.Name }}-monitor-{{ $index }}.{{ $.Release.Namespace }}.svc:7432
{{- end }}
{{- end }}

{{- define "pgtandem.certificateNames" -}}
{{- $names := list }}
{{- range $service := list "rw" "ro" }}
{{- $name := print $.Release.Name "-" $service }}
{{- $qualified := print $name "." $.Release.Namespace }}
{{- $names = concat $names (list $name $qualified (print $qualified ".svc") (print $qualified ".svc." $.Values.services.clusterDomain)) }}
{{- end }}
{{- concat $names .Values.certificateNames | join "," }}
{{- end }}

{{/* A value as text. YAML's large numbers would get an exponent. */}}
{{- define "pgtandem.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* The same as one word of the shell. */}}
{{- define "pgtandem.word" -}}
'{{ include "pgtandem.text" . | replace "'" "'\\''" }}'
{{- end }}

{{/* A script as the command of a container, in which Kubernetes would replace $(NAME) and $$. */}}
{{- define "pgtandem.script" -}}
command: [sh, -c, {{ . | replace "$" "$$" | toJson }}]
{{- end }}

{{- define "pgtandem.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
{{- end }}

{{- define "pgtandem.container" -}}
image: {{ required "image is missing: build deploy/Dockerfile, push it, and add --set image=NAME:TAG" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* The part of a StatefulSet's spec that monitors and nodes share. It ends in the spec of the pod. */}}
{{- define "pgtandem.statefulSet" -}}
{{- $root := .root }}
{{- $own := get .root.Values .part -}}
replicas: {{ $own.count }}
serviceName: {{ include "pgtandem.set" . }}
podManagementPolicy: Parallel
# An update goes on after the sync set has the last node again.
minReadySeconds: 3
selector:
  matchLabels: {{- include "pgtandem.selector" . | nindent 4 }}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ $own.storage.size }}}}
      {{- with $own.storage.class }}
      storageClassName: {{ quote . }}
      {{- end }}
template:
  metadata:
    labels: {{- include "pgtandem.selector" . | nindent 6 }}
    annotations:
      prometheus.io/scrape: "true"
      prometheus.io/port: {{ eq .part "nodes" | ternary "8008" "7432" | quote }}
      prometheus.io/scheme: {{ eq .part "nodes" | ternary "http" "https" }}
      {{- if eq .part "nodes" }}
      # A pod reads the keys at its start, so new ones replace it.
      checksum/s3: {{ pick $root.Values.backup.s3 "accessKey" "secretKey" | toJson | sha256sum }}
      {{- end }}
      kubectl.kubernetes.io/default-container: {{ eq .part "nodes" | ternary "keeper" "monitor" }}
  spec:
    {{- include "pgtandem.pod" $root | nindent 4 }}
    serviceAccountName: {{ include "pgtandem.set" . }}
    nodeSelector: {{ toJson $own.nodeSelector }}
    tolerations: {{ toJson $own.tolerations }}
    topologySpreadConstraints:
      {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - topologyKey: {{ $key }}
        maxSkew: 1
        whenUnsatisfiable: {{ or (hasSuffix "hostname" $key) (ne $root.Values.zones.source "none") | ternary "DoNotSchedule" "ScheduleAnyway" }}
        # A drained machine counts too: a pod that moved to another member's machine would stay there.
        nodeTaintsPolicy: {{ if $root.Values.shareMachines }}Honor{{ else }}Ignore{{ end }}
        labelSelector:
          matchLabels: {{- include "pgtandem.selector" $ | nindent 12 }}
      {{- end }}
    initContainers:
      {{- if eq .part "nodes" }}
      # A Service may lead here for a second after a handover. While the address lives, a client is refused at once.
      - name: linger
        {{- include "pgtandem.container" $root | nindent 8 }}
        {{- include "pgtandem.script" "trap 'sleep 2; exit 0' TERM; sleep infinity & wait" | nindent 8 }}
        restartPolicy: Always
        resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 10m, memory: 16Mi}}
      {{- end }}
    {{- if eq $root.Values.zones.source "node" }}
      - name: zone
        {{- include "pgtandem.container" $root | nindent 8 }}
        {{- include "pgtandem.script" ($root.Files.Get "files/read-zone") | nindent 8 }}
        resources: {{ toJson $own.resources }}
        env:
          - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        volumeMounts:
          - {name: account, mountPath: /account}
          - {name: scratch, mountPath: /tmp, subPath: tmp}
          - {name: scratch, mountPath: /run/pgtandem, subPath: options}
    {{- end }}
{{- end }}

{{- define "pgtandem.volumes" -}}
- {name: scratch, emptyDir: {}}
- {name: memory, emptyDir: {medium: Memory}}
{{- if eq .Values.zones.source "node" }}
- name: account
  projected:
    sources: [{serviceAccountToken: {path: token}}, {configMap: {name: kube-root-ca.crt}}]
{{- end }}
{{- end }}

{{- define "pgtandem.mounts" -}}
- {name: data, mountPath: /var/lib/pgtandem}
- {name: memory, mountPath: /dev/shm}
- {name: scratch, mountPath: /tmp, subPath: tmp}
- {name: scratch, mountPath: /run/postgresql, subPath: sockets}
- {name: scratch, mountPath: /run/pgtandem, subPath: options}
{{- end }}

{{- define "pgtandem.env" -}}
- {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: PGTANDEM_NAME, value: $(POD)}
- {name: PGTANDEM_MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: PGTANDEM_REPLACE, value: "true"}
{{- if eq .Values.zones.source "pod" }}
- name: PGTANDEM_ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
{{- end }}

{{- define "pgtandem.arguments" -}}
[run{{ if eq .Values.zones.source "node" }}, --config, /run/pgtandem/zone.toml{{ end }}]
{{- end }}

{{/* The store of the backups: s3, gcs, azure, or nothing. With --reuse-values, gcs and azure may be missing. */}}
{{- define "pgtandem.store" -}}
{{- $backup := .Values.backup }}
{{- $named := list (and $backup.s3.bucket "s3") (and ($backup.gcs).bucket "gcs") (and ($backup.azure).container "azure") | compact }}
{{- if gt (len $named) 1 }}{{ fail "give only one of backup.s3, backup.gcs and backup.azure" }}{{ end }}
{{- join "" $named }}
{{- end }}
