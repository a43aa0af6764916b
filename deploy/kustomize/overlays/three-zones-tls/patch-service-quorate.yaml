# Rendered from deploy/helm/quorate by `deploy/checks/run --write`: change the chart, not this file.
- op: remove
  path: /spec/ports/0/appProtocol
- op: replace
  path: /spec/ports/1/name
  value: amqps
- op: replace
  path: /spec/ports/1/port
  value: 5671
- op: replace
  path: /spec/ports/1/targetPort
  value: amqps
- op: add
  path: /spec/ports/-
  value:
    name: management
    port: 15672
    targetPort: management
