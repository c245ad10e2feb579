{{- /*
The pod of a Job that runs a script of files/ as root. Takes a map: the root, the task, the script, its arguments, and further
Secrets by the names of their volumes.
*/}}
{{- define "quorate.jobPod" -}}
{{- $root := .root }}
{{- $access := include "quorate.access" $root | fromYaml }}
{{- $secrets := merge (dict "tls" $access.ca "root-password" $access.root) (.secrets | default dict) -}}
metadata:
  labels: {{- include "quorate.labels" (list $root (dict "app" (printf "%s-%s" (include "quorate.fullname" $root) .task))) | nindent 4 }}
  # A restored cluster may lack the result of the Job. Each restore has a new directory, and so runs the Job again.
  annotations: {quorate/directory: {{ quote $root.Values.storage.directory }}}
spec:
  restartPolicy: OnFailure
  automountServiceAccountToken: false
  {{- include "quorate.pod" $root | nindent 2 }}
  {{- with include "quorate.placement" $root.Values.placement | trim }}
  {{- nindent 2 . }}
  {{- end }}
  containers:
    - name: {{ .task }}
      {{- include "quorate.container" $root | nindent 6 }}
      command: {{ concat (list "sh" "-c" ($root.Files.Get (printf "files/%s.sh" .script)) .script) .arguments | toJson }}
      env:
        - {name: QUORATE_ENDPOINTS, value: {{ include "quorate.endpoints" $root | quote }}}
        {{- include "quorate.login" $access | trim | nindent 8 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      {{- with include "quorate.secretMounts" $secrets | trim }}
      volumeMounts: {{- nindent 8 . }}
  volumes: {{- include "quorate.clientVolumes" $secrets | trim | nindent 4 }}
      {{- end }}
{{- end }}

{{- define "quorate.job" }}
{{- $pod := include "quorate.jobPod" . }}
---
# This is no hook, because Helm waits for hooks, and the upgrades of a repair run without a quorum.
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* Kubernetes refuses each change of a Job's pod, so a changed pod needs a new name of at most 63 characters. */}}
  name: {{ include "quorate.fullname" .root | trunc (sub 53 (len .task) | int) }}-{{ .task }}-{{ sha256sum $pod | trunc 8 }}
  labels: {{- include "quorate.labels" (list .root) | nindent 4 }}
spec:
  # The pauses grow to five minutes, so the Job waits about two hours for the members.
  backoffLimit: 30
  template: {{- nindent 4 $pod }}
{{- end }}

{{- with .Values.serviceAccountAudience }}
{{- include "quorate.job" (dict "root" $ "task" "issuer" "script" "add-issuer" "arguments" (list .)) }}
{{- end }}

{{- with include "quorate.agentSecret" . }}
{{- $arguments := list (printf "%s-agent" (include "quorate.fullname" $)) }}
{{- range $.Values.agent.services }}
{{- if not (or .token .Token) }}
{{- $arguments = append $arguments (or .name .Name | required "agent.services: a service has no name; add one" | toString) }}
{{- end }}
{{- end }}
{{- include "quorate.job" (dict "root" $ "task" "account" "script" "add-agent" "arguments" $arguments "secrets" (dict "agent-password" .)) }}
{{- end }}
