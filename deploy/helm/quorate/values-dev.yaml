# For a laptop or a test cluster: three small nodes that may share one machine, without TLS and authentication.
insecure: true
antiAffinity: preferred
resources:
  requests: { cpu: 250m, memory: 512Mi }
  limits: { cpu: "1", memory: 512Mi }
storage:
  size: 2Gi
config:
  auto_create_topics: true
drain:
  timeoutSeconds: 30
networkPolicy:
  clients:
    - podSelector: {}
