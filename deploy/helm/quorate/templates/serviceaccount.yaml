# Nodes do not call the Kubernetes API, so they use a dedicated account without a token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "quorate.name" . }}
  {{- include "quorate.metadata" . | nindent 2 }}
automountServiceAccountToken: false
