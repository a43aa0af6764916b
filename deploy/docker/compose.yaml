# A three-node trial cluster on one machine. It has no TLS or authentication, so its ports are published only on localhost.
#
#   docker compose -f deploy/docker/compose.yaml up --build --detach
#   quorate cluster status
#
# The dashboard is at http://127.0.0.1:7441, AMQP at amqp://127.0.0.1:5672, MQTT at mqtt://127.0.0.1:1883, and the management API at
# http://127.0.0.1:15672/api.
x-environment: &environment
  QUORATE_PEERS: 1=quorate-1:7421,2=quorate-2:7421,3=quorate-3:7421
  QUORATE_INSECURE: "true"
  QUORATE_DATA_DIR: /var/lib/quorate
  QUORATE_LISTEN_CLIENT: "[::]:7411"
  QUORATE_LISTEN_PEER: "[::]:7421"
  QUORATE_LISTEN_HTTP: "[::]:7431"
  QUORATE_LISTEN_DASHBOARD: "[::]:7441"
  QUORATE_LISTEN_AMQP: "[::]:5672"
  QUORATE_LISTEN_MQTT: "[::]:1883"
  QUORATE_LISTEN_MANAGEMENT: "[::]:15672"

x-node: &node
  image: quorate:0.2.0
  build: { context: ../.., dockerfile: deploy/docker/Dockerfile }
  # Without the settings for a single node, which the image uses by default.
  command: [serve]
  restart: unless-stopped
  # A node stops within 10 s of SIGTERM.
  stop_grace_period: 20s
  user: "10001:10001"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  quorate-1:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE: 1
      QUORATE_ADVERTISE_CLIENT: quorate-1:7411
      QUORATE_ADVERTISE_DASHBOARD: http://127.0.0.1:7441
    # The `quorate` command connects to ports 7411, 7412 and 7413 by default.
    ports: ["127.0.0.1:7411:7411", "127.0.0.1:7431:7431", "127.0.0.1:7441:7441", "127.0.0.1:5672:5672", "127.0.0.1:1883:1883", "127.0.0.1:15672:15672"]
    volumes: ["data-1:/var/lib/quorate"]
  quorate-2:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE: 2
      QUORATE_ADVERTISE_CLIENT: quorate-2:7411
      QUORATE_ADVERTISE_DASHBOARD: http://127.0.0.1:7442
    ports: ["127.0.0.1:7412:7411", "127.0.0.1:7442:7441", "127.0.0.1:5673:5672", "127.0.0.1:1884:1883", "127.0.0.1:15673:15672"]
    volumes: ["data-2:/var/lib/quorate"]
  quorate-3:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE: 3
      QUORATE_ADVERTISE_CLIENT: quorate-3:7411
      QUORATE_ADVERTISE_DASHBOARD: http://127.0.0.1:7443
    ports: ["127.0.0.1:7413:7411", "127.0.0.1:7443:7441", "127.0.0.1:5674:5672", "127.0.0.1:1885:1883", "127.0.0.1:15674:15672"]
    volumes: ["data-3:/var/lib/quorate"]

volumes:
  data-1:
  data-2:
  data-3:
