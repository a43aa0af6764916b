# Every value of the chart with its default. README.md explains how to install; values.schema.json rejects typos.

image:
  repository: quorate
  # Empty: the chart's appVersion.
  tag: ""
  # sha256:…; overrides the tag. Set it in production, because a tag can move between the starts of two pods.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. Nodes beyond firstNodes join the running cluster (see "Scale" in README.md).
replicas: 3
# The number of nodes that form the cluster; all of them must be up for that. Never change it after the first installation.
firstNodes: 3
# The ID of the first node. Its pod has the number below: node 11 runs in quorate-10. Never change it after the first installation.
firstNodeId: 1

# Another release that belongs to the same Quorate cluster: see STANDBY.md. Needs tls.enabled.
otherRegion:
  # The DNS domain of its pods, such as quorate-peers.quorate-west.svc.cluster.local.
  domain: ""
  # The address ranges of its pods, for the network policy.
  networks: []
  # The IDs of its nodes through which this release joins the cluster. The release then never forms a cluster, and cert-manager uses a
  # copy of the other release's Secret NAME-ca. Empty: this release forms the cluster.
  join: []

# Run one standby, which copies all data and serves no applications. Needs replicas: 1 and otherRegion.join.
standby: false
# Set this after a promotion. New pods then ignore the nodes in otherRegion.join, which may return as a separate cluster.
promoted: false

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# The name of the pods and Services. Empty: the name of the release.
nameOverride: ""

# Sections and settings of the TOML file, in addition to the chart's own. `quorate serve --print-config` lists all settings.
config:
  log:
    filter: info,openraft=error,h2=warn
    format: json

# Must be true if authentication is off. Anybody who can reach a port then has full access.
insecure: false

definitions:
  # A Secret with the key `definitions.json`, which a pod imports at its start if the file has changed. The file is applied as a
  # whole or not at all, and `quorate cluster status` says why not. Empty: none.
  secret: ""

links:
  # The hosts to which shovels and webhooks may connect, such as [rabbitmq.shop.svc:5672, "10.0.0.0/8:*"]. With networkPolicy.enabled,
  # add them to networkPolicy.egress too.
  allow: []
  # For each virtual host, a Secret whose keys its links can use as `secret:KEY`, such as {shop: shop-links}.
  secrets: {}

# The Service that routes clients to any ready node.
service:
  # LoadBalancer or NodePort adds the Service NAME-external, for clients outside Kubernetes. It then gets the other values below.
  type: ClusterIP
  annotations: {}
  # By the name of the port, such as {amqps: 30671}. Kubernetes chooses the others.
  nodePorts: {}
  # The address ranges that may use a load balancer. Empty: all.
  loadBalancerSourceRanges: []

# One more Service for each pod, so that clients outside Kubernetes can reach a particular node. Needs advertisedAddress.
podServices:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # {pod} and {index} are replaced, as in advertisedAddress.
  annotations: {}
  # The node ports of the first pod, such as {amqps: 30670}; the other pods use the following ports. Kubernetes chooses the others.
  firstNodePorts: {}
  loadBalancerSourceRanges: []

# The ports that clients outside Kubernetes may reach: amqps, amqp, mqtts, mqtt, management and client (gRPC).
# Empty: amqps, mqtts and client, or without TLS amqp, mqtt and client.
externalPorts: []

# The HOST:PORT to which a node refers clients. {pod} becomes the pod's name (quorate-0), {index} its number (0).
# Empty: the pod's name in the headless Service, which resolves only inside Kubernetes.
advertisedAddress: ""

amqp:
  # Serve RabbitMQ's client libraries: with tls.enabled on port 5671, and otherwise on port 5672.
  enabled: true
  # With tls.enabled, also serve port 5672. Passwords and messages are not encrypted there.
  allowPlaintext: false

mqtt:
  # Serve MQTT, also over WebSocket: with tls.enabled on port 8883, and otherwise on port 1883.
  enabled: true
  # With tls.enabled, also serve port 1883. Passwords and messages are not encrypted there.
  allowPlaintext: false

management:
  # Serve RabbitMQ's management API and the dashboard on port 15672.
  expose: false
  # With tls.enabled, serve that port without TLS. Passwords are not encrypted there.
  allowPlaintext: false

tls:
  # TLS for clients, and mutual TLS between nodes.
  enabled: false
  # Clients authenticate with a certificate that is signed by the ca.crt in clientSecret.
  clientCertificates: false
  # Secrets with tls.crt, tls.key and ca.crt. With certManager they are created and renewed under these names.
  clientSecret: quorate-client-tls
  peerSecret: quorate-peer-tls
  certManager:
    # Needs cert-manager in the cluster.
    enabled: true
    # The issuer for the client port, e.g. {kind: ClusterIssuer, name: company}. Empty: the chart's own authority.
    clientIssuer: {}
    # More DNS names or IP addresses that clients connect to. The hosts of advertisedAddress are added automatically.
    clientNames: []
    duration: 2160h
    renewBefore: 720h

auth:
  # Users, passwords and tokens. Needs tls.enabled.
  enabled: false
  # A Secret with the key `password`: the first password of the user `admin`. `kubectl exec` logs in with it.
  adminSecret: quorate-admin
  # Create that Secret with a random password if it does not exist. Set to false for tools that run `helm template`, such as
  # Argo CD: they cannot see that the Secret exists, and would replace the password.
  generateAdminPassword: true
  # A ConfigMap with the key `jwks.json`: the public keys that tokens are checked against. Empty: no tokens.
  jwksConfigMap: ""
  jwtIssuer: ""
  jwtAudience: ""

drain:
  # How long a terminating pod waits until the others have a majority without it. The pod keeps running while it waits, so this
  # is the time that you have to repair a broken node during a rollout. Pods do not wait when all of them are terminating.
  timeoutSeconds: 600
  # The time from the end of the drain to SIGKILL. A node stops within 10 s of SIGTERM.
  stopSeconds: 30

probes:
  # The time that a node may take to read its disk. A log of a hundred gigabytes takes minutes.
  startupSeconds: 900
  # How long a pod must be ready before a rollout replaces the next one.
  minReadySeconds: 10

# Requests equal limits, because a throttled node delays every confirm.
resources:
  requests: { cpu: "2", memory: 2Gi }
  limits: { cpu: "2", memory: 2Gi }

storage:
  size: 20Gi
  # Empty: the cluster's default. Choose a class with a fast and reliable fsync, because every confirm waits for one.
  className: ""

# required: one node per machine. preferred: nodes may share a machine, whose loss can then stop the cluster.
antiAffinity: required
# ScheduleAnyway spreads the nodes over zones where possible. DoNotSchedule always does, and needs at least three zones.
zoneSpread: ScheduleAnyway

nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

networkPolicy:
  enabled: true
  # The pods that may connect to AMQP, MQTT, the management API and gRPC.
  clients:
    - namespaceSelector: {}
      podSelector: { matchLabels: { quorate-client: "true" } }
  # The address ranges that may connect to the externalPorts if a Service is a LoadBalancer or a NodePort. Such Services often
  # replace the client's address with that of a machine, so prefer loadBalancerSourceRanges to narrow this down.
  externalClients: [0.0.0.0/0, "::/0"]
  # The pods that may connect to the HTTP port (metrics). The kubelet's probes need no rule.
  admin:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
  # Egress rules in addition to other nodes and DNS, e.g. for an OTLP collector or for links.allow.
  egress: []

monitoring:
  # ServiceMonitor, PrometheusRule and a dashboard; needs the Prometheus operator.
  enabled: false
  interval: 15s
  # Labels that your Prometheus and Grafana use to select these objects.
  labels: {}
  dashboardLabels: { grafana_dashboard: "1" }
