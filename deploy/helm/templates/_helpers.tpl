{{/* The name of the admission policy, which has no namespace. Empty if there is none. */}}
{{- define "quorate.guard" -}}
{{- /* An upgrade from 0.4.0 with --reuse-values lacks the value. */}}
{{- if and (ne (toString .Values.rolloutGuard) "false") (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- include "quorate.fullname" . }}.{{ .Release.Namespace }}.rollout
{{- end }}
{{- end }}

{{/*
Half of the requested memory, within the bounds of `memory-bytes`. The other half is for requests and watches.
Without a limit, a member would take a quarter of the node, and be the first to be evicted.
*/}}
{{- define "quorate.memoryBudget" -}}
{{- $resources := .Values.resources | default dict }}
{{- if and ($resources.requests).memory (not ($resources.limits).memory) }}
{{- $request := toString $resources.requests.memory }}
{{- $unit := regexFind "[A-Za-z]*$" $request }}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- divf (mulf (trimSuffix $unit $request) (get $units $unit)) 2 1048576 | int | max 80 | min 524288 }}MiB
{{- end }}
{{- end }}

{{/* The settings whose change restarts no member, as variables. All pods share them, so none may be free text. */}}
{{- define "quorate.cluster" -}}
{{- $name := include "quorate.fullname" . }}
{{- $domain := include "quorate.domain" . }}
{{- $members := list }}
{{- range until (int .Values.replicas) }}
{{- $members = append $members (printf "%s-%d=%s-%d.%s:2380" $name . $name . $domain) }}
{{- end -}}
QUORATE_CLUSTER: {{ join "," $members }}
# Pods that have lost their volumes must not begin an empty cluster.
QUORATE_CLUSTER_STATE: existing
{{- with include "quorate.foundBefore" . }}
QUORATE_FOUND_BEFORE: {{ quote . }}
{{- end }}
{{- end }}

{{/* The client addresses of all members. */}}
{{- define "quorate.endpoints" -}}
{{- $name := include "quorate.fullname" . }}
{{- $domain := include "quorate.domain" . }}
{{- $endpoints := list }}
{{- range until (int .Values.replicas) }}
{{- $endpoints = append $endpoints (printf "%s-%d.%s:2379" $name . $domain) }}
{{- end }}
{{- join "," $endpoints }}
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
{{- $settings := dict "log-format" "json" "metrics-listen" "0.0.0.0:2381" "data-dir" (printf "/var/lib/quorate/%s" .Values.storage.directory) }}
{{- $given := dict }}
{{- range $name, $value := .Values.settings }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := set $given $name $value }}
{{- end }}
{{- end }}
{{- range $name, $number := include "quorate.ports" . | fromYaml }}
{{- $_ := set $settings (printf "%s-listen" $name) (printf "0.0.0.0:%v" $number) }}
{{- end }}
{{- $access := include "quorate.access" . | fromYaml }}
{{- $ofCommands := list }}
{{- if $access.tls }}
{{- $_ := set $settings (empty $access.ca | ternary "peer-tls-dir" "tls-dir") "/run/secrets/quorate/tls" }}
{{- end }}
{{- if $access.ca }}
{{- $ofCommands = list "endpoints" "ca" }}
{{- end }}
{{- if $access.root }}
{{- $_ := set $settings "root-password-file" "/run/secrets/quorate/root-password/password" }}
{{- $ofCommands = concat $ofCommands (list "user" "password-file") }}
{{- end }}
{{- if $access.open }}
{{- $_ := set $settings "open-access" "on" }}
{{- end }}
{{- with .Values.backups }}
{{- with .url }}
{{- $_ := set $settings "backup-url" . }}
{{- end }}
{{- if or .url (hasKey $given "backup-url") (hasKey $given "backup-dir") }}
{{- $settings = merge $settings (dict "backup-interval-s" .interval "backup-keep" .keep) }}
{{- end }}
{{- with .recipients }}
{{- $_ := set $settings "backup-recipients" . }}
{{- end }}
{{- end }}
{{- $owned := list "name" "data-dir" "listen" "peer-listen" "advertise" "peer-advertise" "cluster" "cluster-state" "join" "observer" }}
{{- $owned = concat $owned (list "metrics-listen" "zookeeper-listen" "consul-listen" "eureka-listen" "dns-listen" "open-access" "root-password-file") }}
{{- range $name, $value := omit $given "found-before" }}
{{- if or (has $name $owned) (and (hasKey $settings $name) (ne $name "log-format")) }}
{{- fail (printf "settings.%s: the chart sets this itself; see its other values" $name) }}
{{- end }}
{{- /* YAML reads on and off as booleans. For `audit-log`, the words false and on would name a file. */}}
{{- $on := eq $name "audit-log" | ternary "stderr" "on" }}
{{- $_ := set $settings $name (kindIs "bool" $value | ternary (empty $value | ternary "off" $on) $value) }}
{{- end }}
{{- if and (hasKey $settings "backup-recipients") (not (get $settings "backup-recipients" | join "" | trim)) }}
{{- fail "settings.backup-recipients is empty, so the members would save no backup; name a key, or remove the value" }}
{{- end }}
{{- $hasBudget := or (hasKey $settings "memory-bytes") (hasKey $settings "cache-bytes") }}
{{- range .Values.extraEnv }}
{{- if hasPrefix "QUORATE_" .name }}
{{- $name := trimPrefix "QUORATE_" .name | lower | replace "_" "-" }}
{{- if or (has $name $owned) (hasKey $settings $name) (eq $name "found-before") (has $name $ofCommands) }}
{{- fail (printf "extraEnv: the chart sets %s itself; see its other values" .name) }}
{{- else if eq $name "backup-dir" }}
{{- fail "extraEnv: use settings.backup-dir, whose volume the chart checks" }}
{{- end }}
{{- $hasBudget = or $hasBudget (has $name (list "memory-bytes" "cache-bytes")) }}
{{- end }}
{{- end }}
{{- with and (not $hasBudget) (include "quorate.memoryBudget" .) }}
{{- $_ := set $settings "memory-bytes" . }}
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
{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $given := index (.Values.settings | default dict) "found-before" }}
{{- if kindIs "string" $given }}
{{- if and $given (toDate "2006-01-02T15:04:05Z07:00" (replace " " "T" $given) | unixEpoch | hasPrefix "-") }}
{{- fail (printf "settings.found-before: %s is no time such as 2027-01-31T12:00:00Z" $given) }}
{{- end }}
{{- $given }}
{{- else if .Release.IsInstall }}
{{- /* Without an API server, as in `helm template`, the lookup gives an empty map instead of a list. */}}
{{- if and (lookup "v1" "PersistentVolumeClaim" $namespace "") (not (include "quorate.hasClaims" .)) }}
{{- dateInZone "2006-01-02T15:04:05Z" (now | mustDateModify .Values.firstStartWindow) "UTC" }}
{{- end }}
{{- else if not (lookup "apps/v1" "StatefulSet" $namespace $name | dig "status" "readyReplicas" 0) }}
{{- lookup "v1" "ConfigMap" $namespace (printf "%s-cluster" $name) | dig "data" "QUORATE_FOUND_BEFORE" "" }}
{{- end }}
{{- end }}

{{/* What all pods of the chart share. */}}
{{- define "quorate.pod" -}}
enableServiceLinks: false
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
