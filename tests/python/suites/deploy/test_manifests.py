"""Checks that kustomize and the chart produce the same objects, and that these are valid and consistent with each other."""

import copy
import json
import pathlib
import shutil
import subprocess
import tempfile
import unittest

import consistency
import jsonschema
import kubernetes_validate
import render
import yaml

# The oldest and the newest Kubernetes version for which schemas are available. Objects must be valid in both.
VERSIONS = ["1.31", kubernetes_validate.latest_version()]
SCHEMAS = pathlib.Path(__file__).with_name("schemas")


def rendered(directory="base", **values):
    variant = render.variants()[directory]
    return render.helm(render.merge(variant.merged(), values))


def schema_problem(item, version):
    """Returns an object's validation error, or None if it is valid. A missing schema counts as an error."""
    own = SCHEMAS / f"{item['kind'].lower()}.json"
    try:
        if own.exists():
            unknown = set(item) - {"apiVersion", "kind", "metadata", "spec"}
            assert not unknown, f"unknown fields {unknown}"
            jsonschema.validate(item["spec"], json.loads(own.read_text()))
        else:
            kubernetes_validate.validate(item, version, strict=True)
    except (jsonschema.ValidationError, kubernetes_validate.SchemaNotFoundError, AssertionError) as problem:
        return (str(problem) or repr(problem)).splitlines()[0]
    return None


class Rendered(unittest.TestCase):
    def test_committed_kustomize_files_are_up_to_date(self):
        expected = render.files()
        committed = {str(p.relative_to(render.KUSTOMIZE)) for p in render.KUSTOMIZE.rglob("*.yaml")}
        self.assertEqual(committed, set(expected), "deploy/checks/run --write")
        for name, text in expected.items():
            self.assertEqual((render.KUSTOMIZE / name).read_text(), text, f"{name}: deploy/checks/run --write")

    def test_patched_overlays_match_the_chart(self):
        for variant in [render.BASE, *render.OVERLAYS]:
            with self.subTest(variant.directory):
                self.assertEqual(build_without_kustomize(variant), render.helm(variant.merged()))

    def test_kubectl_kustomize_output_matches_the_chart(self):
        if not shutil.which("kubectl"):
            self.skipTest("kubectl is not installed: the overlays were not built with the real kustomize")
        for variant in [render.BASE, *render.OVERLAYS]:
            with self.subTest(variant.directory):
                built = kubectl_kustomize(render.KUSTOMIZE / variant.directory)
                self.assertEqual(built, render.helm(variant.merged()))
        with self.subTest("the component works with an overlay"), tempfile.TemporaryDirectory() as directory:
            shutil.copytree(render.KUSTOMIZE, directory, dirs_exist_ok=True)
            mine = pathlib.Path(directory, "mine")
            mine.mkdir()
            text = "resources: [../overlays/dev]\ncomponents: [../components/monitoring]\n"
            (mine / "kustomization.yaml").write_text(text)
            expected = rendered("overlays/dev", monitoring={"enabled": True})
            self.assertEqual(kubectl_kustomize(mine), expected)

    def test_helm_lint_passes(self):
        import helm_python

        for variant in render.variants().values():
            lint = helm_python.lint(str(render.CHART), variant.merged(), strict=True, namespace=render.NAMESPACE)
            bad = [m for m in lint.get("messages", []) if "icon" not in str(m)]
            self.assertEqual(bad, [])


def build_without_kustomize(variant):
    """Builds a variant from the committed files with a minimal reimplementation of kustomize."""
    directory = render.KUSTOMIZE / variant.directory
    kustomization = yaml.safe_load((directory / "kustomization.yaml").read_text())
    items = []
    for resource in kustomization["resources"]:
        path = directory / resource
        path = path / "resources.yaml" if path.is_dir() else path
        items += list(yaml.safe_load_all(path.read_text()))
    for patch in kustomization.get("patches", []):
        expected = (patch["target"]["kind"], patch["target"]["name"])
        [target] = [i for i in items if (i["kind"], i["metadata"]["name"]) == expected]
        for op in yaml.safe_load((directory / patch["path"]).read_text()):
            apply(target, op)
    return dict(sorted((render.key(i), i) for i in items))


def apply(target, op):
    """Applies one JSON patch operation (RFC 6902). Supports only the operations that `render.difference` produces."""
    *path, last = [p.replace("~1", "/").replace("~0", "~") for p in op["path"].split("/")[1:]]
    for part in path:
        target = target[int(part)] if isinstance(target, list) else target[part]
    if isinstance(target, list) and last == "-":
        target.append(op["value"])
    elif op["op"] == "remove":
        del target[last]
    else:
        target[int(last) if isinstance(target, list) else last] = op["value"]


def kubectl_kustomize(directory):
    built = subprocess.run(["kubectl", "kustomize", directory], capture_output=True, text=True, check=True)
    return dict(sorted((render.key(i), i) for i in yaml.safe_load_all(built.stdout)))


class Schemas(unittest.TestCase):
    def test_every_object_is_valid(self):
        for directory in render.variants():
            for item in rendered(directory).values():
                for version in VERSIONS:
                    with self.subTest(directory, item=render.key(item), version=version):
                        self.assertIsNone(schema_problem(item, version))

    def test_invalid_objects_are_rejected(self):
        objects = rendered("overlays/tls")
        item = lambda kind: copy.deepcopy(next(o for k, o in objects.items() if k[0] == kind))  # noqa: E731
        typo = item("StatefulSet")
        typo["spec"]["template"]["spec"]["containers"][0]["volumeMount"] = []
        wrong = item("PodDisruptionBudget")
        wrong["spec"]["maxUnavailable"] = True
        old = item("PodDisruptionBudget") | {"apiVersion": "policy/v1beta1"}
        certificate = item("Certificate")
        certificate["spec"]["dnsName"] = "x"
        for planted in [typo, wrong, old, certificate]:
            self.assertIsNotNone(schema_problem(planted, VERSIONS[-1]))


class Consistency(unittest.TestCase):
    def test_every_variant_is_consistent(self):
        for directory in render.variants():
            with self.subTest(directory):
                self.assertEqual(consistency.problems(rendered(directory).values()), [])

    def test_peer_list_contains_only_the_initial_nodes(self):
        for directory in render.variants():
            objects = consistency.Objects(rendered(directory).values())
            listed = objects.environment(0)["QUORATE_PEERS"].split(",")
            self.assertEqual(len(listed), objects.set["spec"]["replicas"], directory)
        scaled = rendered("overlays/tls", replicas=5)
        self.assertEqual(consistency.problems(scaled.values()), [])
        listed = consistency.Objects(scaled.values()).environment(4)["QUORATE_PEERS"].split(",")
        self.assertEqual(len(listed), 3, "scaling must not change the initial list of peers")

    def test_renamed_five_node_cluster_is_consistent(self):
        values = {"nameOverride": "orders", "firstNodes": 5, "replicas": 5, "clusterDomain": "cluster.local"}
        self.assertEqual(consistency.problems(rendered("overlays/three-zones-tls", **values).values()), [])

    def test_config_checksum_changes_with_settings_but_not_replicas(self):
        def checksum(**values):
            template = consistency.Objects(rendered("base", **values).values()).template
            return template["metadata"]["annotations"]["checksum/config"]

        self.assertNotEqual(checksum(), checksum(config={"limits": {"session_timeout_ms": 5000}}))
        self.assertEqual(checksum(), checksum(replicas=5))

    def test_zone_spread_and_anti_affinity_follow_the_values(self):
        def spread(directory):
            pod = consistency.Objects(rendered(directory).values()).pod
            [constraint] = pod["topologySpreadConstraints"]
            return constraint["whenUnsatisfiable"], list(pod["affinity"]["podAntiAffinity"])

        required = ["requiredDuringSchedulingIgnoredDuringExecution"]
        preferred = ["preferredDuringSchedulingIgnoredDuringExecution"]
        self.assertEqual(spread("overlays/three-zones"), ("DoNotSchedule", required))
        self.assertEqual(spread("base"), ("ScheduleAnyway", required))
        self.assertEqual(spread("overlays/dev"), ("ScheduleAnyway", preferred))

    def test_invalid_values_are_rejected(self):
        refused = {
            "insecure": {"insecure": False},
            "TLS without authentication": {"insecure": False, "tls": {"enabled": True}},
            "client certificates without authentication": {"tls": {"enabled": True, "clientCertificates": True}},
            "even": {"firstNodes": 2},
            "too few": {"replicas": 2},
            "typo": {"replica": 3},
            "nested typo": {"tls": {"enable": True}},
        }
        for what, values in refused.items():
            with self.subTest(what), self.assertRaises(Exception):
                rendered("base", **values)


class PlantedFaults(unittest.TestCase):
    """Tests the consistency rules themselves: each rule must detect a fault that is planted for it."""

    def setUp(self):
        values = {"monitoring": {"enabled": True}}
        self.objects = copy.deepcopy(list(rendered("overlays/three-zones-tls", **values).values()))
        self.o = consistency.Objects(self.objects)

    def assert_detected(self, rule):
        found = {problem.partition(":")[0] for problem in consistency.problems(self.objects)}
        self.assertIn(rule.__name__, found)

    def test_each_rule_detects_its_fault(self):
        c = consistency
        faults = {
            c.selectors: lambda o: o.named("Service", "quorate")["spec"]["selector"].update(x="y"),
            c.monitors: lambda o: o.of("ServiceMonitor")[0]["spec"]["endpoints"][0].update(port="web"),
            c.namespaces: lambda o: o.of("ServiceAccount")[0]["metadata"].update(namespace="default"),
            c.named_ports: lambda o: o.container["readinessProbe"]["httpGet"].update(port="web"),
            c.config_ports: lambda o: o.container["ports"][0].update(containerPort=7400),
            c.policies_cover_ports: lambda o: o.objects_remove("NetworkPolicy", "quorate-admin"),
            c.volumes: lambda o: o.pod["volumes"][0]["configMap"].update(name="other"),
            c.paths: lambda o: o.container["args"].append("/somewhere/else"),
            c.references: lambda o: o.set["spec"].update(serviceName="quorate"),
            c.quantities: lambda o: o.container["resources"]["limits"].update(memory="1GiB"),
            c.peers: lambda o: o.container["env"][3].update(value=o.env["QUORATE_PEERS"].replace("1.quor", "7.quor")),
            c.grace: lambda o: o.pod.update(terminationGracePeriodSeconds=30),
            c.probes: lambda o: o.container["livenessProbe"]["httpGet"].update(path="/readyz"),
            c.stateful_set: lambda o: o.set["spec"].update(podManagementPolicy="OrderedReady"),
            c.hardening: lambda o: o.container["securityContext"].update(readOnlyRootFilesystem=False),
            c.certificates: lambda o: o.named("Certificate", "quorate-client")["spec"].update(ipAddresses=[]),
            c.peer_names: lambda o: next(e for e in o.container["env"] if "PEER_NAMES" in e["name"]).update(name="X"),
            c.security: lambda o: o.container["env"].append({"name": "QUORATE_INSECURE", "value": "true"}),
        }
        self.assertEqual(set(faults), set(c.RULES), "every rule has a fault planted for it")
        for rule, plant in faults.items():
            with self.subTest(rule.__name__):
                self.setUp()
                self.o.objects_remove = self.remove
                plant(self.o)
                self.assert_detected(rule)

    def remove(self, kind, name):
        self.objects[:] = [o for o in self.objects if (o["kind"], o["metadata"]["name"]) != (kind, name)]


if __name__ == "__main__":
    unittest.main()
