{{- $name := .Release.Name }}
{{- $domain := include "quorate.domain" . }}
{{- $ports := include "quorate.ports" . | fromYaml }}
{{- $members := list }}
{{- range until (int .Values.replicas) }}
{{- $members = append $members (printf "%s-%d=%s-%d.%s:2380" $name . $name . $domain) }}
{{- end -}}
# A pod reads these settings when it starts. A change of the first ones restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $name }}
data:
  QUORATE_CLUSTER: {{ join "," $members }}
  # Pods that have lost their volumes must not begin an empty cluster.
  QUORATE_CLUSTER_STATE: existing
  {{- with include "quorate.foundBefore" . }}
  QUORATE_FOUND_BEFORE: {{ quote . }}
  {{- end }}
  QUORATE_DATA_DIR: /var/lib/quorate/{{ .Values.storage.directory }}
  {{- include "quorate.settings" . | trim | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
spec:
  selector: {app: {{ quote $name }}}
  ports:
    - {name: client, port: 2379}
    {{- range $port, $number := $ports }}
    - {name: {{ $port }}, port: {{ $number }}}
    {{- end }}
    {{- with $ports.dns }}
    - {name: dns-udp, port: {{ . }}, protocol: UDP}
    {{- end }}
---
# The members must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ quote $name }}}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ quote $name }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.replicas }}
  # One member alone never becomes ready, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: {{ quote $name }}}
  template:
    metadata:
      labels: {app: {{ quote $name }}}
      annotations:
        {{- $own := dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381" }}
        {{- $_ := set $own "checksum/settings" (include "quorate.settings" . | sha256sum | trunc 16) }}
        {{- merge (dict) .Values.podAnnotations $own | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with include "quorate.placement" .Values.placement | trim }}
      {{- nindent 6 . }}
      {{- end }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.placement.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" .Values.placement.topologyKey "labelSelector" (dict "matchLabels" (dict "app" $name)) }}
          {{- if .Values.placement.required }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: {{- list (dict "weight" 100 "podAffinityTerm" $term) | toYaml | nindent 12 }}
          {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          env:
            - name: QUORATE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if .Values.tlsSecret }}
            # For commands in the pod.
            - {name: QUORATE_ENDPOINTS, value: "$(QUORATE_NAME).{{ $domain }}:2379"}
            - {name: QUORATE_CA, value: /run/secrets/quorate/tls/ca.crt}
            {{- end }}
          envFrom:
            - configMapRef: {name: {{ quote $name }}}
            {{- with .Values.backups.credentialsSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
            # Exists only for a first start by hand, and for a forced cluster. Its values win.
            - configMapRef: {name: {{ $name }}-once, optional: true}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
            {{- range $port, $number := $ports }}
            - {name: {{ $port }}, containerPort: {{ $number }}}
            {{- end }}
          # An empty member answers only once it has entered its cluster. It may wait a day for that.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 43200
          # /livez needs no quorum. Otherwise the loss of one would restart the remaining members.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            # `quorate snapshot verify` unpacks there.
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /run/secrets/quorate/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with .Values.tlsSecret }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 288}} # 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
