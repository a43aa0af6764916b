# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: remove
  path: /spec/ingress/0/from/0/namespaceSelector
- op: remove
  path: /spec/ingress/0/from/0/podSelector/matchLabels
