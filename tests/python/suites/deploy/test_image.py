"""Runs a cluster of three containers with minimal privileges. Skipped if no Docker engine is available.

By default only the Dockerfile's final stage is built, from an existing binary. The build stage needs a registry and takes about
15 minutes; set `QUORATE_IMAGE=build` to include it.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time
import unittest
import uuid

import binary
import render

DOCKERFILE = render.DEPLOY / "docker" / "Dockerfile"
NODES = 3
TIMEOUT_SECONDS = 60


def docker(*arguments, check=True):
    # Use the legacy builder, which every engine has. BuildKit needs a plugin, and this build uses none of its features.
    environment = {"DOCKER_BUILDKIT": "0"} | os.environ
    process = subprocess.run(["docker", *arguments], capture_output=True, text=True, timeout=1800, env=environment)
    if check and process.returncode:
        raise AssertionError(f"docker {' '.join(arguments)}: {process.stderr}{process.stdout}")
    return process


def docker_available():
    if not shutil.which("docker"):
        return False
    try:
        return subprocess.run(["docker", "version"], capture_output=True, timeout=10).returncode == 0
    except subprocess.TimeoutExpired:
        return False


def wait_until(what, check):
    """Polls `check` until it succeeds. On timeout, fails with the last observed state."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        found, state = check()
        if found:
            return state
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {TIMEOUT_SECONDS} s for {what}; last: {state}")
        time.sleep(0.2)


def write_build_context(directory):
    """Creates a build context for the final stage: the binary, its shared libraries if any, and a Dockerfile."""
    image = pathlib.Path(directory, "image")
    (image / "data").mkdir(parents=True)
    shutil.copy(binary.path(), image / "quorate")
    (image / "bin").mkdir()
    for name in re.search(r"for name in (.*?);", DOCKERFILE.read_text())[1].split():
        (image / "bin" / name).symlink_to("/quorate")
    shutil.copytree(DOCKERFILE.parent, pathlib.Path(directory, "deploy", "docker"))
    linked = subprocess.run(["ldd", binary.path()], capture_output=True, text=True).stdout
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


@unittest.skipUnless(docker_available(), "Docker is not available: the image was not built or run")
class Image(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.tag = f"quorate-check:{uuid.uuid4().hex[:8]}"
        cls.addClassCleanup(docker, "image", "rm", "--force", cls.tag, check=False)
        if os.environ.get("QUORATE_IMAGE") == "build":
            docker("build", "--quiet", "--file", str(DOCKERFILE), "--tag", cls.tag, str(render.DEPLOY.parent))
        else:
            with tempfile.TemporaryDirectory() as directory:
                write_build_context(directory)
                docker("build", "--quiet", "--tag", cls.tag, directory)

    def setUp(self):
        self.network = f"quorate-check-{uuid.uuid4().hex[:8]}"
        docker("network", "create", "--internal", self.network)
        self.addCleanup(docker, "network", "rm", self.network, check=False)
        peers = ",".join(f"{n}={self.name(n)}:7421" for n in range(1, NODES + 1))
        for node in range(1, NODES + 1):
            self.start(node, peers)

    def name(self, node):
        return f"{self.network}-{node}"

    def start(self, node, peers):
        environment_vars = {
            "QUORATE_NODE": node,
            "QUORATE_PEERS": peers,
            "QUORATE_ADVERTISE_CLIENT": f"{self.name(node)}:7411",
            "QUORATE_INSECURE": "true",
            "QUORATE_DATA_DIR": "/var/lib/quorate",
            "QUORATE_LISTEN_CLIENT": "0.0.0.0:7411",
            "QUORATE_LISTEN_PEER": "0.0.0.0:7421",
        }
        environment = [word for name, value in environment_vars.items() for word in ("--env", f"{name}={value}")]
        limits = ["--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges:true", "--memory=512m"]
        name = self.name(node)
        docker("run", "--detach", "--name", name, "--network", self.network, *limits, *environment, self.tag, "serve")
        self.addCleanup(docker, "rm", "--force", "--volumes", name, check=False)

    def health(self, node):
        state = json.loads(docker("inspect", self.name(node)).stdout)[0]["State"]
        return state["Health"]["Status"] == "healthy", state

    def quorate(self, node, *arguments):
        """Runs `quorate` inside a container."""
        return docker("exec", self.name(node), "/quorate", *arguments, check=False)

    def test_containers_form_a_cluster_and_stop_on_sigterm(self):
        for node in range(1, NODES + 1):
            wait_until(f"container {node} to be healthy", lambda node=node: self.health(node))
        nodes = ["--nodes", ",".join(f"{self.name(n)}:7411" for n in range(1, NODES + 1))]
        created = self.quorate(1, "topic", "create", "orders", *nodes)
        self.assertEqual(created.returncode, 0, created.stderr)
        published = self.quorate(2, "publish", "orders", "a book", *nodes)
        self.assertEqual(published.returncode, 0, published.stderr)

        docker("exec", self.name(1), "/bin/sh", "-c", "rabbitmq-diagnostics -q ping")
        config = json.loads(docker("inspect", self.name(1)).stdout)[0]["Config"]
        self.assertEqual(config["User"], "10001:10001")
        started = time.monotonic()
        docker("stop", "--time", "30", self.name(1))
        elapsed = time.monotonic() - started
        code = json.loads(docker("inspect", self.name(1)).stdout)[0]["State"]["ExitCode"]
        self.assertEqual(code, 0, "the node was killed or failed")
        self.assertLess(elapsed, 15, "the node did not react to SIGTERM")

        second_publish = self.quorate(2, "publish", "orders", "another", *nodes)
        self.assertEqual(second_publish.returncode, 0, f"two of three are a majority: {second_publish.stderr}")
        docker("start", self.name(1))
        wait_until("the container that was stopped to be healthy again", lambda: self.health(1))


if __name__ == "__main__":
    unittest.main()
