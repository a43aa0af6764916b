# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /data/quorate.toml
  value: |
    auto_create_topics = true
    data_dir = "/var/lib/quorate"

    [limits]
    disk_free_bytes_min = 268435456

    [listen]
    amqp = "0.0.0.0:5672"
    client = "0.0.0.0:7411"
    http = "0.0.0.0:7431"
    mqtt = "0.0.0.0:1883"
    peer = "0.0.0.0:7421"

    [log]
    filter = "info,openraft=error,h2=warn"
    format = "json"
