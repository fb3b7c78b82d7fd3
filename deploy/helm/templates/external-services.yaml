# The Services through which clients outside Kubernetes reach each node. They expose only the external Kafka listener.
{{- $external := .Values.external }}
{{- if $external.type }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $.Release.Name $ordinal }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  labels: {{- include "dohle.labels" $ | nindent 4 }}
  {{- with $external.annotations }}
  annotations: {{- toYaml . | replace "$(POD)" $pod | nindent 4 }}
  {{- end }}
spec:
  type: {{ $external.type }}
  # A node that is catching up or stopping can still lead partitions.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $pod }}}
  {{- with $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  ports:
    - name: kafka
      port: {{ $external.port }}
      targetPort: 9095
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ include "dohle.externalPort" (dict "root" $ "ordinal" $ordinal) }}
      {{- end }}
{{- end }}
{{- end }}
