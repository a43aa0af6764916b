# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /data/quorate.toml
  value: |
    auto_create_topics = true
    data_dir = "/var/lib/quorate"

    [listen]
    amqp = "[::]:5672"
    client = "[::]:7411"
    http = "[::]:7431"
    mqtt = "[::]:1883"
    peer = "[::]:7421"

    [log]
    filter = "info,openraft=error,h2=warn"
    format = "json"
