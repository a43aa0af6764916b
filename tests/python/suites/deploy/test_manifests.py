"""Checks that kustomize and the chart produce the same objects, and that these are valid and consistent with each other."""

import copy
import os
import pathlib
import shutil
import subprocess
import sys

import helm_python
import pytest
import yaml

from . import consistency, render
from .manifests import VERSIONS, rendered, schema_problem


def test_committed_kustomize_files_are_up_to_date():
    if os.environ.get("QUORATE_BLESS"):
        render.write()

    expected = render.files()
    committed = {str(p.relative_to(render.KUSTOMIZE)) for p in render.KUSTOMIZE.rglob("*.yaml")}
    assert committed == set(expected), "run with QUORATE_BLESS=1"
    for name, text in expected.items():
        assert (render.KUSTOMIZE / name).read_text() == text, f"{name}: run with QUORATE_BLESS=1"


@pytest.mark.parametrize("variant", [render.BASE, *render.OVERLAYS], ids=lambda variant: variant.directory)
def test_patched_overlays_match_the_chart(variant):
    assert build_without_kustomize(variant) == render.helm(variant.merged())


@pytest.mark.needs("kubectl")
@pytest.mark.parametrize("variant", [render.BASE, *render.OVERLAYS], ids=lambda variant: variant.directory)
def test_kubectl_kustomize_output_matches_the_chart(variant):
    built = kubectl_kustomize(render.KUSTOMIZE / variant.directory)
    assert built == render.helm(variant.merged())


@pytest.mark.needs("kubectl")
def test_monitoring_component_works_with_an_overlay(tmp_path):
    shutil.copytree(render.KUSTOMIZE, tmp_path, dirs_exist_ok=True)
    mine = tmp_path / "mine"
    mine.mkdir()
    (mine / "kustomization.yaml").write_text("resources: [../overlays/dev]\ncomponents: [../components/monitoring]\n")

    assert kubectl_kustomize(mine) == rendered("overlays/dev", monitoring={"enabled": True})


def test_checkov_finds_no_insecure_setting(tmp_path):
    render.dump_all(tmp_path)
    command = [pathlib.Path(sys.executable).with_name("checkov"), "--config-file", "checkov.yaml"]
    command += ["--directory", tmp_path, "--directory", render.DEPLOY / "docker"]

    subprocess.run(command, cwd=pathlib.Path(__file__).parent, check=True)


@pytest.mark.parametrize("variant", render.variants().values(), ids=lambda variant: variant.directory)
def test_helm_lint_passes(variant):
    lint = helm_python.lint(str(render.CHART), variant.merged(), strict=True, namespace=render.NAMESPACE)
    bad = [m for m in lint.get("messages", []) if "icon" not in str(m)]
    assert bad == []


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


@pytest.mark.parametrize("directory", render.variants())
def test_every_object_is_valid(directory):
    for item in rendered(directory).values():
        for version in VERSIONS:
            assert schema_problem(item, version) is None, render.key(item)


def test_invalid_objects_are_rejected():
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
        assert schema_problem(planted, VERSIONS[-1]) is not None


@pytest.mark.parametrize("directory", render.variants())
def test_every_variant_is_consistent(directory):
    assert consistency.problems(rendered(directory).values()) == []


def test_peer_list_contains_only_the_initial_nodes():
    for directory in render.variants():
        objects = consistency.Objects(rendered(directory).values())
        listed = objects.environment(0)["QUORATE_PEERS"].split(",")
        assert len(listed) == objects.set["spec"]["replicas"], directory
    scaled = rendered("overlays/tls", replicas=5)
    assert consistency.problems(scaled.values()) == []
    listed = consistency.Objects(scaled.values()).environment(4)["QUORATE_PEERS"].split(",")
    assert len(listed) == 3, "scaling must not change the initial list of peers"


def test_renamed_five_node_cluster_is_consistent():
    values = {"nameOverride": "orders", "firstNodes": 5, "replicas": 5, "clusterDomain": "cluster.local"}
    assert consistency.problems(rendered("overlays/three-zones-tls", **values).values()) == []


def test_config_checksum_changes_with_settings_but_not_replicas():
    def checksum(**values):
        template = consistency.Objects(rendered("base", **values).values()).template
        return template["metadata"]["annotations"]["checksum/config"]

    assert checksum() != checksum(config={"limits": {"session_timeout_ms": 5000}})
    assert checksum() == checksum(replicas=5)


def test_zone_spread_and_anti_affinity_follow_the_values():
    def spread(directory):
        pod = consistency.Objects(rendered(directory).values()).pod
        [constraint] = pod["topologySpreadConstraints"]
        return constraint["whenUnsatisfiable"], list(pod["affinity"]["podAntiAffinity"])

    required = ["requiredDuringSchedulingIgnoredDuringExecution"]
    preferred = ["preferredDuringSchedulingIgnoredDuringExecution"]
    assert spread("overlays/three-zones") == ("DoNotSchedule", required)
    assert spread("base") == ("ScheduleAnyway", required)
    assert spread("overlays/dev") == ("ScheduleAnyway", preferred)


INVALID_VALUES = {
    "insecure": {"insecure": False},
    "TLS without authentication": {"insecure": False, "tls": {"enabled": True}},
    "client certificates without authentication": {"tls": {"enabled": True, "clientCertificates": True}},
    "even": {"firstNodes": 2},
    "one grown to two": {"firstNodes": 1, "replicas": 2},
    "too few": {"replicas": 2},
    "typo": {"replica": 3},
    "nested typo": {"tls": {"enable": True}},
}


@pytest.mark.parametrize("values", INVALID_VALUES.values(), ids=list(INVALID_VALUES))
def test_invalid_values_are_rejected(values):
    with pytest.raises(Exception):
        rendered("base", **values)


# A fault for each consistency rule, to test the rules themselves.
FAULTS = {
    consistency.selectors: lambda o: o.named("Service", "quorate")["spec"]["selector"].update(x="y"),
    consistency.monitors: lambda o: o.of("ServiceMonitor")[0]["spec"]["endpoints"][0].update(port="web"),
    consistency.namespaces: lambda o: o.of("ServiceAccount")[0]["metadata"].update(namespace="default"),
    consistency.named_ports: lambda o: o.container["readinessProbe"]["httpGet"].update(port="web"),
    consistency.config_ports: lambda o: o.container["ports"][0].update(containerPort=7400),
    consistency.policies_cover_ports: lambda o: o.all.remove(o.named("NetworkPolicy", "quorate-admin")),
    consistency.volumes: lambda o: o.pod["volumes"][0]["configMap"].update(name="other"),
    consistency.paths: lambda o: o.container["args"].append("/somewhere/else"),
    consistency.references: lambda o: o.set["spec"].update(serviceName="quorate"),
    consistency.quantities: lambda o: o.container["resources"]["limits"].update(memory="1GiB"),
    consistency.peers: lambda o: o.container["env"][3].update(value=o.env["QUORATE_PEERS"].replace("1.quor", "7.quor")),
    consistency.grace: lambda o: o.pod.update(terminationGracePeriodSeconds=30),
    consistency.probes: lambda o: o.container["livenessProbe"]["httpGet"].update(path="/readyz"),
    consistency.stateful_set: lambda o: o.set["spec"].update(podManagementPolicy="OrderedReady"),
    consistency.hardening: lambda o: o.container["securityContext"].update(readOnlyRootFilesystem=False),
    consistency.certificates: lambda o: o.named("Certificate", "quorate-client")["spec"].update(ipAddresses=[]),
    consistency.peer_names: lambda o: next(e for e in o.container["env"] if "PEER_NAMES" in e["name"]).update(name="X"),
    consistency.security: lambda o: o.container["env"].append({"name": "QUORATE_INSECURE", "value": "true"}),
}


def test_every_rule_has_a_fault():
    assert set(FAULTS) == set(consistency.RULES)


@pytest.mark.parametrize("rule", FAULTS)
def test_rule_detects_its_fault(rule):
    objects = consistency.Objects(rendered("overlays/three-zones-tls", monitoring={"enabled": True}).values())

    FAULTS[rule](objects)

    assert rule.__name__ in {problem.partition(":")[0] for problem in consistency.problems(objects.all)}
