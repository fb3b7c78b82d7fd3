# The address from which clients inside Kubernetes bootstrap.
{{- $name := .Release.Name }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  selector: {{- include "dohle.nodeLabels" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
    - {name: admin, port: 9094}
    {{- if .Values.schemaRegistry.enabled }}
    - {name: registry, port: 8081}
    {{- end }}
---
# A headless Service for all pods, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dohle.nodeLabels" . | nindent 4 }}
  ports: [{name: kafka, port: 9092}, {name: peer, port: 9093}, {name: admin, port: 9094}]
{{- range $ordinal := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $name $ordinal }}
---
{{- if eq $ordinal 0 }}
# Each node gets a stable address that works before the node is ready, which is when the nodes discover each other. Pod
# DNS names are not used, because after a restart they resolve to the previous pod for up to 30 s.
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels: {{- include "dohle.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $pod }}}
  ports:
    - {name: kafka, port: 9092}
    - {name: peer, port: 9093}
    - {name: admin, port: 9094}
    {{- if $.Values.schemaRegistry.enabled }}
    - {name: registry, port: 8081}
    {{- end }}
{{- end }}
