{{- /*
The Secrets that no value names. They are hooks, and are rendered only if they are missing or lack a host. So they belong to no
revision: an upgrade, a rollback and `helm uninstall` leave them as they are, like the claims whose data needs them.
*/}}
{{- define "quorate.secret" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  labels: {{- include "quorate.labels" (list .root) | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    {{- with .hosts }}
    quorate/hosts: {{ join "," . | quote }}
    {{- end }}
data:
  {{- range $key, $text := .data }}
  {{ $key }}: {{ b64enc $text }}
  {{- end }}
{{- end }}

{{- $name := include "quorate.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $access := include "quorate.access" . | fromYaml }}
{{- /* No job renews the certificates, so they last ten years. */}}
{{- $days := 3650 }}

{{- if and (eq $access.root (printf "%s-root" $name)) (not .Values.rootPasswordSecret) (not (lookup "v1" "Secret" $namespace $access.root)) }}
{{- if lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- fail (printf "the Secret %s is missing, and the cluster would not know a new password. Create it with the password of root in the entry `password`" $access.root) }}
{{- end }}
{{- include "quorate.secret" (dict "root" . "name" $access.root "data" (dict "password" (randAlphaNum 32))) }}
{{- end }}

{{- with include "quorate.agentSecret" . }}
{{- if not (or $.Values.agent.passwordSecret (lookup "v1" "Secret" $namespace .)) }}
{{- include "quorate.secret" (dict "root" $ "name" . "data" (dict "password" (randAlphaNum 32))) }}
{{- end }}
{{- end }}

{{- if and $access.root (not .Values.tlsSecret) (eq $access.tls (printf "%s-tls" $name)) }}
{{- $old := lookup "v1" "Secret" $namespace $access.tls }}
{{- /* Members and clients may still use an earlier host, so none is dropped. A Secret without the list is not the chart's. */}}
{{- $oldHosts := dig "metadata" "annotations" "quorate/hosts" "" $old | splitList "," | compact }}
{{- $hosts := include "quorate.hosts" . | splitList "," | concat $oldHosts | uniq }}
{{- if or (not $old) (and $oldHosts (ne (len $hosts) (len $oldHosts))) }}
{{- $caName := printf "%s-ca-key" $name }}
{{- $stored := (lookup "v1" "Secret" $namespace $caName).data }}
{{- $ca := "" }}
{{- if $stored }}
{{- $ca = buildCustomCert (get $stored "ca.crt") (get $stored "ca.key") }}
{{- else if $old }}
{{- fail (printf "the certificate in %s lacks %s, and the Secret %s with the key of its CA is missing. Put that Secret back, or name your own certificate in tlsSecret" $access.tls (last $hosts) $caName) }}
{{- else }}
{{- /* By this name, members know that the CA signs no other servers. */}}
{{- $ca = genCAWithKey "Quorate CA" $days (genPrivateKey "ecdsa") }}
{{- include "quorate.secret" (dict "root" . "name" $caName "data" (dict "ca.crt" $ca.Cert "ca.key" $ca.Key)) }}
{{- end }}
{{- $addresses := list }}
{{- $names := list }}
{{- range $hosts }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
{{- $member := genSignedCertWithKey $name $addresses $names $days $ca (genPrivateKey "ecdsa") }}
{{- /* An operator may have added CAs and revocation lists. */}}
{{- $trusted := dig "data" "ca.crt" "" $old | b64dec | default $ca.Cert }}
{{- $data := dict "ca.crt" $trusted "member.crt" $member.Cert "member.key" $member.Key }}
{{- include "quorate.secret" (dict "root" . "name" $access.tls "hosts" $hosts "data" $data) }}
{{- end }}
{{- end }}
