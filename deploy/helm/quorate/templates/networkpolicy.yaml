{{- if .Values.networkPolicy.enabled }}
{{- with .Values.networkPolicy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" $ }}-clients
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quorate.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        {{- toYaml .clients | nindent 8 }}
      ports:
        {{- range include "quorate.clientPorts" $ | fromJsonArray }}
        - { protocol: TCP, port: {{ .name }} }
        {{- end }}
    {{- if and (include "quorate.exposed" $) .externalClients }}
    - from:
        {{- range .externalClients }}
        - ipBlock: { cidr: {{ . | quote }} }
        {{- end }}
      ports:
        {{- range include "quorate.externalPorts" $ | fromJsonArray }}
        - { protocol: TCP, port: {{ .name }} }
        {{- end }}
    {{- end }}
---
# Nodes reach each other on both ports, and only nodes reach the peer port. A node may connect only to other nodes and to DNS.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" $ }}-peers
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quorate.selector" $ | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "quorate.selector" $ | nindent 14 }}
        {{- range $.Values.otherRegion.networks }}
        - ipBlock: { cidr: {{ . | quote }} }
        {{- end }}
      ports:
        - { protocol: TCP, port: peer }
        - { protocol: TCP, port: client }
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "quorate.selector" $ | nindent 14 }}
      ports:
        - { protocol: TCP, port: peer }
        - { protocol: TCP, port: client }
    {{- with $.Values.otherRegion.networks }}
    # Kubernetes knows the names of ports only for its own pods.
    - to:
        {{- range . }}
        - ipBlock: { cidr: {{ . | quote }} }
        {{- end }}
      ports:
        - { protocol: TCP, port: 7421 }
        - { protocol: TCP, port: 7411 }
    {{- end }}
    - ports:
        - { protocol: UDP, port: 53 }
        - { protocol: TCP, port: 53 }
    {{- with .egress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" $ }}-admin
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quorate.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        {{- toYaml .admin | nindent 8 }}
      ports:
        - { protocol: TCP, port: http }
{{- end }}
{{- end }}
