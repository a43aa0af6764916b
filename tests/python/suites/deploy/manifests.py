"""Renders variants of the chart, and validates their objects against the schemas."""

import json
import pathlib

import jsonschema
import kubernetes_validate

from . import render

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
