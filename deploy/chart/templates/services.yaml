{{- range $name := list (print .Release.Name "-rw") (print .Release.Name "-ro") }}
---
# It has no selector: the leading monitor writes the endpoints of the slice.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "pgtandem.labels" $ | nindent 4 }}
spec:
  ipFamilies: [{{ $.Values.services.ipFamily }}]
  ports: [{name: postgres, port: 5432}, {name: rest, port: 8008}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: {{ $name }}
  labels:
    {{- include "pgtandem.labels" $ | nindent 4 }}
    kubernetes.io/service-name: {{ $name }}
    endpointslice.kubernetes.io/managed-by: pgtandem-monitor
addressType: {{ $.Values.services.ipFamily }}
# As the API server stores them, so that they do not conflict with those of a slice that a monitor has created.
ports: [{name: postgres, port: 5432, protocol: TCP}, {name: rest, port: 8008, protocol: TCP}]
{{- end }}
{{- range $part := list "nodes" "monitors" }}
{{- $own := dict "root" $ "part" $part }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pgtandem.set" $own }}
  labels: {{- include "pgtandem.labels" $ | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "pgtandem.selector" $own | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "pgtandem.set" $own }}
  labels: {{- include "pgtandem.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "pgtandem.selector" $own | nindent 6 }}
{{- end }}
