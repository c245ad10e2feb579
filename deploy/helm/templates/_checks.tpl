{{/* Refuses a `backup-dir` whose files would end with the pod. The deepest mount above it counts. */}}
{{- define "quorate.checkBackupDir" -}}
{{- with get (.Values.settings | default dict) "backup-dir" }}
{{- $dir := printf "%s/" (clean .) }}
{{- $lasting := list "data" }}
{{- range $.Values.extraVolumes }}
{{- if omit . "name" "emptyDir" "ephemeral" "configMap" "secret" "projected" "downwardAPI" "image" }}
{{- $lasting = append $lasting .name }}
{{- end }}
{{- end }}
{{- $deepest := "" }}
{{- $isKept := false }}
{{- range append ($.Values.extraVolumeMounts | default list) (dict "name" "data" "mountPath" "/var/lib/quorate") }}
{{- $path := printf "%s/" (clean .mountPath) }}
{{- if and (hasPrefix $path $dir) (gt (len $path) (len $deepest)) }}
{{- $deepest = $path }}
{{- $isKept = and (has .name $lasting) (not .readOnly) }}
{{- end }}
{{- end }}
{{- if not $isKept }}
{{- fail (printf "settings.backup-dir: %s is in no lasting, writable volume; mount one there with extraVolumes and extraVolumeMounts, or set backups.url" .) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Refuses values that the schema cannot judge. */}}
{{- define "quorate.checkValues" -}}
{{- $name := include "quorate.fullname" . }}
{{- if gt (len $name) 52 }}
{{- fail (printf "Kubernetes creates no pods for %s, which has more than 52 characters; set fullnameOverride" $name) }}
{{- end }}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail (printf "enabled=false needs a parent chart whose dependency has `condition: %s.enabled`" .Chart.Name) }}
{{- end }}
{{- include "quorate.checkBackupDir" . }}
{{- end }}

{{/* Refuses an upgrade that would harm the running cluster. Without an API server it sees nothing; guard.yaml needs none. */}}
{{- define "quorate.checkUpgrade" -}}
{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $installed := include "quorate.installedName" . | default $name }}
{{- if ne $installed $name }}
{{- fail (printf "the name %s would leave the data in the claims of %s behind; set fullnameOverride=%s" $name $installed $installed) }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $replicas := int $.Values.replicas }}
{{- $sick := list }}
{{- $count := int .spec.replicas }}
{{- range $ordinal := until $count }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- $isReady := false }}
{{- range lookup "v1" "Pod" $namespace $pod | dig "status" "conditions" list }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if and $isReady (ge $ordinal $replicas) }}
{{- fail (printf "replicas: %s still votes; first run `quorate member remove %s`, and wait until the pod is not ready" $pod $pod) }}
{{- end }}
{{- /* A rollout begins with the last pod, and waits for it. So that one may be sick. */}}
{{- if and (not $isReady) (lt (add1 $ordinal) (min $count $replicas)) }}
{{- $sick = append $sick $pod }}
{{- end }}
{{- end }}
{{- /* A restore changes the directory, and stops all members anyway. */}}
{{- $directory := "" }}
{{- range (first .spec.template.spec.containers).env }}
{{- $directory = eq .name "QUORATE_DATA_DIR" | ternary .value $directory }}
{{- end }}
{{- $isRestore := ne (base $directory) $.Values.storage.directory }}
{{- $strategy := $.Values.updateStrategy | default dict }}
{{- $isHeld := or (eq (toString $strategy.type) "OnDelete") (ge (int ($strategy.rollingUpdate).partition) $replicas) }}
{{- if and $sick .status.readyReplicas (not $isRestore) (not $isHeld) }}
{{- $next := "the partition 0 and updateStrategy.type=OnDelete" }}
{{- /* Helm creates a new policy only after it has changed the StatefulSet. */}}
{{- $isGuarded := false }}
{{- with include "quorate.guard" $ }}
{{- $next = "the partition 0" }}
{{- $isGuarded = lookup "admissionregistration.k8s.io/v1" "ValidatingAdmissionPolicyBinding" "" . }}
{{- end }}
{{- if or (not $isGuarded) (eq (dig "annotations" "quorate/rollout-guard" "" .metadata) "off") }}
{{- fail (printf "%s is not ready, and a rollout would stop a further member. Repair it first. If this upgrade is the repair, run it with --set updateStrategy.rollingUpdate.partition=%d, then with %s, and delete that pod" (first $sick) $replicas $next) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
