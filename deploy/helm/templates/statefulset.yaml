# The nodes.
{{- include "dohle.checkValues" . }}
{{- $name := .Release.Name }}
{{- $stopTimeout := include "dohle.stopTimeout" . }}
{{- $annotations := deepCopy .Values.podAnnotations }}
{{- if .Values.external.type }}
  {{- /* A new external address needs a restart. A checksum of all files would also cause one on each scaling. */}}
  {{- $files := "" }}
  {{- range $ordinal := until 3 }}
    {{- $files = print $files (include "dohle.nodeFile" (dict "root" $ "ordinal" $ordinal)) }}
  {{- end }}
  {{- $_ := set $annotations "dohle/addresses-checksum" (sha256sum $files) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dohle.labels" . | nindent 4 }}
  {{- if .Values.admissionPolicy.enabled }}
  annotations:
    # The size for which the chart's hook has prepared the cluster. The admission policy allows no other scaling.
    dohle/resized-to: {{ ternary "skipped" (toString .Values.replicas) .Values.force | quote }}
  {{- end }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # Pods must start in parallel, because no node becomes ready until a majority is running.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.rollout.minReadySeconds }}
  selector:
    matchLabels: {{- include "dohle.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "dohle.nodeLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with $annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Long enough for the preStop wait, followed by the transfer of the node's leaderships.
      terminationGracePeriodSeconds: {{ add $stopTimeout 60 }}
      securityContext: {{- include "dohle.podSecurityContext" . | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- if .Values.serviceAccountAnnotations }}
      serviceAccountName: {{ $name }}-nodes
      {{- end }}
      {{- if or .Values.nodeAffinity .Values.onePodPerMachine }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- if .Values.onePodPerMachine }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "dohle.nodeLabels" . | nindent 18 }}
        {{- end }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "dohle.nodeLabels" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: dohle
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command:
            - dohle
            - server
            - --config=/etc/dohle/$(POD).properties
            {{- /* Settings are part of the pod, so a wrong one cannot reach a pod before the rollout does. */}}
            {{- range $key, $value := .Values.settings }}
            {{- /* toJson prints a large number without an exponent. Kubernetes turns $$ back into $. */}}
            {{- $text := ternary (toString $value) (toJson $value) (kindIs "string" $value) }}
            - {{ printf "--set=%s=%s" $key $text | replace "$" "$$" | quote }}
            {{- end }}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: DOHLE_SEEDS
              value: {{ include "dohle.firstNodes" (dict "name" $name "port" 9093) }}
            - name: DOHLE_PEER_ADVERTISED
              value: $(POD):9093
            {{- if .Values.external.type }}
            # A secure node uses SASL_SSL on every PLAINTEXT listener.
            - name: DOHLE_LISTENERS
              value: PLAINTEXT://:9092,EXTERNAL://:9095
            - name: DOHLE_LISTENER_SECURITY_PROTOCOL_MAP
              value: PLAINTEXT:PLAINTEXT,EXTERNAL:PLAINTEXT
            {{- else }}
            - name: DOHLE_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD).$(NAMESPACE).svc:9092
            {{- end }}
            - name: DOHLE_DEFAULT_REPLICATION_FACTOR
              value: "3"
            - name: DOHLE_MIN_INSYNC_REPLICAS
              value: "2"
            - name: DOHLE_AUTO_REBALANCE_ENABLE
              value: "true"
            {{- if .Values.racksFromZones }}
            - name: DOHLE_BROKER_RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- if .Values.schemaRegistry.enabled }}
            - name: DOHLE_SCHEMA_REGISTRY_LISTEN
              value: ":8081"
            {{- end }}
            {{- with .Values.tieredStorage.url }}
            - name: DOHLE_REMOTE_URL
              value: {{ replace "$" "$$" . | quote }}
            {{- end }}
            {{- if .Values.secretName }}
            - name: DOHLE_SECURE
              value: "true"
            - name: DOHLE_SECRET_FILE
              value: /run/dohle/cluster.secret
            {{- $service := printf "%s.%s" $name .Release.Namespace }}
            {{- $hosts := list $name $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain) }}
            - name: DOHLE_CERTIFICATE_HOSTS
              value: {{ concat $hosts .Values.certificateHosts | join "," | quote }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.tieredStorage.secretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: peer, containerPort: 9093}
            - {name: admin, containerPort: 9094}
            {{- if .Values.external.type }}
            - {name: external, containerPort: 9095}
            {{- end }}
            {{- if .Values.schemaRegistry.enabled }}
            - {name: registry, containerPort: 8081}
            {{- end }}
          # A starting node waits indefinitely for its cluster. During that time it is live but not ready.
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            initialDelaySeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
          # Rollouts and evictions wait until a restarted node is in sync again, however long that takes.
          readinessProbe:
            httpGet: {path: "/readyz?caught-up", port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                # This can only delay a stop. After the timeout, the node stops even if that is not safe.
                command: [dohle, node, can-stop, --self, --wait, --timeout, "{{ $stopTimeout }}"]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "dohle.containerSecurityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dohle}
            - {name: config, mountPath: /etc/dohle, readOnly: true}
            {{- if .Values.secretName }}
            # The whole directory is mounted, because Kubernetes never updates a file that is mounted with subPath.
            - {name: secret, mountPath: /run/dohle, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}-nodes}}
        {{- with .Values.secretName }}
        - name: secret
          secret:
            secretName: {{ quote . }}
            items: [{key: cluster.secret, path: cluster.secret}]
            # The file belongs to root and to the pod's fsGroup, so the node reads it through the group's permission.
            defaultMode: 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  # Kubernetes keeps these volumes when their pods or the StatefulSet are removed.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
