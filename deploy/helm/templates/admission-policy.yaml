# Rules that the API server enforces, so that they also hold for kubectl, which runs none of Helm's hooks.
{{- if .Values.admissionPolicy.enabled }}
{{- $name := .Release.Name }}
{{- /* Policies belong to no namespace, so their names must differ between namespaces. */}}
{{- $prefix := printf "%s.%s" $name .Release.Namespace }}
{{- $members := list }}
{{- range until (int .Values.replicas) }}{{ $members = append $members (printf "%s-%d" $name .) }}{{ end }}
{{- if not .Values.force }}
---
# A StatefulSet whose pods start in parallel continues a rollout while another pod is down. This policy denies its
# controller the deletion of a ready pod in that case. The controller tries again whenever a pod changes.
#
# The parameters are the nodes' pods, and the rule must hold for each of them. Do not use the StatefulSet or the
# PodDisruptionBudget instead. Once such a kind has no policy left, as after an uninstallation, the API server stops
# watching it until it restarts, and gives later policies stale objects (kubernetes/kubernetes#130887). Pods are
# not affected, because it always watches them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $prefix }}.rollout
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    objectSelector:
      matchLabels: {{- include "dohle.nodeLabels" . | nindent 8 }}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}
  matchConditions:
    # People, the kubelet and the garbage collector can always delete a pod. Evictions obey the PodDisruptionBudget.
    - name: by-the-statefulset-controller
      expression: request.userInfo.username == 'system:serviceaccount:kube-system:statefulset-controller'
  variables:
    # Other pods have been drained and are being removed. They neither wait nor make others wait.
    - name: members
      expression: {{ toJson $members | quote }}
    - name: stopsWorkingMember
      expression: >-
        oldObject.metadata.name in variables.members && !has(oldObject.metadata.deletionTimestamp) &&
        oldObject.?status.?conditions.orValue([]).exists(it, it.type == 'Ready' && it.status == 'True')
    - name: isOtherMember
      expression: params.metadata.name in variables.members && params.metadata.name != oldObject.metadata.name
    - name: otherWorks
      expression: >-
        !has(params.metadata.deletionTimestamp) &&
        params.?status.?conditions.orValue([]).exists(it, it.type == 'Ready' && it.status == 'True')
  validations:
    - expression: "!variables.stopsWorkingMember || !variables.isOtherMember || variables.otherWorks"
      messageExpression: "'the rollout waits until ' + params.metadata.name + ' is ready'"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $prefix }}.rollout
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  policyName: {{ $prefix }}.rollout
  validationActions: [Deny]
  paramRef:
    namespace: {{ quote .Release.Namespace }}
    selector:
      matchLabels: {{- include "dohle.nodeLabels" . | nindent 8 }}
    parameterNotFoundAction: Allow
{{- end }}
---
# Only an upgrade that runs the chart's hooks may change the number of pods. Otherwise, removed pods would still hold
# replicas, and added ones would lack their Service and their configuration file. `kubectl scale` sends an object
# without annotations, so it is always refused.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $prefix }}.scale
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $name }}]
  variables:
    - name: replicas
      expression: object.?spec.?replicas.orValue(0)
    - name: resizedTo
      expression: object.metadata.?annotations[?'dohle/resized-to'].orValue('')
  validations:
    - expression: >-
        variables.replicas == oldObject.?spec.?replicas.orValue(0) || variables.resizedTo == string(variables.replicas)
      message: change the number of nodes with `helm upgrade --set replicas=N`, without force, so that they are drained
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $prefix }}.scale
  labels: {{- include "dohle.labels" . | nindent 4 }}
spec:
  policyName: {{ $prefix }}.scale
  validationActions: [Deny]
{{- end }}
