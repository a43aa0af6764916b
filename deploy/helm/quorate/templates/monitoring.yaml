{{- if .Values.monitoring.enabled }}
{{- with .Values.monitoring }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quorate.name" $ }}
  {{- include "quorate.metadata" $ | nindent 2 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Select the headless Service, so that pods that are not ready are scraped too.
  selector:
    matchLabels:
      {{- include "quorate.selector" $ | nindent 6 }}
      app.kubernetes.io/component: peers
  namespaceSelector: { matchNames: [{{ $.Release.Namespace }}] }
  endpoints:
    - { port: http, path: /metrics, interval: {{ .interval }}, scheme: http }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quorate.name" $ }}
  {{- include "quorate.metadata" $ | nindent 2 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $.Files.Get "files/alerts.yaml" | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" $ }}-dashboard
  {{- include "quorate.metadata" $ | nindent 2 }}
    {{- with .dashboardLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  quorate.json: |
    {{- $.Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}
