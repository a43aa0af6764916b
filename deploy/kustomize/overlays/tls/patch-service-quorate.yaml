# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /spec/ports/0/name
  value: amqps
- op: replace
  path: /spec/ports/0/port
  value: 5671
- op: replace
  path: /spec/ports/0/targetPort
  value: amqps
- op: replace
  path: /spec/ports/1/name
  value: mqtts
- op: replace
  path: /spec/ports/1/port
  value: 8883
- op: replace
  path: /spec/ports/1/targetPort
  value: mqtts
- op: replace
  path: /spec/ports/2/name
  value: management
- op: replace
  path: /spec/ports/2/port
  value: 15672
- op: replace
  path: /spec/ports/2/targetPort
  value: management
- op: remove
  path: /spec/ports/2/appProtocol
- op: add
  path: /spec/ports/-
  value:
    name: client
    port: 7411
    targetPort: client
