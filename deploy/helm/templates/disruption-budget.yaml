# Allows only one node to be evicted at a time. The next eviction waits until that node has caught up.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dohle.nodeLabels" . | nindent 6 }}
