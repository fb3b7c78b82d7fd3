# One configuration file for each pod. A pod that loses its volume thus returns under the same node id.
{{- include "dohle.checkValues" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "dohle.labels" . | nindent 4 }}
data:
  {{- range $ordinal := until (int .Values.replicas) }}
  {{ $.Release.Name }}-{{ $ordinal }}.properties: |
    {{- include "dohle.nodeFile" (dict "root" $ "ordinal" $ordinal) | nindent 4 }}
  {{- end }}
