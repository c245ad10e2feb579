{{- if (.Values.networkPolicy).enabled }}
{{- $name := include "quorate.fullname" . -}}
# Only members reach the peer port. All other ports stay open.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $name }}
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app: {{ quote $name }}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels: {app: {{ quote $name }}}
        {{- with .Values.networkPolicy.extraPeers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    - ports:
        # Some network plugins ignore endPort, so each port of a member is also listed alone.
        - {port: 2379}
        - {port: 2381}
        {{- range include "quorate.ports" . | fromYaml }}
        - {port: {{ . }}}
        {{- end }}
        - {port: 1, endPort: 2378}
        - {port: 2382, endPort: 65535}
        - {protocol: UDP}
{{- end }}
