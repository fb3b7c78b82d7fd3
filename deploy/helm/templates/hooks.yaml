# The commands that run around an installation, an upgrade or a rollback, in this order. All are safe to repeat.
{{- $replicas := int .Values.replicas }}
{{- /* A rollback runs the hooks of the revision to which it returns, so even a forced one must be able to resize. */}}
{{- $before := ternary "pre-rollback" "pre-upgrade,pre-rollback" .Values.force }}
{{- $after := ternary "post-rollback" "post-upgrade,post-rollback" .Values.force }}
{{- if not .Values.force }}
---
# Refuses to upgrade a degraded cluster. A rollback is usually a repair, so it is not checked.
{{ include "dohle.hook" (dict "root" . "step" "check-health" "events" "pre-upgrade" "weight" 1 "retries" 0
  "arguments" (list "cluster" "status" "--wait" "--timeout" (int .Values.rollout.healthTimeoutSeconds))) }}
{{- end }}
---
# Drains the nodes whose pods Helm is about to remove. The command fails if it starts during an election, or if one
# of its moves is replaced, and then resumes when it is repeated.
{{ include "dohle.hook" (dict "root" . "step" "resize" "events" $before "weight" 2 "retries" 3
  "arguments" (list "cluster" "resize" "--to" $replicas "--yes")) }}
---
# Unregisters the removed nodes, which would otherwise count as down, and readmits those that have returned. This and
# the later steps run during the rollout, so they are repeated in case their node has restarted.
{{ include "dohle.hook" (dict "root" . "step" "finish-resize" "events" $after "weight" 3 "retries" 3
  "arguments" (list "cluster" "resize" "--to" $replicas "--finish" "--yes")) }}
{{- if not .Values.force }}
---
# Waits until all nodes have joined. Helm's own timeout is the limit that matters.
{{ include "dohle.hook" (dict "root" . "step" "wait" "events" "post-install,post-upgrade" "weight" 4 "retries" 1
  "arguments" (list "cluster" "status" "--wait" "--brokers" $replicas "--timeout" 3600)) }}
{{- if .Values.apply.file }}
{{- $arguments := list "apply" "/etc/dohle-apply/cluster.toml" }}
{{- if .Values.apply.allowLowerRetention }}
{{- $arguments = append $arguments "--yes" }}
{{- end }}
---
{{ include "dohle.hook" (dict "root" . "step" "apply" "events" "post-install,post-upgrade" "weight" 5 "retries" 3
  "arguments" $arguments) }}
{{- end }}
{{- end }}
