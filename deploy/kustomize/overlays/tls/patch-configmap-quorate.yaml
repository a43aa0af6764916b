# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /data/quorate.toml
  value: |
    data_dir = "/var/lib/quorate"

    [listen]
    amqps = "0.0.0.0:5671"
    client = "0.0.0.0:7411"
    http = "0.0.0.0:7431"
    management = "0.0.0.0:15672"
    mqtts = "0.0.0.0:8883"
    peer = "0.0.0.0:7421"

    [log]
    filter = "info,openraft=error,h2=warn"
    format = "json"
