"""Runs the image as one node, and as a cluster with minimal privileges. Needs a Docker engine, or root to start one.

By default only the Dockerfile's final stage is built, from an existing binary. The build stage needs a registry and takes about
15 minutes; pass `--build-image` to include it.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time
import uuid

import pytest

from support.environment import ROOT, quorate_binary
from support.waiting import eventually

from . import render

DOCKERFILE = render.DEPLOY / "docker" / "Dockerfile"
NODES = 3

pytestmark = [pytest.mark.needs("docker"), pytest.mark.slow]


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
    image.mkdir()
    shutil.copy(quorate_binary(), image / "quorate")
    subprocess.run(["sh", DOCKERFILE.parent / "lay-out", image], check=True)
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
def engine():
    """Unless an engine is running, starts one in a network namespace, where it changes no rules of this machine."""
    if docker("version", check=False).returncode == 0:
        yield
        return
    if subprocess.run("unshare --net --mount dockerd --version", shell=True, capture_output=True).returncode:
        pytest.skip("needs a Docker engine, or the permission to start one")

    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as root, pytest.MonkeyPatch.context() as patch:
        patch.setenv("DOCKER_HOST", f"unix://{root}/socket")
        paths = f"--host=unix://{root}/socket --data-root={root}/data --exec-root={root}/exec --pidfile={root}/pid"
        with subprocess.Popen(f"unshare --net --mount dockerd --iptables=false --log-level=error {paths}".split()) as daemon:
            try:
                eventually(lambda: docker("version"))
                yield
            finally:
                daemon.terminate()


@pytest.fixture(scope="module")
def image(engine, pytestconfig, tmp_path_factory):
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
        "QUORATE_LISTEN_CLIENT": "[::]:7411",
        "QUORATE_LISTEN_PEER": "[::]:7421",
    }
    environment = [word for name, value in environment_vars.items() for word in ("--env", f"{name}={value}")]
    limits = ["--user=10001:10001", "--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges:true", "--memory=512m"]
    volume = "--volume=/var/lib/quorate"
    docker("run", "--detach", "--name", name, "--network", network, volume, *limits, *environment, image, "serve")


def wait_until_healthy(name):
    def check():
        state = json.loads(docker("inspect", name).stdout)[0]["State"]
        assert state["Health"]["Status"] == "healthy", f"{state['Health']}\n{docker('logs', name)}"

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


@pytest.fixture
def name(image, cleanup):
    """A name for one container and its volume."""
    name = f"quorate-check-{uuid.uuid4().hex[:8]}"
    cleanup.callback(docker, "volume", "rm", name, check=False)
    cleanup.callback(docker, "rm", "--force", "--volumes", name, check=False)
    return name


def run_node(image, name, *options):
    variables = [f"--env=RABBITMQ_DEFAULT_{pair}" for pair in ["USER=app", "PASS=secret", "VHOST=shop"]]
    docker("run", "--detach", "--name", name, "--network=none", "--health-interval=300ms", *variables, *options, image)
    wait_until_healthy(name)


@pytest.mark.parametrize(
    "options",
    [
        "--volume={name}:/var/lib/rabbitmq --user=rabbitmq",
        "--volume={name}:/var/lib/rabbitmq/mnesia --user=999:999",
        "--volume={name}:/var/lib/rabbitmq/data",
        "--volume={name}:/bitnami",
        "--volume={name}:/var/lib/quorate --env=RABBITMQ_MNESIA_BASE=/var/lib/rabbitmq/mnesia",
        "--volume={name}:/data --env=RABBITMQ_MNESIA_BASE=/data/mnesia",
        "--volume={directory}:/var/lib/rabbitmq",
        "--volume={directory}/new:/var/lib/rabbitmq/mnesia",
    ],
)
def test_message_in_the_volume_of_the_user_outlives_its_container(image, name, tmp_path, options):
    options = options.format(name=name, directory=tmp_path).split()
    run_node(image, name, *options)
    for command in ["topic create orders", "queue create packing orders", "publish orders lamp"]:
        docker("exec", name, "quorate", *command.split())

    # This also deletes the anonymous volumes.
    docker("rm", "--force", "--volumes", name)
    run_node(image, name, *options)
    assert "lamp" in docker("exec", name, "quorate", "queue", "peek", "packing", "--linearizable").stdout


def test_node_leaves_root_and_does_not_trust_loopback(image, name):
    run_node(image, name)

    assert re.search(r"10001 +10001 +/quorate serve", docker("top", name, "-o", "pid,uid,gid,args").stdout)
    for password in ["", "wrong"]:
        refused = docker("exec", f"--env=RABBITMQ_DEFAULT_PASS={password}", name, "quorate", "queue", "list", check=False)
        assert "UNAUTHENTICATED" in refused.stderr


def test_checks_of_rabbitmq_tell_the_truth(image, name):
    run_node(image, name)

    for check, passes in {"-t 5 ping": True, "check_port_listener 15692": True, "check_port_listener 61613": False}.items():
        result = docker("exec", name, "rabbitmq-diagnostics", *check.split(), check=False)
        assert (result.returncode == 0) == passes, result


def test_node_and_commands_follow_the_mounted_configuration_of_rabbitmq(image, name, tmp_path):
    files = {
        "rabbitmq.conf": "default_user = app\ndefault_pass = secret\ndefault_vhost = shop\n",
        "conf.d/20-definitions.conf": "load_definitions = /etc/rabbitmq/definitions.json\n",
        "definitions.json": json.dumps({"queues": [{"vhost": "shop", "name": "packing", "durable": True}]}),
    }
    mounts = []
    for number, (path, text) in enumerate(files.items()):
        (tmp_path / str(number)).write_text(text)
        mounts.append(f"--volume={tmp_path}/{number}:/etc/rabbitmq/{path}")

    docker("run", "--detach", "--name", name, "--network=none", "--health-interval=300ms", *mounts, image)
    wait_until_healthy(name)
    assert "packing" in docker("exec", name, "quorate", "queue", "list").stdout


def test_log_names_only_the_mounted_files_that_are_ignored(image, name, tmp_path):
    (tmp_path / "file").write_text(json.dumps({"vhosts": [{"name": "shop"}]}))
    mounts = [f"--volume={tmp_path}/file:{path}" for path in ["/etc/rabbitmq/rabbitmq.conf", "/opt/unused.json", "/opt/used.json"]]
    run_node(image, name, *mounts, "--env=QUORATE_DEFINITIONS_FILE=/opt/used.json")

    log = docker("logs", name)
    assert re.findall("ignoring the mounted file (.*?):", log.stdout + log.stderr) == ["/etc/rabbitmq/rabbitmq.conf", "/opt/unused.json"]
