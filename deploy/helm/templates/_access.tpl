{{/* "true" if an earlier install has left claims of these members. */}}
{{- define "quorate.hasClaims" -}}
{{- $pattern := printf "^data-%s-[0-9]+$" (include "quorate.fullname" .) }}
{{- $found := "" }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $found = regexMatch $pattern .metadata.name | ternary "true" $found }}
{{- end }}
{{- $found }}
{{- end }}

{{/*
Decides how the release is secured. The result is a map:

  tls    the Secret with the members' certificate, or empty
  ca     the same if clients use TLS too, or empty
  root   the Secret with the password of root, or empty
  open   whether the members get the setting open-access

A Secret that a value names always wins. For the others:

  an installed StatefulSet         it keeps its Secrets, and gets no further ones
  openAccess                       none
  no API server to ask             refused, because each rendering would make other secrets
  old claims without NAME-root     refused, because a new password would not secure their data
  otherwise                        NAME-tls and NAME-root, which secrets.yaml makes if they are missing

A member of 0.6.0 refuses the variables of the new settings. So its release gets none, unless a value asks for one.
*/}}
{{- define "quorate.access" -}}
{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $tls := .Values.tlsSecret | default "" }}
{{- $root := .Values.rootPasswordSecret | default "" }}
{{- $isOpen := .Values.openAccess | default false }}
{{- $pod := lookup "apps/v1" "StatefulSet" $namespace $name | dig "spec" "template" "spec" dict }}
{{- if $pod }}
{{- $mounted := dict }}
{{- range $pod.volumes }}
{{- $_ := set $mounted .name (dig "secret" "secretName" "" .) }}
{{- end }}
{{- range .Values.extraVolumes }}
{{- $_ := unset $mounted .name }}
{{- end }}
{{- $oldRoot := get $mounted "root-password" }}
{{- if and $isOpen $oldRoot (not $root) }}
{{- fail "openAccess acts only on a new cluster, and this one is secured. Remove the value. To let each client in, run `quorate auth disable`" }}
{{- end }}
{{- if or $oldRoot (not $isOpen) }}
{{- $tls = $tls | default (get $mounted "tls") }}
{{- end }}
{{- $root = $root | default $oldRoot }}
{{- range (first $pod.containers).env }}
{{- $isOpen = or $isOpen (and (eq .name "QUORATE_OPEN_ACCESS") (eq $root $oldRoot)) }}
{{- end }}
{{- if and $root (not $tls) (not $isOpen) }}
{{- fail "rootPasswordSecret does not secure a running cluster. First set tlsSecret: see \"Secure an open release\" in docs/operate/kubernetes.md" }}
{{- end }}
{{- else if $isOpen }}
{{- else if not (lookup "v1" "PersistentVolumeClaim" $namespace "") }}
{{- if not (and $tls $root) }}
{{- fail "without an API server, as under `helm template`, the chart cannot keep secrets. Name your own in tlsSecret and rootPasswordSecret. Or set openAccess=true: a new cluster then serves each client, and an existing one stays as it is" }}
{{- end }}
{{- else }}
{{- $own := printf "%s-root" $name }}
{{- if and (not $root) (include "quorate.hasClaims" .) (not (lookup "v1" "Secret" $namespace $own)) }}
{{- fail (printf "the claims data-%s-* exist, but the Secret %s does not, and a new password would not secure their data. If the data has access control, or the claims are empty, name the password of root in rootPasswordSecret. Otherwise set openAccess=true" $name $own) }}
{{- end }}
{{- $tls = $tls | default (printf "%s-tls" $name) }}
{{- $root = $root | default $own }}
{{- end }}
{{- toYaml (dict "tls" $tls "ca" (eq (toString .Values.clientTls) "false" | ternary "" $tls) "root" $root "open" $isOpen) }}
{{- end }}

{{/* The hosts in the certificate that the chart makes. It has all nine possible pods, so more replicas need no new one. */}}
{{- define "quorate.hosts" -}}
{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $suffixes := list "" (printf ".%s" $namespace) (printf ".%s.svc" $namespace) (printf ".%s.svc.cluster.local" $namespace) }}
{{- with .Values.domain }}
{{- $suffixes = append $suffixes (printf ".%s" .) }}
{{- end }}
{{- /* `kubectl port-forward` needs the loopback names. */}}
{{- $hosts := concat (list "localhost" "127.0.0.1") (.Values.tlsHosts | default list) }}
{{- range $suffix := $suffixes }}
{{- $hosts = concat $hosts (list (print $name $suffix) (print $name "-members" $suffix)) }}
{{- range until 9 }}
{{- $hosts = append $hosts (printf "%s-%d.%s-members%s" $name . $name $suffix) }}
{{- end }}
{{- end }}
{{- join "," $hosts }}
{{- end }}

{{/* The Secret with the password of the agents' user. Empty if the chart gives them no account. */}}
{{- define "quorate.agentSecret" -}}
{{- if and .Values.agent.enabled (not .Values.agent.tokenSecret) (include "quorate.access" . | fromYaml).root }}
{{- $name := printf "%s-agent" (include "quorate.fullname" .) }}
{{- if not (or .Values.agent.passwordSecret (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "")) }}
{{- fail "without an API server, as under `helm template`, the chart cannot keep the agent's password. Name your own in agent.passwordSecret, or a token in agent.tokenSecret" }}
{{- end }}
{{- .Values.agent.passwordSecret | default $name }}
{{- end }}
{{- end }}

{{/* The variables with which a command in a pod reaches the members as root. Takes the result of `quorate.access`. */}}
{{- define "quorate.login" -}}
{{- if .ca }}
- {name: QUORATE_CA, value: /run/secrets/quorate/tls/ca.crt}
{{- end }}
{{- if .root }}
- {name: QUORATE_USER, value: root}
- {name: QUORATE_PASSWORD_FILE, value: /run/secrets/quorate/root-password/password}
{{- end }}
{{- end }}

{{/* The mounts for a map from the names of volumes to those of Secrets. An empty name of a Secret gives no mount. */}}
{{- define "quorate.secretMounts" -}}
{{- range $volume, $secret := . }}
{{- if $secret }}
- {name: {{ $volume }}, mountPath: /run/secrets/quorate/{{ $volume }}, readOnly: true}
{{- end }}
{{- end }}
{{- end }}

{{/* The volumes for such a map, in a pod that is no member. */}}
{{- define "quorate.clientVolumes" -}}
{{- range $volume, $secret := . }}
{{- if and $secret (eq $volume "tls") }}
# Only the CA. The key of the members would let this pod join the cluster.
- {name: tls, secret: {secretName: {{ quote $secret }}, items: [{key: ca.crt, path: ca.crt}]}}
{{- else if $secret }}
{{- $key := hasSuffix "token" $volume | ternary "token" "password" }}
- {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, items: [{key: {{ $key }}, path: {{ $key }}}], defaultMode: 288}} # 0440
{{- end }}
{{- end }}
{{- end }}
