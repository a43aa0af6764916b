"""The values of docs/operations/standby.md: a standby in another Kubernetes cluster, its promotion, and the way back."""

import re
import unittest

import consistency
import render
import yaml
from test_manifests import VERSIONS, schema_problem
from test_settings import assert_command, effective_config

PAGE = (render.DEPLOY.parent / "docs" / "operations" / "standby.md").read_text()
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


class Standby(unittest.TestCase):
    def test_every_stage_is_valid_and_consistent(self):
        for o in [east(), west(), west(GROWN), east(RETURNED)]:
            self.assertEqual(consistency.problems(o.all), [])
            for version in VERSIONS:
                self.assertEqual([schema_problem(item, version) for item in o.all], [None] * len(o.all))

    def test_each_stage_joins_through_the_addresses_that_the_former_advertises(self):
        main, standby, grown, returned = [settings(o) for o in [east(), west(), west(GROWN), east(RETURNED)]]
        self.assertEqual([list(nodes) for nodes in [standby, grown, returned]], [[11], [11, 12, 13], [21, 22, 23]])

        self.assertEqual(set(standby[11]["peers"]), as_peers(main))
        self.assertEqual(set(grown[12]["peers"]), as_peers(grown), "a new pod could join the lost region")
        self.assertEqual(set(returned[21]["peers"]), as_peers(grown | returned))
        self.assertEqual([node["standby"] for node in [main[1], standby[11], grown[12]]], [False, True, False])

    def test_regions_accept_each_other(self):
        for o, other, network in [(east(), west(), "10.2.0.0/16"), (west(), east(), "10.1.0.0/16")]:
            [name] = other.named("Certificate", "quorate-peer")["spec"]["dnsNames"]
            self.assertIn(name, o.environment(0)["QUORATE_TLS_PEER_NAMES"].split(","))

            policy = o.named("NetworkPolicy", "quorate-peers")["spec"]
            block = {"ipBlock": {"cidr": network}}
            self.assertIn(block, policy["ingress"][0]["from"])
            [rule] = [rule for rule in policy["egress"] if block in rule.get("to", [])]
            self.assertEqual([port["port"] for port in rule["ports"]], [o.ports["peer"], o.ports["client"]])

    def test_only_the_release_that_forms_the_cluster_creates_an_authority(self):
        created = [bool(o.named("Certificate", "quorate-ca")) for o in [east(), west(), west(GROWN), east(RETURNED)]]
        self.assertEqual(created, [True, False, False, False])

    def test_standby_is_stopped_before_any_job_runs(self):
        o = west({"promotion": "stop"})
        self.assertEqual((o.set["spec"]["replicas"], list(o.of("Job"))), (0, []))

    def test_promotion_runs_on_the_volume_of_the_stopped_standby(self):
        for step, flags in {"plan": [], "apply": ["--yes"], "start-empty": ["--yes", "--start-empty"]}.items():
            o = west({"promotion": step})
            job = o.named("Job", f"quorate-promotion-{step}")
            template = job["spec"]["template"]
            [container] = template["spec"]["containers"]

            self.assertEqual(o.set["spec"]["replicas"], 0)
            self.assertEqual([schema_problem(job, version) for version in VERSIONS], [None] * len(VERSIONS))
            self.assertEqual(template["spec"]["volumes"][0]["persistentVolumeClaim"], {"claimName": "data-quorate-10"})
            self.assertEqual(template["spec"]["securityContext"], o.pod["securityContext"])
            self.assertEqual(template["metadata"]["labels"], o.template["metadata"]["labels"])
            self.assertEqual(container["volumeMounts"][0], o.container["volumeMounts"][0])
            self.assertEqual(container["args"], ["cluster", "recover", f"--data-dir={o.config()['data_dir']}", *flags])
            assert_command(self, container["args"])

    def test_pod_services_and_certificates_follow_the_numbers_of_the_pods(self):
        services = {"enabled": True, "type": "NodePort", "firstNodePorts": {"client": 30740}}
        o = west(GROWN, {"podServices": services, "advertisedAddress": "{pod}.example.com:7411"})

        self.assertEqual(o.named("Service", "quorate-12")["spec"]["ports"][-1]["nodePort"], 30742)
        self.assertIn("quorate-12.example.com", o.named("Certificate", "quorate-client")["spec"]["dnsNames"])

    def test_values_that_cannot_work_are_refused(self):
        refused = {
            "standby needs replicas": {"replicas": 3},
            "IDs of the voters": {"otherRegion": {"join": []}},
            "node 1 is in both regions": {"firstNodeId": 1},
            "needs a domain": {"otherRegion": {"domain": ""}},
            "domain of this release": {"otherRegion": MAIN["otherRegion"]},
            "would block the other region": {"otherRegion": {"networks": []}},
            "otherRegion needs tls": {"insecure": True, "tls": {"enabled": False}, "auth": {"enabled": False}},
            "promoted needs standby: false": {"promoted": True},
            "only to a standby": GROWN | {"promotion": "apply"},
        }
        for reason, values in refused.items():
            with self.subTest(reason), self.assertRaisesRegex(Exception, reason):
                west(values)


if __name__ == "__main__":
    unittest.main()
