# Limits who can connect to the nodes. It has an effect only if the network plugin enforces policies.
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "dohle.nodeLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only other nodes may use the peer port.
    - from:
        - podSelector:
            matchLabels: {{- include "dohle.nodeLabels" . | nindent 14 }}
      ports: [{port: 9093}]
    # The ports for clients are open to this namespace, and to namespaces with the label dohle-client=true. The
    # kubelet's probes need no rule.
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {dohle-client: "true"}
      ports: [{port: 9092}, {port: 9094}{{ if .Values.schemaRegistry.enabled }}, {port: 8081}{{ end }}]
    {{- if .Values.external.type }}
    # The external listener is open to everyone, and needs TLS and a login.
    - ports: [{port: 9095}]
    {{- end }}
{{- end }}
