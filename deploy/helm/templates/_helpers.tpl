{{/*
The names, labels and checks that the templates share.

The same values must always render the same objects, so no object may depend on `lookup` or anything random. Tools such
as Argo CD render the chart without a cluster, and would otherwise replace such a value on every run.
*/}}

{{- define "dohle.labels" -}}
app.kubernetes.io/name: dohle
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Selects the nodes' pods. The pods of hooks must not match, or they would count as nodes that are down. */}}
{{- define "dohle.nodeLabels" -}}
{{ include "dohle.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* Lists a port of the first three pods. These always exist, so scaling changes neither the list nor any pod. */}}
{{- define "dohle.firstNodes" -}}
{{ .name }}-0:{{ .port }},{{ .name }}-1:{{ .port }},{{ .name }}-2:{{ .port }}
{{- end }}

{{/* The port on which outside clients reach the pod `ordinal`. */}}
{{- define "dohle.externalPort" -}}
{{- $external := .root.Values.external -}}
{{- if eq $external.type "NodePort" }}{{ add $external.firstNodePort .ordinal }}{{ else }}{{ $external.port }}{{ end }}
{{- end }}

{{/* The configuration file of the pod `ordinal`. */}}
{{- define "dohle.nodeFile" -}}
{{- $pod := printf "%s-%d" .root.Release.Name .ordinal -}}
{{- $external := .root.Values.external -}}
node.id={{ add .ordinal 1 }}
{{- if $external.type }}
{{- $host := printf "%s.%s" $pod $external.domain }}
{{- if $external.hosts }}{{ $host = index $external.hosts .ordinal }}{{ end }}
{{- $inside := printf "PLAINTEXT://%s.%s.svc:9092" $pod .root.Release.Namespace }}
advertised.listeners={{ $inside }},EXTERNAL://{{ $host }}:{{ include "dohle.externalPort" . }}
{{- end }}
{{- end }}

{{/*
How long the preStop hook may delay a stop. The hook cannot tell an uninstallation from a restart, so the last pods of a
release wait for all of this time. The default is therefore long only if no admission policy protects rollouts.
*/}}
{{- define "dohle.stopTimeout" -}}
{{ .Values.rollout.stopTimeoutSeconds | default (ternary 60 600 .Values.admissionPolicy.enabled) | int }}
{{- end }}

{{- define "dohle.podSecurityContext" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "dohle.containerSecurityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{/* Rejects the combinations of values that values.schema.json cannot explain well. */}}
{{- define "dohle.checkValues" -}}
{{- $external := .Values.external }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" .Release.Name) }}
  {{- fail "the release's name must start with a letter, and have at most 40 letters, digits and hyphens" }}
{{- end }}
{{- if not .Values.image }}
  {{- fail "set image to an image that was built from deploy/Dockerfile" }}
{{- end }}
{{- if eq (empty .Values.secretName) (not .Values.insecure) }}
  {{- fail "set either secretName, or insecure=true for an open cluster; see docs/kubernetes.md" }}
{{- end }}
{{- if $external.type }}
  {{- if .Values.insecure }}
    {{- fail "external access needs secretName, because it would expose an open cluster" }}
  {{- end }}
  {{- if eq (empty $external.domain) (empty $external.hosts) }}
    {{- fail "set either external.domain or external.hosts" }}
  {{- end }}
  {{- if and $external.hosts (lt (len $external.hosts) (int .Values.replicas)) }}
    {{- fail "external.hosts needs one entry for each replica" }}
  {{- end }}
  {{- if and $external.loadBalancerSourceRanges (ne $external.type "LoadBalancer") }}
    {{- fail "external.loadBalancerSourceRanges only limits a LoadBalancer; protect node ports with a firewall" }}
  {{- end }}
{{- end }}
{{- if .Values.force }}
  {{- /* The admission policy may be off, and it acts only after Helm has changed the other objects. */}}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
    {{- if ne (int .spec.replicas) (int $.Values.replicas) }}
      {{- fail (printf "set replicas=%d, because only an upgrade without force may scale" (int .spec.replicas)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and .Values.podMonitor.enabled .Values.secretName (not .Values.podMonitor.secretName) }}
  {{- fail "set podMonitor.secretName, because the metrics of a secure cluster need a login" }}
{{- end }}
{{- if not (regexMatch "^(s3://[^@:?]+|file:///.*)?$" .Values.tieredStorage.url) }}
  {{- fail "set tieredStorage.url to s3://BUCKET/PREFIX or file:///DIRECTORY, without credentials" }}
{{- end }}
{{- if hasKey .Values.settings "dohle.remote.url" }}
  {{- fail "move dohle.remote.url from settings to tieredStorage.url" }}
{{- end }}
{{- if and .Values.serviceAccountName .Values.serviceAccountAnnotations }}
  {{- fail "remove serviceAccountAnnotations, and annotate the ServiceAccount that serviceAccountName names" }}
{{- end }}
{{- $reserved := list "node.id" "broker.id" "listeners" "advertised.listeners" "listener.security.protocol.map"
  "log.dir" "log.dirs" "dohle.data.dir" "dohle.seeds" "dohle.peer.listen" "dohle.peer.advertised" "dohle.admin.listen"
  "dohle.secure" "dohle.secret.file" "dohle.certificate.hosts" "dohle.schema.registry.listen" }}
{{- range $reserved }}
  {{- if hasKey $.Values.settings . }}
    {{- fail (printf "remove %s from settings, because the chart determines it" .) }}
  {{- end }}
{{- end }}
{{- range keys .Values.settings }}
  {{- if regexMatch "[.](password|passphrase|secret|secret.key|keystore.key|jaas.config)$" . }}
    {{- fail (printf "move %s to a Secret and extraEnv, because anyone who can list pods can read settings" .) }}
  {{- end }}
{{- end }}
{{- end }}
