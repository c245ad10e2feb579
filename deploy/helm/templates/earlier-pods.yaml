{{- $name := include "quorate.fullname" . }}
{{- /* Without an API server, the lookup gives an empty map, and such pods may exist. */}}
{{- $pods := lookup "v1" "Pod" .Release.Namespace "" }}
{{- $isRead := empty $pods }}
{{- range $pod := $pods.items }}
{{- range (first .spec.containers).envFrom }}
{{- $isRead = or $isRead (and (eq (dig "configMapRef" "name" "" .) $name) (eq (dig "labels" "app" "" $pod.metadata) $name)) }}
{{- end }}
{{- end }}
{{- if $isRead }}
{{- $settings := (lookup "v1" "ConfigMap" .Release.Namespace $name).data | default (include "quorate.settings" . | fromYaml) -}}
# Only pods of the chart of 0.4.0 read this. Their containers must be able to restart until the rollout has replaced them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $name }}
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
data: {{- merge (include "quorate.cluster" . | fromYaml) (omit $settings "QUORATE_FOUND_BEFORE" "QUORATE_OPEN_ACCESS" "QUORATE_ROOT_PASSWORD_FILE") | toYaml | nindent 2 }}
{{- end }}
