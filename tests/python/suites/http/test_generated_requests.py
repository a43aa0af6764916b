"""Runs Schemathesis against the OpenAPI description that a node serves."""

import shlex
import subprocess

import pytest

from support import tools

# Random names get the status 404, so the second run names a topic and a queue that exist.
CONFIGURATIONS = [
    "",
    """
    [parameters]
    "path.vhost" = "shop"
    "path.topic" = "orders"
    "path.queue" = "packing"
    """,
]

pytestmark = [pytest.mark.slow, pytest.mark.needs("python")]


@pytest.fixture(scope="module")
def schemathesis(tmp_path_factory):
    """Installs Schemathesis separately, so that the other suites do not wait for its dependencies or load its pytest plugin."""
    directory = tmp_path_factory.mktemp("schemathesis")
    (directory / "requirements.txt").write_text("schemathesis==4.32.5")

    tools.build("python", directory)
    return directory / ".venv/bin/schemathesis"


@pytest.fixture(scope="module", autouse=True)
def fill_queue(cluster):
    cluster.run("vhost add shop")
    cluster.run("topic create orders --vhost shop --deduplication-window 10m")
    cluster.run("queue create packing orders --vhost shop")
    cluster.run("publish orders --vhost shop", stdin="a book\n" * 50_000)


@pytest.mark.parametrize("configuration", CONFIGURATIONS, ids=["random-names", "existing-names"])
def test_responses_match_the_description(cluster, schemathesis, configuration, tmp_path, pytestconfig):
    (tmp_path / "schemathesis.toml").write_text(configuration)
    url = f"http://{cluster.nodes[0].addresses['management']}/v1/openapi.json"
    options = ["--checks=all", f"--auth=admin:{cluster.password}", *shlex.split(pytestconfig.getoption("schemathesis_args"))]

    subprocess.run([schemathesis, "run", url, *options], cwd=tmp_path, check=True)
