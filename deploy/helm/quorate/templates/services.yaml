# For the nodes and for monitoring. It lists pods that are not ready, because nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-peers
  {{- include "quorate.metadata" . | nindent 2 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 7421, targetPort: peer }
    - { name: client, port: 7411, targetPort: client }
    - { name: http, port: 7431, targetPort: http }
---
# For clients inside Kubernetes: ready pods only.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  {{- include "quorate.metadata" . | nindent 2 }}
    app.kubernetes.io/component: client
  {{- if and .Values.service.annotations (eq .Values.service.type "ClusterIP") }}
  annotations:
    {{- toYaml .Values.service.annotations | nindent 4 }}
  {{- end }}
spec:
  type: ClusterIP
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    {{- range include "quorate.clientPorts" . | fromJsonArray }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
      {{- if and (eq .name "client") (not $.Values.tls.enabled) }}
      appProtocol: kubernetes.io/h2c
      {{- end }}
    {{- end }}
{{- if ne .Values.service.type "ClusterIP" }}
---
# For clients outside Kubernetes. It is separate, so that plain text and the management API can stay inside.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-external
  {{- include "quorate.metadata" . | nindent 2 }}
    app.kubernetes.io/component: external
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "quorate.serviceType" .Values.service | nindent 2 }}
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    {{- range include "quorate.externalPorts" . | fromJsonArray }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
      {{- with get $.Values.service.nodePorts .name }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
{{- end }}
{{- if .Values.podServices.enabled }}
{{- range $offset := until (int .Values.replicas) }}
{{- $index := add (include "quorate.firstOrdinal" $) $offset }}
{{- $pod := printf "%s-%d" (include "quorate.name" $) $index }}
---
# For clients that connect to one particular node.
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  {{- include "quorate.metadata" $ | nindent 2 }}
    app.kubernetes.io/component: pod
  {{- with $.Values.podServices.annotations }}
  annotations:
    {{- toYaml . | replace "{pod}" $pod | replace "{index}" (toString $index) | nindent 4 }}
  {{- end }}
spec:
  {{- include "quorate.serviceType" $.Values.podServices | nindent 2 }}
  selector:
    {{- include "quorate.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range include "quorate.externalPorts" $ | fromJsonArray }}
    - name: {{ .name }}
      port: {{ .port }}
      targetPort: {{ .name }}
      {{- with get $.Values.podServices.firstNodePorts .name }}
      nodePort: {{ add . $offset }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
