"""The values of deploy/helm/quorate/STANDBY.md: a standby in another Kubernetes cluster, its promotion, and the way back."""

import re

import pytest
import yaml

from support.environment import ROOT

from . import consistency, render
from .binary import assert_command, effective_config
from .manifests import VERSIONS, schema_problem

PAGE = (ROOT / "deploy/helm/quorate/STANDBY.md").read_text()
STANDBY, MAIN, GROWN, RETURNED = [yaml.safe_load(text) for text in re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)]


def release(namespace, *layers):
    values = render.variants()["overlays/tls"].merged()
    for layer in layers:
        values = render.merge(values, layer)
    return consistency.Objects(render.helm(values, namespace).values())


def east(*layers):
    return release("quorate", MAIN, *layers)


def west(*layers):
    return release("quorate-west", STANDBY, *layers)


def settings(o):
    """Returns the effective configuration of each pod, by the ID of its node."""
    config = o.named("ConfigMap", o.name)["data"]["quorate.toml"]
    found = {}
    for ordinal in o.ordinals:
        status, errors, printed = effective_config(o.environment(ordinal), config)
        assert (status, errors) == (0, []), printed
        found[printed["node"]] = printed
    return found


def as_peers(nodes):
    return {f"{node}={printed['advertise']['peer']}" for node, printed in nodes.items()}


def test_every_stage_is_valid_and_consistent():
    for o in [east(), west(), west(GROWN), east(RETURNED)]:
        assert consistency.problems(o.all) == []
        for version in VERSIONS:
            assert [schema_problem(item, version) for item in o.all] == [None] * len(o.all)


def test_each_stage_joins_through_the_addresses_that_the_former_advertises():
    main, standby, grown, returned = [settings(o) for o in [east(), west(), west(GROWN), east(RETURNED)]]
    assert [list(nodes) for nodes in [standby, grown, returned]] == [[11], [11, 12, 13], [21, 22, 23]]

    assert set(standby[11]["peers"]) == as_peers(main)
    assert set(grown[12]["peers"]) == as_peers(grown), "a new pod could join the lost region"
    assert set(returned[21]["peers"]) == as_peers(grown | returned)
    assert [node["standby"] for node in [main[1], standby[11], grown[12]]] == [False, True, False]


def test_regions_accept_each_other():
    for o, other, network in [(east(), west(), "10.2.0.0/16"), (west(), east(), "10.1.0.0/16")]:
        [name] = other.named("Certificate", "quorate-peer")["spec"]["dnsNames"]
        assert name in o.environment(0)["QUORATE_TLS_PEER_NAMES"].split(",")

        policy = o.named("NetworkPolicy", "quorate-peers")["spec"]
        block = {"ipBlock": {"cidr": network}}
        assert block in policy["ingress"][0]["from"]
        [rule] = [rule for rule in policy["egress"] if block in rule.get("to", [])]
        assert [port["port"] for port in rule["ports"]] == [o.ports["peer"], o.ports["client"]]


def test_only_the_release_that_forms_the_cluster_creates_an_authority():
    created = [bool(o.named("Certificate", "quorate-ca")) for o in [east(), west(), west(GROWN), east(RETURNED)]]
    assert created == [True, False, False, False]


def test_promotion_runs_in_the_pod_of_the_standby():
    o = west()
    commands = re.findall(r"^west exec (\S+) -- /quorate (cluster recover .*)$", PAGE, re.MULTILINE)
    assert len(commands) == 2, "the page must show the plan and the promotion"

    for pod, command in commands:
        words = command.split()
        assert pod == f"{o.name}-{o.ordinals[0]}"
        assert words[words.index("--lost") + 1] == ",".join(map(str, settings(east())))
        assert words[words.index("--as-node") + 1] == o.container["args"][-1]
        assert_command(words)


def test_pod_services_and_certificates_follow_the_numbers_of_the_pods():
    services = {"enabled": True, "type": "NodePort", "firstNodePorts": {"client": 30740}}
    o = west(GROWN, {"podServices": services, "advertisedAddress": "{pod}.example.com:7411"})

    assert o.named("Service", "quorate-12")["spec"]["ports"][-1]["nodePort"] == 30742
    assert "quorate-12.example.com" in o.named("Certificate", "quorate-client")["spec"]["dnsNames"]


REFUSED_VALUES = {
    "standby needs replicas": {"replicas": 3},
    "IDs of the voters": {"otherRegion": {"join": []}},
    "node 1 is in both regions": {"firstNodeId": 1},
    "needs a domain": {"otherRegion": {"domain": ""}},
    "domain of this release": {"otherRegion": MAIN["otherRegion"]},
    "would block the other region": {"otherRegion": {"networks": []}},
    "otherRegion needs tls": {"insecure": True, "tls": {"enabled": False}, "auth": {"enabled": False}},
    "promoted needs standby: false": {"promoted": True},
}


@pytest.mark.parametrize("reason, values", REFUSED_VALUES.items(), ids=list(REFUSED_VALUES))
def test_values_that_cannot_work_are_refused(reason, values):
    with pytest.raises(Exception, match=reason):
        west(values)
