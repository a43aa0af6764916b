"""Checks that schemas cannot express: references between rendered Kubernetes objects, and operational best practices.

`problems()` applies every rule to the objects of one rendering of the chart. A rule is a function that yields a message for
each violation.
"""

import ipaddress
import re
import tomllib

# Created by the user or by a Helm hook, so not part of the release.
EXTERNAL_SECRETS = {"quorate-admin", "quorate-definitions", "shop-links"}
# A node exits within this many seconds of SIGTERM (crates/cli/src/commands/cluster/serve.rs).
STOP_SECONDS = 10
QUANTITY = re.compile(r"^(?:0|[1-9]\d*)(?:\.\d+)?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$")
SCALE = {None: 1, "m": 1e-3, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12} | {
    "Ki": 2**10,
    "Mi": 2**20,
    "Gi": 2**30,
    "Ti": 2**40,
}


class Objects:
    """The objects of one rendering, with shortcuts to the StatefulSet, its pod and its container."""

    def __init__(self, objects):
        self.all = list(objects)
        [self.set] = self.of("StatefulSet")
        self.template = self.set["spec"]["template"]
        self.pod = self.template["spec"]
        [self.container] = self.pod["containers"]
        self.name = self.set["metadata"]["name"]
        self.namespace = self.set["metadata"]["namespace"]
        self.ports = {p["name"]: p["containerPort"] for p in self.container["ports"]}
        self.env = {e["name"]: e.get("value") for e in self.container["env"]}
        first = self.set["spec"].get("ordinals", {}).get("start", 0)
        self.ordinals = range(first, first + self.set["spec"]["replicas"])

    def other_region(self):
        """Returns the DNS domain of another release whose certificates count as nodes, or None."""
        return self.env.get("QUORATE_TLS_PEER_NAMES", "").partition(",*.")[2] or None

    def listed_peers(self):
        """Returns the entries of QUORATE_PEERS, without those in the other region."""
        listed = self.environment(0)["QUORATE_PEERS"].split(",")
        return [peer for peer in listed if f".{self.other_region()}:" not in peer]

    def joins_other_region(self):
        return self.listed_peers() != self.environment(0)["QUORATE_PEERS"].split(",")

    def of(self, kind):
        return [o for o in self.all if o["kind"] == kind]

    def named(self, kind, name):
        return next((o for o in self.of(kind) if o["metadata"]["name"] == name), None)

    def config(self):
        """Returns the parsed quorate.toml from the ConfigMap."""
        return tomllib.loads(self.named("ConfigMap", self.name)["data"]["quorate.toml"])

    def environment(self, ordinal, zone=""):
        """Returns one pod's environment, with field references and `$(NAME)` expanded in order, as Kubernetes does."""
        fields = {
            "metadata.name": f"{self.name}-{ordinal}",
            "metadata.namespace": self.namespace,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(ordinal),
            "metadata.labels['topology.kubernetes.io/zone']": zone,
        }
        found = {}
        for entry in self.container["env"]:
            text = entry.get("value")
            if text is None:
                text = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            found[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda m: found.get(m[1], m[0]), text)
        return found


def problems(rendered):
    """Returns a message for each violation, prefixed with the name of its rule."""
    objects = Objects(rendered)
    return [f"{rule.__name__}: {message}" for rule in RULES for message in rule(objects)]


def selects(selector, labels):
    return bool(selector) and selector.items() <= labels.items()


def selectors(o):
    labels = o.template["metadata"]["labels"]
    found = [("StatefulSet", o.set["spec"]["selector"]["matchLabels"])]
    for service in o.of("Service"):
        name, selector = service["metadata"]["name"], dict(service["spec"]["selector"])
        # Kubernetes adds this label to each pod. A pod's own Service has the pod's name.
        if selector.pop("statefulset.kubernetes.io/pod-name", name) != name:
            yield f"Service {name} selects another pod"
        found.append((f"Service {name}", selector))
    budgets = o.of("PodDisruptionBudget")
    found += [("PodDisruptionBudget", b["spec"]["selector"]["matchLabels"]) for b in budgets]
    policies = o.of("NetworkPolicy")
    found += [(f"NetworkPolicy {p['metadata']['name']}", p["spec"]["podSelector"]["matchLabels"]) for p in policies]
    for constraint in o.pod["topologySpreadConstraints"]:
        found.append(("topologySpreadConstraints", constraint["labelSelector"]["matchLabels"]))
    anti = o.pod["affinity"]["podAntiAffinity"]
    for term in anti.get("requiredDuringSchedulingIgnoredDuringExecution", []):
        found.append(("podAntiAffinity", term["labelSelector"]["matchLabels"]))
    for term in anti.get("preferredDuringSchedulingIgnoredDuringExecution", []):
        found.append(("podAntiAffinity", term["podAffinityTerm"]["labelSelector"]["matchLabels"]))
    for owner, selector in found:
        if not selects(selector, labels):
            yield f"{owner} selects {selector}, pods have {labels}"
    if len(budgets) != 1:
        yield f"there are {len(budgets)} disruption budgets for one StatefulSet"


def monitors(o):
    for monitor in o.of("ServiceMonitor"):
        expected = monitor["spec"]["selector"]["matchLabels"]
        services = [s for s in o.of("Service") if selects(expected, s["metadata"]["labels"])]
        if len(services) != 1:
            yield f"the ServiceMonitor selects {len(services)} services; it needs exactly one to scrape each node once"
            continue
        ports = {p["name"] for p in services[0]["spec"]["ports"]}
        for endpoint in monitor["spec"]["endpoints"]:
            if endpoint["port"] not in ports:
                yield f"the ServiceMonitor scrapes port {endpoint['port']}, the service has {sorted(ports)}"


def namespaces(o):
    for item in o.all:
        if item["metadata"].get("namespace") != o.namespace:
            yield f"{item['kind']} {item['metadata']['name']} is in {item['metadata'].get('namespace')}"


def named_ports(o):
    used = [("service", p["targetPort"]) for s in o.of("Service") for p in s["spec"]["ports"]]
    used += [(probe, o.container[probe]["httpGet"]["port"]) for probe in PROBES]
    for policy in o.of("NetworkPolicy"):
        for rule in policy["spec"].get("ingress", []):
            used += [("network policy", p["port"]) for p in rule["ports"]]
        # A number in an egress rule is the port of another server, such as DNS.
        for rule in policy["spec"].get("egress", []):
            used += [("network policy", p["port"]) for p in rule["ports"] if isinstance(p["port"], str)]
    for owner, port in used:
        if port not in o.ports:
            yield f"a {owner} names port {port}, the container has {sorted(o.ports)}"
    for service in o.of("Service"):
        for port in service["spec"]["ports"]:
            if o.ports.get(port["targetPort"], port["port"]) != port["port"]:
                yield f"service port {port['port']} is not the container's {port['targetPort']}"


def config_ports(o):
    listen = o.config()["listen"]
    for name, port in o.ports.items():
        host, _, configured = listen[name].rpartition(":")
        if configured != str(port):
            yield f"{name} listens on {configured}, but the container declares {port}"
        if host != "[::]":
            yield f"{name} listens on {host} only"
    if set(listen) != set(o.ports):
        yield f"the file has ports {sorted(listen)}, the container {sorted(o.ports)}"


def policies_cover_ports(o):
    policies = o.of("NetworkPolicy")
    ingress = [r for p in policies for r in p["spec"].get("ingress", [])]
    for rule in ingress:
        if not rule.get("from"):
            yield f"ports {rule['ports']} accept traffic from any source"
    allowed = {p["port"] for r in ingress for p in r["ports"]}
    if allowed != set(o.ports):
        yield f"policies allow ingress to {sorted(allowed)}, but the container has {sorted(o.ports)}"
    own = o.set["spec"]["selector"]["matchLabels"]
    for rule in ingress:
        others = [f for f in rule["from"] if f.get("podSelector", {}).get("matchLabels") != own]
        if o.other_region():
            others = [f for f in others if "ipBlock" not in f]
        if any(p["port"] == "peer" for p in rule["ports"]) and others:
            yield f"the peer port is reachable from sources other than nodes: {others}"


def volumes(o):
    claims = {c["metadata"]["name"] for c in o.set["spec"]["volumeClaimTemplates"]}
    declared = {v["name"]: v for v in o.pod["volumes"]}
    mounted = {m["name"] for m in o.container["volumeMounts"]}
    if mounted != claims | set(declared):
        yield f"the mounts {sorted(mounted)} differ from the volumes {sorted(claims | set(declared))}"
    created = {c["spec"]["secretName"] for c in o.of("Certificate")} | EXTERNAL_SECRETS
    for name, volume in declared.items():
        secret = volume.get("secret", {}).get("secretName")
        if secret and secret not in created:
            yield f"the Secret {secret} of volume {name} is never created"
        config = volume.get("configMap", {}).get("name")
        if config and not o.named("ConfigMap", config):
            yield f"the ConfigMap {config} of volume {name} does not exist"
    for mount in o.container["volumeMounts"]:
        if mount.get("subPath"):
            yield f"{mount['name']} is mounted with subPath, so running pods do not see updates"
        if mount["name"] != "data" and not mount.get("readOnly"):
            yield f"{mount['name']} is writable"


def paths(o):
    """Every absolute path in the arguments, the preStop hook, the environment and the settings must be on a mounted volume."""
    mounts = [m["mountPath"] for m in o.container["volumeMounts"]]
    settings = [value for value in o.config().values() if isinstance(value, str)]
    words = [*o.container["args"], *drain(o), *(v for v in o.env.values() if v), *settings]
    for word in words:
        path = word.rpartition("=")[2] if word.startswith("--") else word
        if path.startswith("/") and path != "/quorate" and not any(path.startswith(m) for m in mounts):
            yield f"{path} is not on a mounted volume ({mounts})"


def references(o):
    if not o.named("ServiceAccount", o.pod["serviceAccountName"]):
        yield f"the ServiceAccount {o.pod['serviceAccountName']} does not exist"
    service = o.named("Service", o.set["spec"]["serviceName"])
    if not service:
        yield f"the Service {o.set['spec']['serviceName']} does not exist"
    elif service["spec"].get("clusterIP") != "None" or not service["spec"].get("publishNotReadyAddresses"):
        yield "the peers' service is not headless, or hides pods that are not ready: a cluster would never form"
    for service in o.of("Service"):
        if service["spec"].get("clusterIP") != "None" and service["spec"].get("publishNotReadyAddresses"):
            yield "clients are sent to pods that are not ready"


def parse_quantity(text):
    match = QUANTITY.match(str(text))
    return float(str(text)[: match.start(1)] if match[1] else text) * SCALE[match[1]] if match else None


def quantities(o):
    resources = o.container["resources"]
    for kind, sizes in resources.items():
        for name, text in sizes.items():
            if parse_quantity(text) is None:
                yield f"{kind} {name} {text} is not a valid quantity"
    for claim in o.set["spec"]["volumeClaimTemplates"]:
        size = claim["spec"]["resources"]["requests"]["storage"]
        if parse_quantity(size) is None:
            yield f"storage {size} is not a valid quantity"
    requests, limits = resources["requests"], resources["limits"]
    if requests["memory"] != limits["memory"]:
        yield "the memory request differs from the limit, so Kubernetes may reclaim memory"
    if (parse_quantity(requests["cpu"]) or 0) > (parse_quantity(limits["cpu"]) or 0):
        yield "the CPU request exceeds the limit"


def peers(o):
    listed = o.listed_peers()
    for ordinal, peer in enumerate(listed, o.ordinals.start):
        node, _, address = peer.partition("=")
        if node != str(ordinal + 1):
            yield f"{peer} is not node {ordinal + 1}"
        expected = f"{pod_name(o, ordinal)}:{o.ports['peer']}"
        if address != expected:
            yield f"node {node} is at {address}, not {expected}"
    if len(listed) % 2 == 0 and not o.joins_other_region():
        yield f"QUORATE_PEERS has an even number of nodes ({len(listed)})"
    replicas = o.set["spec"]["replicas"]
    if replicas < len(listed):
        yield f"QUORATE_PEERS lists {len(listed)} nodes, but there are only {replicas} replicas"
    if replicas > len(listed) and o.env.get("QUORATE_JOIN") != "true":
        yield "QUORATE_JOIN is not set, so nodes beyond the initial ones cannot join"
    for ordinal in o.ordinals:
        environment_vars = o.environment(ordinal)
        exposed = any(s["spec"].get("type", "ClusterIP") != "ClusterIP" for s in o.of("Service"))
        for name, port in [("PEER", "peer")] + ([] if exposed else [("CLIENT", "client")]):
            expected = f"{pod_name(o, ordinal)}:{o.ports[port]}"
            if environment_vars[f"QUORATE_ADVERTISE_{name}"] != expected:
                yield f"pod {ordinal} advertises {environment_vars[f'QUORATE_ADVERTISE_{name}']}, not {expected}"
        unexpanded = [n for n, v in environment_vars.items() if "$(" in v]
        if unexpanded:
            yield f"{unexpanded} refer to variables that are undefined or defined later"


def pod_name(o, ordinal):
    return f"{o.name}-{ordinal}.{o.set['spec']['serviceName']}.{o.namespace}.svc.cluster.local"


def drain(o):
    return o.container["lifecycle"]["preStop"]["exec"]["command"]


def grace(o):
    budgets = [re.fullmatch(r"--timeout=(\d+)s", word) for word in drain(o)]
    [budget] = [int(b[1]) for b in budgets if b]
    grace_seconds = o.pod["terminationGracePeriodSeconds"]
    if grace_seconds < budget + 2 * STOP_SECONDS:
        yield f"a grace period of {grace_seconds} s is too short for a drain of {budget} s plus the shutdown"
    [expires_after] = [int(word[len("--expires-after=") : -1]) for word in drain(o) if word.startswith("--expires-after=")]
    if expires_after <= grace_seconds:
        yield f"the drain slot expires after {expires_after} s, but the pod may take {grace_seconds} s to stop"
    if drain(o)[:4] != ["/quorate", "cluster", "drain", f"--as-node={o.container['args'][-1]}"]:
        yield f"the preStop hook is {drain(o)}"
    if "--unless-all-stop" not in drain(o):
        yield "the pods would wait for each other when the release is deleted"


PROBES = {"startupProbe": "/startupz", "readinessProbe": "/readyz", "livenessProbe": "/healthz"}


def probes(o):
    for probe, path in PROBES.items():
        if o.container[probe]["httpGet"]["path"] != path:
            yield f"the {probe} requests {o.container[probe]['httpGet']['path']}, not {path}"
    startup = o.container["startupProbe"]
    if startup["periodSeconds"] * startup["failureThreshold"] < 300:
        yield "the startup probe allows less than five minutes for recovery"


def stateful_set(o):
    spec = o.set["spec"]
    expected = {
        "podManagementPolicy": "Parallel",
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
    }
    for name, value in expected.items():
        if spec.get(name) != value:
            yield f"{name} is {spec.get(name)}, not {value}"
    if spec.get("minReadySeconds", 0) < 5:
        yield "minReadySeconds is below 5, so a rollout continues after a pod was only briefly ready"
    [budget] = o.of("PodDisruptionBudget")
    if budget["spec"].get("maxUnavailable") != 1:
        yield "more than one pod may be evicted at a time"
    if "checksum/config" not in o.template["metadata"].get("annotations", {}):
        yield "the pods do not restart when the configuration changes"


def hardening(o):
    pod, own = o.pod["securityContext"], o.container["securityContext"]
    checks = {
        "runs as root": pod.get("runAsNonRoot") and pod.get("runAsUser", 0) >= 10000,
        "has no seccomp profile": pod.get("seccompProfile") == {"type": "RuntimeDefault"},
        "may gain privileges": own.get("allowPrivilegeEscalation") is False,
        "has a writable root": own.get("readOnlyRootFilesystem"),
        "has capabilities": own.get("capabilities") == {"drop": ["ALL"]},
        "cannot write its volume": pod.get("fsGroup") == pod.get("runAsGroup"),
        "mounts a service account token": o.pod.get("automountServiceAccountToken") is False,
        "has service links enabled": o.pod.get("enableServiceLinks") is False,
        "is on the host's network": not o.pod.get("hostNetwork"),
    }
    yield from (message for message, good in checks.items() if not good)


def certificates(o):
    created = {c["spec"]["secretName"]: c["spec"] for c in o.of("Certificate")}
    for name, certificate in created.items():
        issuer = certificate["issuerRef"]
        if issuer["kind"] == "Issuer" and not o.named("Issuer", issuer["name"]):
            yield f"the Issuer {issuer['name']} of certificate {name} does not exist"
    for issuer in o.of("Issuer"):
        secret = issuer["spec"].get("ca", {}).get("secretName")
        # A release with later node IDs has a copy of the first release's authority.
        if secret and not created.get(secret, {}).get("isCA") and o.ordinals.start == 0:
            yield f"the Secret {secret} of Issuer {issuer['metadata']['name']} is not a CA certificate"
    mounted = {v["name"]: v["secret"]["secretName"] for v in o.pod["volumes"] if "secret" in v}
    service = f"{o.name}.{o.namespace}.svc"
    nodes = [pod_name(o, i) for i in o.ordinals]
    expected = {"peer-tls": nodes, "client-tls": [*nodes, service, f"{service}.cluster.local", "localhost", "127.0.0.1"]}
    for volume, names in expected.items():
        certificate = created.get(mounted.get(volume), None)
        if certificate:
            missing = [n for n in names if not covers(certificate, n)]
            if missing:
                yield f"the certificate of {volume} does not name {missing}"
    peer = created.get(mounted.get("peer-tls"))
    if peer and not {"server auth", "client auth"} <= set(peer["usages"]):
        yield "the peer certificate must allow both server auth and client auth"


def peer_names(o):
    """The same CA signs node and client certificates, so only certificates with a pod's name may count as nodes."""
    names = o.environment(0).get("QUORATE_TLS_PEER_NAMES")
    domains = filter(None, [pod_name(o, 0).partition(".")[2], o.other_region()])
    if "QUORATE_TLS_PEER_CA" in o.env and names != ",".join(f"*.{domain}" for domain in domains):
        yield f"QUORATE_TLS_PEER_NAMES must match only the pods, but accepts {names or 'any name'}"


def covers(certificate, name):
    """Whether a certificate is valid for a host. A wildcard matches one label (RFC 6125)."""
    try:
        ipaddress.ip_address(name)
        return name in certificate.get("ipAddresses", [])
    except ValueError:
        names = certificate.get("dnsNames", [])
        return name in names or f"*.{name.partition('.')[2]}" in names


def security(o):
    """A cluster must either be explicitly insecure, or have both TLS and authentication."""
    encrypted = {"QUORATE_TLS_CLIENT_CERT", "QUORATE_TLS_PEER_CERT", "QUORATE_TLS_PEER_CA"} <= set(o.env)
    authenticated = o.env.get("QUORATE_AUTH") == "true"
    if not (encrypted and authenticated) and o.env.get("QUORATE_INSECURE") != "true":
        yield "TLS or authentication is missing and QUORATE_INSECURE is not set, so the nodes would refuse to start"
    calls = {"QUORATE_CA": encrypted, "QUORATE_USER": authenticated, "QUORATE_PASSWORD_FILE": authenticated}
    yield from (f"`kubectl exec` lacks {name}" for name, needed in calls.items() if needed and name not in o.env)
    if encrypted and authenticated and o.env.get("QUORATE_INSECURE"):
        yield "QUORATE_INSECURE is set although TLS and authentication are enabled"


RULES = [
    selectors,
    monitors,
    namespaces,
    named_ports,
    config_ports,
    policies_cover_ports,
    volumes,
    paths,
    references,
    quantities,
    peers,
    grace,
    probes,
    stateful_set,
    hardening,
    certificates,
    peer_names,
    security,
]
