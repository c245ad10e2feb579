{{/* The name of this chart's StatefulSet in the installed release. Empty if there is none, or no API server to ask. */}}
{{- define "quorate.installedName" -}}
{{- $found := "" }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOfRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- /* The chart of 0.4.0 set no labels. Under an alias, the chart has the name of the alias. */}}
{{- $isOfChart := eq (dig "labels" "app.kubernetes.io/name" $.Chart.Name .metadata) $.Chart.Name }}
{{- if and $isOfRelease $isOfChart (eq (first .spec.template.spec.containers).name "quorate") }}
{{- $found = .metadata.name }}
{{- end }}
{{- end }}
{{- $found }}
{{- end }}

{{/*
The name of the StatefulSet, with which all other names begin. The claims depend on it, so it must never change.
The chart of 0.4.0 took the name of the release, also as a dependency.
*/}}
{{- define "quorate.fullname" -}}
{{- $release := .Release.Name }}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride }}
{{- else if .Values.nameOverride }}
{{- eq $release .Values.nameOverride | ternary $release (printf "%s-%s" $release .Values.nameOverride) }}
{{- else if or (not (contains "/charts/" .Template.BasePath)) (eq $release .Chart.Name) }}
{{- $release }}
{{- else }}
{{- $name := printf "%s-%s" $release (kebabcase .Chart.Name) }}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- /* The chart of 0.4.0 refused `enabled`, so values with it are not from that time. */}}
{{- if not (or $claims (hasKey .Values "enabled")) }}
{{- fail (printf "set fullnameOverride: to %s if the chart of 0.4.0 has installed this release, and otherwise to %s" $release $name) }}
{{- end }}
{{- range $claims.items }}
{{- $isOld := and (eq .metadata.name (printf "data-%s-0" $release)) (eq (dig "labels" "app" "" .metadata) $release) }}
{{- if and $isOld $.Release.IsInstall }}
{{- fail (printf "set fullnameOverride: to %s if the claim %s has data of Quorate, and otherwise to %s" $release .metadata.name $name) }}
{{- end }}
{{- end }}
{{- include "quorate.installedName" . | default $name }}
{{- end }}
{{- end }}

{{/* The domain of the members' names. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.fullname" . }}-members{{ with .Values.domain }}.{{ . }}{{ end }}
{{- end }}

{{/*
The labels of an object. Takes a list: the root, and maps of further labels, of which the first wins.
No label has a version, so that a new chart alone restarts no pod. Selectors use only `app`.
*/}}
{{- define "quorate.labels" -}}
{{- $root := first . }}
{{- $labels := dict "app.kubernetes.io/name" $root.Chart.Name "app.kubernetes.io/instance" $root.Release.Name }}
{{- range append (rest .) $root.Values.commonLabels | compact }}
{{- $labels = merge $labels . }}
{{- end }}
{{- toYaml $labels }}
{{- end }}
