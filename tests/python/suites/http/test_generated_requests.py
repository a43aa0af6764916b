"""Runs Schemathesis against the OpenAPI description that a node serves. The arguments are passed on to it."""

import subprocess
import sys
from pathlib import Path

from fixture import shared_cluster

# Random names get the status 404, so the second run names a topic and a queue that exist.
CONFIGURATIONS = [
    "",
    """
    [parameters]
    "path.namespace" = "default"
    "path.topic" = "orders"
    "path.queue" = "packing"
    """,
]


def main():
    cluster = shared_cluster()
    cluster.run("topic create orders --message-id-window 10m")
    cluster.run("queue create packing orders")
    cluster.run("publish orders", stdin="a book\n" * 50_000)

    program = Path(sys.executable).with_name("schemathesis")
    url = f"http://{cluster.nodes[0].addresses['management']}/v1/openapi.json"
    options = ["--checks=all", f"--auth=admin:{cluster.password}", *sys.argv[1:]]

    statuses = []
    for configuration in CONFIGURATIONS:
        (cluster.directory / "schemathesis.toml").write_text(configuration)
        statuses.append(subprocess.run([program, "run", url, *options], cwd=cluster.directory).returncode)
    sys.exit(max(statuses))


main()
