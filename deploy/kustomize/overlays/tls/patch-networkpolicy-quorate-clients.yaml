# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /spec/ingress/0/ports/0/port
  value: amqps
- op: replace
  path: /spec/ingress/0/ports/1/port
  value: mqtts
- op: replace
  path: /spec/ingress/0/ports/2/port
  value: management
- op: add
  path: /spec/ingress/0/ports/-
  value:
    protocol: TCP
    port: client
