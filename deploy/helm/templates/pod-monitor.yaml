# Makes the Prometheus operator scrape every node.
{{- $monitor := .Values.podMonitor }}
{{- if $monitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- merge (include "dohle.labels" . | fromYaml) $monitor.labels | toYaml | nindent 4 }}
spec:
  # The alert rules in deploy/monitoring expect the job `dohle`, which is the value of this label.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "dohle.nodeLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      interval: {{ $monitor.interval }}
      {{- if .Values.secretName }}
      scheme: https
      tlsConfig:
        # Prometheus connects to each pod's address. Every node's certificate has the name of the Service.
        serverName: {{ .Release.Name }}
        ca: {secret: {name: {{ quote $monitor.secretName }}, key: ca.pem}}
      basicAuth:
        username: {name: {{ quote $monitor.secretName }}, key: username}
        password: {name: {{ quote $monitor.secretName }}, key: password}
      {{- end }}
{{- end }}
