{{- if .Values.agent.enabled }}
{{- $agent := .Values.agent }}
{{- $name := printf "%s-agent" (include "quorate.fullname" .) }}
{{- $ca := (include "quorate.access" . | fromYaml).ca }}
{{- $password := include "quorate.agentSecret" . }}
{{- $secrets := dict "tls" $ca "agent-password" $password "token" $agent.tokenSecret "default-token" $agent.defaultTokenSecret }}
{{- $services := dict "services" $agent.services | toJson }}
{{- $inNamespace := printf "%s.%s" $name .Release.Namespace }}
# A service may have a token.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-services
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
data:
  services.json: {{ b64enc $services }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
  {{- with (.Values.agent.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: {app: {{ $name }}}
  # A registration belongs to one agent, so a pod must always reach the same one.
  internalTrafficPolicy: Local
  ports:
    - {name: consul, port: 8500}
    - {name: dns, port: 8600}
    - {name: dns-udp, port: 8600, protocol: UDP}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {{- include "quorate.labels" (list . (dict "app" $name) $agent.podLabels) | nindent 8 }}
      {{- $own := dict "checksum/services" ($services | sha256sum | trunc 16) }}
      annotations: {{- merge $own ($agent.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with include "quorate.placement" $agent | trim }}
      {{- nindent 6 . }}
      {{- end }}
      containers:
        - name: agent
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - agent
            - --name=$(NODE_NAME)
            - --address=$(NODE_ADDRESS)
            - --endpoints={{ include "quorate.endpoints" . }}
            - --data-dir=/var/lib/quorate/agent
            - --config-file=/run/quorate/services.json
            - --listen=0.0.0.0:8500
            - --dns-listen=0.0.0.0:8600
            - --http-hosts={{ $name }},{{ $inNamespace }},{{ $inNamespace }}.svc,{{ $inNamespace }}.svc.cluster.local
            - --output=json
            {{- if $ca }}
            - --ca=/run/secrets/quorate/tls/ca.crt
            {{- end }}
            {{- if $password }}
            - --user={{ $name }}
            - --password-file=/run/secrets/quorate/agent-password/password
            {{- end }}
            {{- if $agent.tokenSecret }}
            - --token-file=/run/secrets/quorate/token/token
            {{- end }}
            {{- if $agent.defaultTokenSecret }}
            - --default-token-file=/run/secrets/quorate/default-token/token
            {{- end }}
            {{- range $agent.flags }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            {{- with $agent.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: consul, containerPort: 8500{{ if $agent.hostPorts }}, hostPort: 8500{{ end }}}
            - {name: dns, containerPort: 8600{{ if $agent.hostPorts }}, hostPort: 8600{{ end }}}
            - {name: dns-udp, containerPort: 8600, protocol: UDP{{ if $agent.hostPorts }}, hostPort: 8600{{ end }}}
          # An agent also serves while the cluster is unreachable.
          readinessProbe:
            tcpSocket: {port: consul}
          resources: {{- toYaml $agent.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: services, mountPath: /run/quorate, readOnly: true}
            {{- with include "quorate.secretMounts" $secrets | trim }}
            {{- nindent 12 . }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: services, secret: {secretName: {{ $name }}-services}}
        {{- with include "quorate.clientVolumes" $secrets | trim }}
        {{- nindent 8 . }}
        {{- end }}
{{- end }}
