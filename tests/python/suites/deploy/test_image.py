"""Runs the image as one node, and as a cluster with minimal privileges. Skipped if no Docker engine is available.

By default only the Dockerfile's final stage is built, from an existing binary. The build stage needs a registry and takes about
15 minutes; pass `--build-image` to include it.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import time
import uuid

import pytest

from support.environment import ROOT, quorate_binary
from support.waiting import eventually

from . import render

DOCKERFILE = render.DEPLOY / "docker" / "Dockerfile"
NODES = 3

pytestmark = pytest.mark.needs("docker")


def docker(*arguments, check=True):
    # Use the legacy builder, which every engine has. BuildKit needs a plugin, and this build uses none of its features.
    environment = {"DOCKER_BUILDKIT": "0"} | os.environ
    process = subprocess.run(["docker", *arguments], capture_output=True, text=True, timeout=1800, env=environment)
    if check and process.returncode:
        raise AssertionError(f"docker {' '.join(arguments)}: {process.stderr}{process.stdout}")
    return process


def write_build_context(directory):
    """Creates a build context for the final stage: the binary, its shared libraries if any, and a Dockerfile."""
    image = pathlib.Path(directory, "image")
    (image / "data").mkdir(parents=True)
    shutil.copy(quorate_binary(), image / "quorate")
    (image / "bin").mkdir()
    for name in re.search(r"for name in (.*?);", DOCKERFILE.read_text())[1].split():
        (image / "bin" / name).symlink_to("/quorate")
    shutil.copytree(DOCKERFILE.parent, pathlib.Path(directory, "deploy", "docker"))
    linked = subprocess.run(["ldd", quorate_binary()], capture_output=True, text=True).stdout
    libraries = re.findall(r"(/\S+)", linked)
    for library in libraries:
        destination = pathlib.Path(directory, "libraries" + library)
        destination.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, destination)
    final = "FROM scratch\n" + DOCKERFILE.read_text().rpartition("\nFROM scratch\n")[2]
    if libraries:
        final = final.replace("FROM scratch\n", "FROM scratch\nCOPY libraries/ /\n", 1)
    text = f"FROM scratch AS build\nCOPY image/ /image/\n\n{final}"
    pathlib.Path(directory, "Dockerfile").write_text(text)


@pytest.fixture(scope="module")
def image(pytestconfig, tmp_path_factory):
    """Builds the image, and returns its tag."""
    tag = f"quorate-check:{uuid.uuid4().hex[:8]}"

    if pytestconfig.getoption("build_image"):
        docker("build", "--quiet", "--file", str(DOCKERFILE), "--tag", tag, str(ROOT))
    else:
        directory = tmp_path_factory.mktemp("context")
        write_build_context(directory)
        docker("build", "--quiet", "--tag", tag, str(directory))

    yield tag
    docker("image", "rm", "--force", tag, check=False)


@pytest.fixture
def containers(image, cleanup):
    """Starts the nodes in a network of their own, and returns the name of each node's container."""
    network = f"quorate-check-{uuid.uuid4().hex[:8]}"
    docker("network", "create", "--internal", network)
    cleanup.callback(docker, "network", "rm", network, check=False)

    names = {node: f"{network}-{node}" for node in range(1, NODES + 1)}
    peers = ",".join(f"{node}={name}:7421" for node, name in names.items())
    for node, name in names.items():
        cleanup.callback(docker, "rm", "--force", "--volumes", name, check=False)
        start(image, network, name, node, peers)

    return names


def start(image, network, name, node, peers):
    environment_vars = {
        "QUORATE_NODE": node,
        "QUORATE_PEERS": peers,
        "QUORATE_ADVERTISE_CLIENT": f"{name}:7411",
        "QUORATE_INSECURE": "true",
        "QUORATE_DATA_DIR": "/var/lib/quorate",
        "QUORATE_LISTEN_CLIENT": "0.0.0.0:7411",
        "QUORATE_LISTEN_PEER": "0.0.0.0:7421",
    }
    environment = [word for name, value in environment_vars.items() for word in ("--env", f"{name}={value}")]
    limits = ["--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges:true", "--memory=512m"]
    volume = "--volume=/var/lib/quorate"
    docker("run", "--detach", "--name", name, "--network", network, volume, *limits, *environment, image, "serve")


def wait_until_healthy(name):
    def check():
        state = json.loads(docker("inspect", name).stdout)[0]["State"]
        assert state["Health"]["Status"] == "healthy", state

    eventually(check)


def quorate(name, *arguments):
    """Runs `quorate` inside a container."""
    return docker("exec", name, "/quorate", *arguments, check=False)


def test_containers_form_a_cluster_and_stop_on_sigterm(containers):
    for name in containers.values():
        wait_until_healthy(name)
    nodes = ["--nodes", ",".join(f"{name}:7411" for name in containers.values())]
    created = quorate(containers[1], "topic", "create", "orders", *nodes)
    assert created.returncode == 0, created.stderr
    bound = quorate(containers[1], "queue", "create", "packing", "orders", *nodes)
    assert bound.returncode == 0, bound.stderr
    published = quorate(containers[2], "publish", "orders", "a book", *nodes)
    assert published.returncode == 0, published.stderr

    docker("exec", containers[1], "/bin/sh", "-c", "rabbitmq-diagnostics -q ping")
    config = json.loads(docker("inspect", containers[1]).stdout)[0]["Config"]
    assert config["User"] == "10001:10001"
    started = time.monotonic()
    docker("stop", "--time", "30", containers[1])
    elapsed = time.monotonic() - started
    code = json.loads(docker("inspect", containers[1]).stdout)[0]["State"]["ExitCode"]
    assert code == 0, "the node was killed or failed"
    assert elapsed < 15, "the node did not react to SIGTERM"

    second_publish = quorate(containers[2], "publish", "orders", "another", *nodes)
    assert second_publish.returncode == 0, f"two of three are a majority: {second_publish.stderr}"
    docker("start", containers[1])
    wait_until_healthy(containers[1])


@pytest.mark.parametrize("mount", ["/var/lib/rabbitmq", "/var/lib/rabbitmq/mnesia", "/var/lib/rabbitmq/data", "/var/lib/quorate"])
def test_message_in_the_volume_of_the_user_outlives_its_container(image, cleanup, mount):
    name = f"quorate-check-{uuid.uuid4().hex[:8]}"
    options = ["--network=none", "--env=QUORATE_AUTH=false", "--env=QUORATE_INSECURE=true", f"--volume={name}:{mount}"]
    cleanup.callback(docker, "volume", "rm", name, check=False)
    cleanup.callback(docker, "rm", "--force", "--volumes", name, check=False)

    docker("run", "--detach", "--name", name, *options, image)
    wait_until_healthy(name)
    for command in ["topic create orders", "queue create packing orders", "publish orders lamp"]:
        docker("exec", name, "/quorate", *command.split())

    # This also deletes the anonymous volumes.
    docker("rm", "--force", "--volumes", name)
    docker("run", "--detach", "--name", name, *options, image)
    wait_until_healthy(name)

    assert "lamp" in docker("exec", name, "/quorate", "queue", "peek", "packing", "--linearizable").stdout
