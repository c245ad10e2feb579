{{/* The domain of the members' names. */}}
{{- define "quorate.domain" -}}
{{ .Release.Name }}-members{{ with .Values.domain }}.{{ . }}{{ end }}
{{- end }}

{{/* The ports that `ports` has turned on, by name. */}}
{{- define "quorate.ports" -}}
{{- range $name, $number := dict "zookeeper" 2181 "consul" 8500 "eureka" 8761 "dns" 8600 }}
{{- if get $.Values.ports $name }}
{{ $name }}: {{ $number }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings whose change restarts the members, as variables. */}}
{{- define "quorate.settings" -}}
{{- $settings := dict "log-format" "json" "metrics-listen" "0.0.0.0:2381" }}
{{- range $name, $number := include "quorate.ports" . | fromYaml }}
{{- $_ := set $settings (printf "%s-listen" $name) (printf "0.0.0.0:%v" $number) }}
{{- end }}
{{- if .Values.tlsSecret }}
{{- $_ := set $settings "tls-dir" "/run/secrets/quorate/tls" }}
{{- end }}
{{- with .Values.backups }}
{{- with .url }}
{{- $_ := set $settings "backup-url" . }}
{{- end }}
{{- if or .url (hasKey $.Values.settings "backup-dir") }}
{{- $settings = merge $settings (dict "backup-interval-s" .interval "backup-keep" .keep) }}
{{- end }}
{{- with .recipients }}
{{- $_ := set $settings "backup-recipients" . }}
{{- end }}
{{- end }}
{{- $owned := list "name" "data-dir" "listen" "peer-listen" "advertise" "peer-advertise" "cluster" "cluster-state" "join" "observer" }}
{{- $owned = concat $owned (list "metrics-listen" "zookeeper-listen" "consul-listen" "eureka-listen" "dns-listen") }}
{{- range $name, $value := omit .Values.settings "found-before" }}
{{- if or (has $name $owned) (and (hasKey $settings $name) (ne $name "log-format")) }}
{{- fail (printf "settings.%s: the chart sets this itself; see its other values" $name) }}
{{- end }}
{{- /* YAML reads on and off as booleans. For `audit-log`, the words false and on would name a file. */}}
{{- $on := eq $name "audit-log" | ternary "stderr" "on" }}
{{- $_ := set $settings $name (kindIs "bool" $value | ternary (empty $value | ternary "off" $on) $value) }}
{{- end }}
{{- with get $settings "backup-dir" }}
{{- $dir := printf "%s/" (clean .) }}
{{- $isKept := hasPrefix "/var/lib/quorate/" $dir }}
{{- range $.Values.extraVolumeMounts }}
{{- $isKept = or $isKept (hasPrefix (printf "%s/" (clean .mountPath)) $dir) }}
{{- end }}
{{- if not $isKept }}
{{- fail (printf "settings.backup-dir: %s is in no lasting volume; mount one there with extraVolumeMounts, or set backups.url" .) }}
{{- end }}
{{- end }}
{{- range $name, $value := $settings }}
{{- /* Helm reads numbers as floats, and would print a large one with an exponent. */}}
{{- $text := kindIs "slice" $value | ternary (join "," $value) (kindIs "string" $value | ternary $value (toJson $value)) }}
QUORATE_{{ $name | upper | replace "-" "_" }}: {{ quote $text }}
{{- end }}
{{- end }}

{{/*
Until this time, empty members may begin the cluster. A time ends by itself, also when `helm rollback` brings it back.
Only an install that finds no old volumes sets it. An upgrade keeps it until a member is ready.
*/}}
{{- define "quorate.foundBefore" -}}
{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- if hasKey .Values.settings "found-before" }}
{{- get .Values.settings "found-before" }}
{{- else if .Release.IsInstall }}
{{- /* Without an API server, as in `helm template`, the lookup gives an empty map instead of a list. */}}
{{- $claims := lookup "v1" "PersistentVolumeClaim" $namespace "" }}
{{- $isNew := not (empty $claims) }}
{{- range $claims.items }}
{{- $isNew = and $isNew (not (regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name)) }}
{{- end }}
{{- if $isNew }}
{{- dateInZone "2006-01-02T15:04:05Z" (now | mustDateModify .Values.firstStartWindow) "UTC" }}
{{- end }}
{{- else if not (lookup "apps/v1" "StatefulSet" $namespace $name | dig "status" "readyReplicas" 0) }}
{{- lookup "v1" "ConfigMap" $namespace $name | dig "data" "QUORATE_FOUND_BEFORE" "" }}
{{- end }}
{{- end }}

{{/* What the pods of members and of agents share. */}}
{{- define "quorate.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "quorate.container" -}}
image: {{ quote .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "quorate.placement" -}}
{{- with .nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
