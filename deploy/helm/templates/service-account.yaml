# The nodes' ServiceAccount, whose annotations give them a role at the cloud provider.
{{- with .Values.serviceAccountAnnotations }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $.Release.Name }}-nodes
  labels: {{- include "dohle.labels" $ | nindent 4 }}
  annotations: {{- toYaml . | nindent 4 }}
automountServiceAccountToken: false
{{- end }}
