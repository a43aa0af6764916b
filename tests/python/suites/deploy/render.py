"""Renders the Helm chart and generates deploy/kustomize from the result. The chart is the single source of truth.

A variant is a set of chart values with a corresponding kustomize directory. The base contains the rendered objects of one
variant. An overlay contains another variant's differences from the base: JSON patches (RFC 6902) and additional objects.
"""

import copy
import pathlib
from dataclasses import dataclass, field

import helm_python
import yaml

from support.environment import ROOT

DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm" / "quorate"
KUSTOMIZE = DEPLOY / "kustomize"
RELEASE = "quorate"
NAMESPACE = "quorate"
HEADER = "# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.\n"


@dataclass
class Variant:
    """A set of chart values and the kustomize directory that is generated from it."""

    directory: str
    files: list = field(default_factory=list)
    values: dict = field(default_factory=dict)
    about: str = ""

    def merged(self):
        values = {}
        for name in self.files:
            values = merge(values, yaml.safe_load((CHART / name).read_text()))
        return merge(values, self.values)


# Files in a repository must not contain a password, so users of kustomize create the Secret themselves.
OWN_PASSWORD = {"auth": {"generateAdminPassword": False}}
MANAGEMENT = {"management": {"expose": True}}
BASE = Variant("base", values={"insecure": True}, about="Three nodes, without encryption and authentication.")
OVERLAYS = [
    Variant("overlays/dev", ["values-dev.yaml"], about="Three small nodes that may share one machine."),
    Variant(
        "overlays/three-zones",
        ["values-three-zones.yaml"],
        {"insecure": True},
        "One node in each of three zones, without encryption and authentication.",
    ),
    Variant(
        "overlays/tls",
        ["values-tls.yaml"],
        OWN_PASSWORD | MANAGEMENT,
        about="Encrypted and authenticated; needs cert-manager.",
    ),
    Variant(
        "overlays/three-zones-tls",
        ["values-three-zones.yaml", "values-tls.yaml"],
        OWN_PASSWORD | MANAGEMENT,
        about="One node in each of three zones, encrypted and authenticated; needs cert-manager.",
    ),
]
MONITORING = Variant(
    "components/monitoring",
    values={"insecure": True, "monitoring": {"enabled": True}},
    about="Scraping, alerts and a dashboard for any of the overlays; needs the Prometheus operator.",
)


def variants():
    """Returns all variants, keyed by directory."""
    return {v.directory: v for v in [BASE, *OVERLAYS, MONITORING]}


def merge(lower, upper):
    """Merges values as Helm does: maps are merged key by key, and all other values are replaced."""
    merged = copy.deepcopy(lower)
    for key, value in upper.items():
        both = isinstance(value, dict) and isinstance(merged.get(key), dict)
        merged[key] = merge(merged[key], value) if both else copy.deepcopy(value)
    return merged


def helm(values, namespace=NAMESPACE):
    """Renders the chart with these values. Returns the objects, indexed and sorted by `key`."""
    with helm_python.Chart.load(str(CHART)) as chart:
        texts = chart.render(values, name=RELEASE, namespace=namespace)
    found = {}
    for name, text in texts.items():
        if name.endswith(".yaml"):
            for item in yaml.safe_load_all(text):
                if item:
                    assert key(item) not in found, f"{key(item)} is rendered twice"
                    found[key(item)] = item
    return dict(sorted(found.items()))


def key(item):
    """Returns the unique key of a Kubernetes object."""
    return (item["kind"], item["metadata"]["name"], item["apiVersion"])


class Dumper(yaml.SafeDumper):
    """A YAML dumper that writes multi-line strings as blocks and indents lists below their key."""

    def increase_indent(self, flow=False, indentless=False):
        return super().increase_indent(flow, False)

    def ignore_aliases(self, data):
        return True


def _text(dumper, text):
    style = "|" if "\n" in text else None
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


Dumper.add_representer(str, _text)


def dump(*documents):
    """Serializes the documents as one YAML stream."""
    return yaml.dump_all(documents, Dumper=Dumper, sort_keys=False, width=120)


def escaped(part):
    """Escapes one segment of a JSON pointer (RFC 6901)."""
    return str(part).replace("~", "~0").replace("/", "~1")


def difference(old, new, path=""):
    """Returns the JSON patch operations that turn `old` into `new`."""
    if old == new:
        return []
    if isinstance(old, dict) and isinstance(new, dict):
        return _difference_of_maps(old, new, path)
    if isinstance(old, list) and isinstance(new, list) and len(old) <= len(new):
        changed = [op for i, item in enumerate(old) for op in difference(item, new[i], f"{path}/{i}")]
        return changed + [{"op": "add", "path": f"{path}/-", "value": item} for item in new[len(old) :]]
    return [{"op": "replace", "path": path, "value": new}]


def _difference_of_maps(old, new, path):
    ops = []
    for name in [*old, *(name for name in new if name not in old)]:
        at = f"{path}/{escaped(name)}"
        if name not in new:
            ops.append({"op": "remove", "path": at})
        elif name not in old:
            ops.append({"op": "add", "path": at, "value": new[name]})
        else:
            ops.extend(difference(old[name], new[name], at))
    return ops


def files_of_base():
    """Returns the contents of the base's files, keyed by their path below deploy/kustomize."""
    kustomization = {
        "apiVersion": "kustomize.config.k8s.io/v1beta1",
        "kind": "Kustomization",
        "resources": ["resources.yaml"],
    }
    return {
        f"{BASE.directory}/kustomization.yaml": _about(BASE) + dump(kustomization),
        f"{BASE.directory}/resources.yaml": HEADER + dump(*helm(BASE.merged()).values()),
    }


def _about(variant):
    return f"{HEADER}# {variant.about}\n"


def files_of_overlay(variant, base):
    """Returns the files of an overlay: patches for objects of the base, and additional objects."""
    expected = helm(variant.merged())
    missing = [k for k in base if k not in expected]
    assert not missing, f"{variant.directory} lacks {missing}: an overlay cannot remove objects"
    added = [item for k, item in expected.items() if k not in base]
    files, patches = {}, []
    for k, item in expected.items():
        ops = difference(base[k], item) if k in base else []
        if ops:
            name = f"patch-{k[0].lower()}-{k[1]}.yaml"
            files[f"{variant.directory}/{name}"] = HEADER + dump(ops)
            patches.append({"path": name, "target": {"kind": k[0], "name": k[1]}})
    component = variant is MONITORING
    version = "v1alpha1" if component else "v1beta1"
    kustomization = {
        "apiVersion": f"kustomize.config.k8s.io/{version}",
        "kind": "Component" if component else "Kustomization",
        "resources": ([] if component else ["../../base"]) + (["resources.yaml"] if added else []),
    }
    assert not (component and patches), "a component must not have patches, because it has to work with every overlay"
    if patches:
        kustomization["patches"] = patches
    if added:
        files[f"{variant.directory}/resources.yaml"] = HEADER + dump(*added)
    files[f"{variant.directory}/kustomization.yaml"] = _about(variant) + dump(kustomization)
    return files


def files():
    """Returns the expected contents of all files in deploy/kustomize, keyed by path."""
    base = helm(BASE.merged())
    found = files_of_base()
    for variant in [*OVERLAYS, MONITORING]:
        found.update(files_of_overlay(variant, base))
    return found


def write():
    """Regenerates deploy/kustomize and deletes obsolete files."""
    expected = files()
    for path in KUSTOMIZE.rglob("*.yaml"):
        if str(path.relative_to(KUSTOMIZE)) not in expected:
            path.unlink()
    for name, text in expected.items():
        path = KUSTOMIZE / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def dump_all(directory):
    """Writes each rendered variant to its own file, as input for checkov."""
    for name, variant in variants().items():
        path = pathlib.Path(directory, f"{name.replace('/', '-')}.yaml")
        path.write_text(dump(*helm(variant.merged()).values()))
