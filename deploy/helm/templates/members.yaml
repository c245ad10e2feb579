{{- $name := include "quorate.fullname" . }}
{{- $domain := include "quorate.domain" . }}
{{- $ports := include "quorate.ports" . | fromYaml }}
{{- $strategy := (.Values.updateStrategy).type | default "RollingUpdate" }}
{{- include "quorate.checkValues" . }}
{{- include "quorate.checkUpgrade" . }}
{{- $access := include "quorate.access" . | fromYaml -}}
# A pod reads these settings when it starts. A change restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-cluster
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
data: {{- include "quorate.cluster" . | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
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
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
  {{- with (.Values.headlessService).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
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
  labels: {{- include "quorate.labels" (list .) | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ quote $name }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{- include "quorate.labels" (list . (dict "app" $name)) | nindent 4 }}
  annotations: {quorate/rollout-guard: {{ include "quorate.guard" . | default "off" | quote }}}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.replicas }}
  # One member alone never becomes ready, so they must start together.
  podManagementPolicy: Parallel
  # With this, the controller looks again soon after a pod has become ready. Its back-off after refusals lasts up to 17 minutes.
  minReadySeconds: 1
  updateStrategy:
    type: {{ $strategy }}
    {{- if eq $strategy "OnDelete" }}
    rollingUpdate: null
    {{- else }}
    rollingUpdate: {partition: {{ ((.Values.updateStrategy).rollingUpdate).partition | default 0 }}}
    {{- end }}
  selector:
    matchLabels: {app: {{ quote $name }}}
  template:
    metadata:
      labels: {{- include "quorate.labels" (list . (dict "app" $name) .Values.podLabels) | nindent 8 }}
      annotations:
        {{- $own := dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381" }}
        {{- merge (dict) (.Values.podAnnotations | default dict) $own | toYaml | nindent 8 }}
    spec:
      {{- /* The leader fetches the keys of the service accounts with this token. */}}
      automountServiceAccountToken: {{ not (empty .Values.serviceAccountAudience) }}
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
            {{- with include "quorate.login" $access | trim }}
            # For commands in the pod.
            {{- if $access.ca }}
            - {name: QUORATE_ENDPOINTS, value: "$(QUORATE_NAME).{{ $domain }}:2379"}
            {{- end }}
            {{- nindent 12 . }}
            {{- end }}
            # Each pod keeps the settings with which it was created. So a bad one stops only the first pod of a rollout.
            {{- range $variable, $value := include "quorate.settings" . | fromYaml }}
            - {name: {{ $variable }}, value: {{ replace "$" "$$" $value | quote }}}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom:
            {{- with .Values.extraEnvFrom }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            - configMapRef: {name: {{ $name }}-cluster}
            {{- with .Values.backups.credentialsSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
            # Exists only for a first start by hand, and for repairs. It wins over the other maps.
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
            {{- with include "quorate.secretMounts" (dict "tls" $access.tls "root-password" $access.root) | trim }}
            {{- nindent 12 . }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- range $volume, $secret := dict "tls" $access.tls "root-password" $access.root }}
        {{- if $secret }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 288}} # 0440
        {{- end }}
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
