{{/*
A Job that runs one `dohle` command as a hook. Each step has its own Job, so that Helm's error names the step.

  root       The chart's context.
  step       The end of the Job's name.
  events     The events on which Helm runs it.
  weight     Its position among the hooks of an event.
  retries    How often it is repeated after a failure.
  arguments  The arguments of `dohle`.
*/}}
{{- define "dohle.hook" -}}
{{- $values := .root.Values -}}
{{- $name := .root.Release.Name -}}
{{- $isApply := eq .step "apply" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .step }}
  labels: {{- include "dohle.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-weight: {{ quote .weight }}
    {{- if $isApply }}
    # The log is the only place that shows the plan's warnings, such as that a lower retention deletes records.
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
    {{- else }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    {{- end }}
spec:
  backoffLimit: {{ .retries }}
  # Helm would not remove a Job that it has kept for its log, not even with the release.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "dohle.labels" .root | nindent 8 }}
        app.kubernetes.io/component: hook
    spec:
      restartPolicy: Never
      # A Job outlives Helm's timeout until the next run replaces it. As its container's first process, the command
      # ignores SIGTERM, so it would continue to drain nodes while a rollback readmits them.
      terminationGracePeriodSeconds: 1
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext: {{- include "dohle.podSecurityContext" . | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- with get $values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        - name: dohle
          image: {{ quote $values.image }}
          imagePullPolicy: {{ $values.imagePullPolicy }}
          command: {{ prepend .arguments "dohle" | toStrings | toJson }}
          env:
            - name: DOHLE_ADMIN
              value: {{ include "dohle.firstNodes" (dict "name" $name "port" 9094) }}
            {{- if $values.secretName }}
            - name: DOHLE_COMMAND_CONFIG
              value: /run/dohle/client.properties
            {{- end }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          securityContext: {{- include "dohle.containerSecurityContext" . | nindent 12 }}
          volumeMounts:
            {{- if $values.secretName }}
            - {name: login, mountPath: /run/dohle, readOnly: true}
            {{- end }}
            {{- if $isApply }}
            - {name: files, mountPath: /etc/dohle-apply, readOnly: true}
            {{- range $index, $secret := $values.apply.secrets }}
            - {name: secret-{{ $index }}, mountPath: /run/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        {{- with $values.secretName }}
        - name: login
          secret:
            secretName: {{ quote . }}
            items: [{key: client.properties, path: client.properties}]
            defaultMode: 0440
        {{- end }}
        {{- if $isApply }}
        - {name: files, configMap: {name: {{ $name }}-apply}}
        {{- range $index, $secret := $values.apply.secrets }}
        - {name: secret-{{ $index }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
        {{- end }}
        {{- end }}
{{- end }}
