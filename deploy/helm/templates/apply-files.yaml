# The file for `dohle apply`, and the files that it refers to.
{{- if .Values.apply.file }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-apply
  labels: {{- include "dohle.labels" . | nindent 4 }}
data: {{- merge (dict "cluster.toml" .Values.apply.file) .Values.apply.extraFiles | toYaml | nindent 2 }}
{{- end }}
