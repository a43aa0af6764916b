"""Starts real `quorate serve` processes with authentication, on free loopback ports."""

import contextlib
import json
import os
import random
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

# The time limit of every wait. It is long because only a failing test uses it up.
DEADLINE_S = 60
POLL_INTERVAL_S = 0.1
LOG_LINES_SHOWN = 15

# This process's environment, without the developer's own settings for Quorate.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}


class Failure(Exception):
    """A check did not hold."""


def eventually(check):
    """Calls `check` until it raises no Failure, and returns its result. After the deadline, raises its last Failure."""
    deadline = time.monotonic() + DEADLINE_S
    while True:
        try:
            return check()
        except Failure:
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_INTERVAL_S)


def wait_for_port(port):
    """Waits until a program listens on a loopback port."""
    def connect():
        try:
            socket.create_connection(("127.0.0.1", port)).close()
        except OSError as error:
            raise Failure(f"port {port} is closed: {error}") from None

    eventually(connect)


def run_in_new_directory(prefix, check):
    """Calls `check` with a directory, and returns the exit status. After a Failure, shows the logs and keeps the directory."""
    directory = Path(tempfile.mkdtemp(prefix=prefix))

    try:
        check(directory)
    except Failure as failure:
        for log in sorted(directory.glob("*.log")):
            lines = log.read_text(errors="replace").splitlines()
            print(f"\n-- {log.name}", *lines[-LOG_LINES_SHOWN:], sep="\n")

        print(f"\nFAILED: {failure}\nThe logs and data are in {directory}")
        return 1

    shutil.rmtree(directory)
    return 0


class Cluster:
    """Three nodes with the administrator `admin`. They run inside a `with` block."""

    def __init__(self, binary, directory, has_tls=False, options=("--worker-threads=1",)):
        """With `has_tls`, clients need TLS, and can also log in with a certificate or a token."""
        self.has_tls = has_tls
        self.options = options
        self.binary = binary
        self.directory = directory
        self.password = secrets.token_hex(16)
        self.password_file = directory / "password"

        ports = free_ports()
        self.nodes = [Node(self, number, ports) for number in (1, 2, 3)]

    def __enter__(self):
        self.password_file.touch(mode=0o600)
        self.password_file.write_text(self.password)
        self._create_certificates()
        if self.has_tls:
            self.run_offline("token keys --key-file issuer.pem --jwks-file jwks.json")

        for node in self.nodes:
            node.start()
        self.wait_until_healthy()
        return self

    def __exit__(self, *_error):
        for node in self.nodes:
            node.kill()

    def wait_until_healthy(self):
        """Waits until all nodes are up and accept the administrator."""
        for node in self.nodes:
            eventually(lambda: self.run("cluster status", via=[node]))

    def make_leader(self, node, namespace="default"):
        """Makes the node the leader of a virtual host. Fails if another node still leads it afterwards."""
        group = self._group(namespace)
        if group["leader"] != node.number:
            self.run(f"cluster transfer-leader {group['id']} --to {node.number}")

        if self._group(namespace)["leader"] != node.number:
            raise Failure(f"node {node.number} did not become the leader")

    def balance_leaders(self):
        """Otherwise the nodes move the leader of a new virtual host some seconds later, which restarts its links."""

        def check():
            for group in json.loads(self.run("cluster status"))["groups"]:
                if sum(replica["role"] in ("leader", "follower") for replica in group["replicas"]) != len(self.nodes):
                    raise Failure(f"a replica is not ready: {group}")

            if moves := json.loads(self.run("cluster rebalance"))["leaders"]:
                raise Failure(f"the leaders still move: {moves}")

        eventually(check)

    def run(self, words, via=None, stdin=None):
        """Runs a `quorate` command as the administrator, and returns its output."""
        result = self._execute(words, via, stdin)
        if result.returncode != 0:
            raise Failure(f"`quorate {words}` failed: {result.stderr}{result.stdout}")
        return result.stdout

    def status(self):
        """Returns the status of the cluster, also if it lists problems."""
        result = self._execute("cluster status")
        if not result.stdout:
            raise Failure(f"`quorate cluster status` failed: {result.stderr}")
        return json.loads(result.stdout)

    def _execute(self, words, via=None, stdin=None):
        addresses = ",".join(node.addresses["client"] for node in via or self.nodes)
        options = [f"--nodes={addresses}", "--user=admin", f"--password-file={self.password_file}", "--output=json"]
        if self.has_tls:
            options.append(f"--ca={self.directory}/ca.crt")
        command = [self.binary, *words.split(), *options]
        return subprocess.run(command, input=stdin, env=ENVIRONMENT, capture_output=True, text=True)

    def run_offline(self, words):
        """Runs a `quorate` command that needs no node in the cluster's directory, and returns its output."""
        command = [self.binary, *words.split()]
        return subprocess.run(command, env=ENVIRONMENT, cwd=self.directory, capture_output=True, text=True, check=True).stdout

    def _create_certificates(self):
        """Writes certificates and their keys. Nodes with authentication need TLS on the peer port."""
        self.create_certificate("ca")
        self.create_certificate("node", authority="ca")

        # A certificate that a node accepts from clients must not be valid for a peer.
        self.create_certificate("client-ca")
        self.create_certificate("admin", authority="client-ca")
        self.create_certificate("stranger", authority="client-ca")

    def create_certificate(self, name, authority=None, subject=None):
        subject = subject or f"/CN={name}"
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
        command += f" -subj {subject} -keyout {name}.key -out {name}.crt"
        if authority:
            command += f" -CA {authority}.crt -CAkey {authority}.key"
            command += " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"

        subprocess.run(command.split(), cwd=self.directory, capture_output=True, check=True)

    def _group(self, namespace):
        groups = json.loads(self.run("cluster status"))["groups"]
        return next(group for group in groups if group.get("namespace") == namespace)


class Node:
    def __init__(self, cluster, number, ports):
        self.cluster = cluster
        self.number = number
        self.data_directory = cluster.directory / f"node-{number}"
        names = ["client", "peer", "http", "dashboard", "amqp", "mqtt", "management"]
        if cluster.has_tls:
            names += ["amqps", "mqtts"]
        self.addresses = {name: f"127.0.0.1:{next(ports)}" for name in names}
        self.url = f"amqp://admin:{cluster.password}@{self.addresses['amqp']}"
        # In addition to the options of the cluster.
        self.options = []
        self._process = None

    def start(self):
        """Starts the node. It exits by itself if this process dies."""
        directory = self.cluster.directory
        peers = ",".join(f"{node.number}={node.addresses['peer']}" for node in self.cluster.nodes)
        command = [
            self.cluster.binary,
            "serve",
            f"--node={self.number}",
            f"--peers={peers}",
            f"--data-dir={self.data_directory}",
            *(f"--listen-{name}={address}" for name, address in self.addresses.items()),
            "--auth",
            f"--auth-admin-password-file={self.cluster.password_file}",
            f"--tls-peer-ca={directory}/ca.crt",
            f"--tls-peer-cert={directory}/node.crt",
            f"--tls-peer-key={directory}/node.key",
            *self.cluster.options,
            *self.options,
            "--exit-with-parent",
        ]
        if self.cluster.has_tls:
            command += [
                f"--tls-client-ca={directory}/client-ca.crt",
                f"--tls-client-cert={directory}/node.crt",
                f"--tls-client-key={directory}/node.key",
                f"--auth-jwks-file={directory}/jwks.json",
                "--auth-jwt-issuer=ops",
                "--auth-jwt-audience=quorate",
            ]

        with open(directory / f"node-{self.number}.log", "a") as log:
            self._process = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def memory_bytes(self):
        """The resident memory. Needs Linux."""
        with open(f"/proc/{self._process.pid}/statm") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def cpu_seconds(self):
        """The time in user mode and in the kernel. Needs Linux."""
        with open(f"/proc/{self._process.pid}/stat") as file:
            return sum(map(int, file.read().split()[13:15])) / os.sysconf("SC_CLK_TCK")

    def stop(self):
        """Sends SIGTERM, and waits until the node has exited."""
        self._process.terminate()
        try:
            self._process.wait(DEADLINE_S)
        except subprocess.TimeoutExpired:
            raise Failure(f"node {self.number} did not exit after SIGTERM") from None

    @contextlib.contextmanager
    def frozen(self):
        """Pauses the node inside a `with` block. Its connections stay open."""
        self._process.send_signal(signal.SIGSTOP)
        # On a busy host, the node's threads can run long enough after the signal to serve another request.
        _, status = os.waitpid(self._process.pid, os.WUNTRACED)
        if not os.WIFSTOPPED(status):
            raise Failure(f"node {self.number} has exited")

        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def kill(self):
        """Does `kill -9`."""
        self._process.kill()
        self._process.wait()
        self._process.stdin.close()


def free_ports():
    """Yields free ports below the range of outgoing connections, which could take a port while its node is down."""
    for port in range(random.randrange(20_000, 30_000), 32_768):
        with contextlib.suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port
