{{- if and .Values.tls.enabled .Values.tls.certManager.enabled }}
{{- $name := include "quorate.name" . }}
{{- $peers := printf "%s-peers.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $external := include "quorate.externalNames" . | fromJson }}
{{- with .Values.tls.certManager }}
{{- if not $.Values.otherRegion.join }}
# An authority for this cluster only. Any certificate that it signs for a node's name counts as a node.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}
  secretName: {{ $name }}-ca
  duration: 87600h
  renewBefore: 8760h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { kind: Issuer, name: {{ $name }}-self-signed }
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  ca: { secretName: {{ $name }}-ca }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  secretName: {{ $.Values.tls.peerSecret }}
  commonName: {{ $name }}-peer
  dnsNames: [{{ printf "*.%s" $peers | quote }}]
  usages: [digital signature, server auth, client auth]
  duration: {{ .duration }}
  renewBefore: {{ .renewBefore }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef: { kind: Issuer, name: {{ $name }}-ca }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  secretName: {{ $.Values.tls.clientSecret }}
  commonName: {{ $name }}
  dnsNames:
    - {{ printf "*.%s" $peers | quote }}
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    {{- range $external.dns }}
    - {{ . | quote }}
    {{- end }}
    - localhost
  # For `kubectl exec` and `kubectl port-forward`.
  ipAddresses: {{ prepend $external.ips "127.0.0.1" | uniq | toJson }}
  usages: [digital signature, server auth]
  duration: {{ .duration }}
  renewBefore: {{ .renewBefore }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  {{- if .clientIssuer }}
  issuerRef:
    {{- toYaml .clientIssuer | nindent 4 }}
  {{- else }}
  issuerRef: { kind: Issuer, name: {{ $name }}-ca }
  {{- end }}
{{- end }}
{{- end }}
