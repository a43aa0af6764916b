{{- define "quorate.secureEnv" -}}
{{- with .Values.tls }}{{ if .enabled -}}
- name: QUORATE_TLS_CLIENT_CERT
  value: /etc/quorate-tls/client/tls.crt
- name: QUORATE_TLS_CLIENT_KEY
  value: /etc/quorate-tls/client/tls.key
{{- if .clientCertificates }}
- name: QUORATE_TLS_CLIENT_CA
  value: /etc/quorate-tls/client/ca.crt
{{- end }}
- name: QUORATE_TLS_PEER_CERT
  value: /etc/quorate-tls/peer/tls.crt
- name: QUORATE_TLS_PEER_KEY
  value: /etc/quorate-tls/peer/tls.key
- name: QUORATE_TLS_PEER_CA
  value: /etc/quorate-tls/peer/ca.crt
# The same authority signs clients' certificates, so only certificates with this name count as nodes.
- name: QUORATE_TLS_PEER_NAMES
  value: "*.{{ include "quorate.peerDomain" $ }}{{ with $.Values.otherRegion.domain }},*.{{ . }}{{ end }}"
# For commands that run with `kubectl exec`.
- name: QUORATE_CA
  value: /etc/quorate-tls/client/ca.crt
{{ end }}{{ end -}}
{{- with .Values.auth }}{{ if .enabled -}}
- name: QUORATE_AUTH
  value: "true"
- name: QUORATE_AUTH_ADMIN_PASSWORD_FILE
  value: /etc/quorate-admin/password
- name: QUORATE_USER
  value: admin
- name: QUORATE_PASSWORD_FILE
  value: /etc/quorate-admin/password
{{- if .jwksConfigMap }}
- name: QUORATE_AUTH_JWKS_FILE
  value: /etc/quorate-jwks/jwks.json
- name: QUORATE_AUTH_JWT_ISSUER
  value: {{ .jwtIssuer | quote }}
- name: QUORATE_AUTH_JWT_AUDIENCE
  value: {{ .jwtAudience | quote }}
{{- end }}
{{ end }}{{ end -}}
{{- end -}}

{{/* The preStop hook: a single command, because the image has no shell. */}}
{{- define "quorate.drain" -}}
- /quorate
- cluster
- drain
- --as-node=/etc/quorate/quorate.toml
- --unless-all-stop
- --timeout={{ .Values.drain.timeoutSeconds }}s
{{/* Long enough for the drain, the stop and the start of the next pod. */}}
{{- printf "- --expires-after=%ds" (add .Values.drain.timeoutSeconds .Values.drain.stopSeconds .Values.probes.startupSeconds) }}
{{- end -}}
