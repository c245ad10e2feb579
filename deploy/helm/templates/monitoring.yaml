{{- $name := include "quorate.fullname" . }}
{{- $monitoring := .Values.monitoring }}
{{- $labels := merge (dict) ($monitoring.labels | default dict) (include "quorate.labels" (list .) | fromYaml) | toYaml }}
{{- if $monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {app: {{ quote $name }}}
  podMetricsEndpoints:
    - port: metrics
      # The address of a pod changes with each restart, and the alerts follow an instance.
      relabelings: [{sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}]
{{- end }}
{{- if $monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  labels: {{- $labels | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{- include "quorate.labels" (list . (dict "grafana_dashboard" "1")) | nindent 4 }}
data:
  quorate.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
