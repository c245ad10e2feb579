{{- if .Values.agent.enabled }}
{{- $agent := .Values.agent }}
{{- $name := printf "%s-agent" .Release.Name }}
{{- $endpoints := list }}
{{- range until (int .Values.replicas) }}
{{- $endpoints = append $endpoints (printf "%s-%d.%s:2379" $.Release.Name . (include "quorate.domain" $)) }}
{{- end }}
{{- $services := dict "services" $agent.services | toJson }}
{{- $inNamespace := printf "%s.%s" $name .Release.Namespace }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
data:
  services.json: {{ quote $services }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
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
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
      annotations: {checksum/services: {{ $services | sha256sum | trunc 16 | quote }}}
    spec:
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
            - --endpoints={{ join "," $endpoints }}
            - --data-dir=/var/lib/quorate/agent
            - --config-file=/run/quorate/services.json
            - --listen=0.0.0.0:8500
            - --dns-listen=0.0.0.0:8600
            - --http-hosts={{ $name }},{{ $inNamespace }},{{ $inNamespace }}.svc,{{ $inNamespace }}.svc.cluster.local
            - --output=json
            {{- if .Values.tlsSecret }}
            - --ca=/run/secrets/quorate/tls/ca.crt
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
            {{- range $volume, $secret := dict "tls" .Values.tlsSecret "token" $agent.tokenSecret "default-token" $agent.defaultTokenSecret }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /run/secrets/quorate/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: services, configMap: {name: {{ $name }}}}
        {{- with .Values.tlsSecret }}
        # Only the CA. The key of the members would let a node join the cluster.
        - {name: tls, secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
        {{- range $volume, $secret := dict "token" $agent.tokenSecret "default-token" $agent.defaultTokenSecret }}
        {{- if $secret }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 288}} # 0440
        {{- end }}
        {{- end }}
{{- end }}
