# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /data/quorate.toml
  value: |
    data_dir = "/var/lib/quorate"

    [listen]
    amqps = "[::]:5671"
    client = "[::]:7411"
    http = "[::]:7431"
    management = "[::]:15672"
    mqtts = "[::]:8883"
    peer = "[::]:7421"

    [log]
    filter = "info,openraft=error,h2=warn"
    format = "json"
