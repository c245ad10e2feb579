{{- with $guard := include "quorate.guard" . }}
{{- $name := include "quorate.fullname" $ }}
{{- /*
keep: when its last policy about StatefulSets goes, an API server stops watching them until its restart. A later policy would be blind.
sync-wave: Argo CD creates the policy before it changes the StatefulSet.
*/}}
{{- $annotations := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-wave" "-1" -}}
# A rollout waits only for pods with higher numbers, and ignores the disruption budget. This policy makes it wait for all.
# It never refuses a person, a drain or the kubelet the deletion of a pod.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $guard }}
  labels: {{- include "quorate.labels" (list $) | nindent 4 }}
  annotations: {{- toYaml $annotations | nindent 4 }}
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    objectSelector:
      matchLabels: {app: {{ quote $name }}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [UPDATE], resourceNames: [{{ quote $name }}]}
  matchConditions:
    # A rendered chart may be applied in any namespace. A StatefulSet of 0.4.0 has no annotation.
    - name: guarded
      expression: >-
        has(params.metadata.annotations) && 'quorate/rollout-guard' in params.metadata.annotations
        ? params.metadata.annotations['quorate/rollout-guard'] == '{{ $guard }}'
        : request.namespace == '{{ $.Release.Namespace }}'
  variables:
    - {name: old, expression: dyn(oldObject)}
    - {name: new, expression: dyn(object)}
    - {name: ready, expression: "has(params.status.readyReplicas) ? params.status.readyReplicas : 0"}
    - name: stopsMember
      expression: >-
        request.operation == 'DELETE'
        && request.userInfo.username in ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
        && request.name.matches('^{{ $name }}-[0-9]+$')
        && params.spec.replicas > 0 && !has(params.metadata.deletionTimestamp) && !has(variables.old.metadata.deletionTimestamp)
        && has(variables.old.status.conditions) && variables.old.status.conditions.exists(it, it.type == 'Ready' && it.status == 'True')
  validations:
    - expression: "!variables.stopsMember || variables.ready >= params.spec.replicas"
      message: the rollout waits until all members are ready. If a sick pod needs this update, delete that pod
    - expression: "!variables.stopsMember || int(request.name.substring({{ add1 (len $name) }})) < params.spec.replicas"
      message: this member still votes; run `quorate member remove` for it, or raise replicas again
    - expression: >-
        request.operation != 'UPDATE' || variables.new.spec.replicas == 0
        || variables.new.spec.replicas >= variables.old.spec.replicas || variables.new.spec.replicas >= variables.ready
      message: a member above these replicas still votes; first run `quorate member remove` for the pods with the highest numbers
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $guard }}
  labels: {{- include "quorate.labels" (list $) | nindent 4 }}
  annotations: {{- toYaml $annotations | nindent 4 }}
spec:
  policyName: {{ $guard }}
  paramRef: {name: {{ quote $name }}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
{{- end }}
