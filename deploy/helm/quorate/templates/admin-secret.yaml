{{- if and .Values.auth.enabled .Values.auth.generateAdminPassword }}
{{- if not (lookup "v1" "Secret" .Release.Namespace .Values.auth.adminSecret) }}
# A hook is not part of the release, so an upgrade, a rollback or an uninstall never changes this Secret. The volumes outlive the
# release and hold the hash of this password.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Values.auth.adminSecret }}
  {{- include "quorate.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
type: Opaque
data:
  password: {{ randAlphaNum 32 | b64enc | quote }}
{{- end }}
{{- end }}
