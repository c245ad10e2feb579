{{- $name := .Release.Name }}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  labels: {{- toYaml $monitoring.labels | nindent 4 }}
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
  labels: {{- toYaml $monitoring.labels | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {grafana_dashboard: "1"}
data:
  quorate.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
