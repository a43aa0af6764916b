"""Starts real `quorate serve` processes with authentication, on free loopback ports."""

import contextlib
import json
import os
import secrets
import signal
import ssl
import subprocess

from .environment import ENVIRONMENT, quorate_binary
from .ports import free_ports
from .waiting import DEADLINE_S, eventually

# The option that lets links connect to this machine.
ALLOW_LOCAL_LINKS = "--links-allow=127.0.0.1:*"


class CommandFailed(AssertionError):
    """A `quorate` command has failed. `eventually` tries it again."""


class Cluster:
    """Three nodes with the administrator `admin`. They run inside a `with` block."""

    def __init__(self, directory, options=(), has_tls=False, worker_threads=1):
        """The options are those of `quorate serve`. If `worker_threads` is None, the nodes choose the number.

        With `has_tls`, clients need TLS, and can also log in with a certificate or a token.
        """
        self.has_tls = has_tls
        self.options = [*options, f"--worker-threads={worker_threads}"] if worker_threads else options
        self.binary = quorate_binary()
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

        with contextlib.ExitStack() as on_failure:
            for node in self.nodes:
                node.start()
                on_failure.callback(node.kill)
            self.wait_until_healthy()
            on_failure.pop_all()

        return self

    def __exit__(self, *_error):
        for node in self.nodes:
            node.kill()

    def wait_until_healthy(self):
        """Waits until all nodes are up and accept the administrator."""
        for node in self.nodes:
            eventually(lambda: self.run("cluster status", via=[node]))

    def make_leader(self, node, vhost="/"):
        """Makes the node the leader of a virtual host. Fails if another node still leads it afterwards."""
        group = self._group(vhost)
        if group["leader"] != node.number:
            self.run(f"cluster transfer-leader {group['id']} --to {node.number}")

        assert self._group(vhost)["leader"] == node.number, f"node {node.number} did not become the leader"

    def kill_as_leader(self, node, vhost="/"):
        eventually(lambda: self.make_leader(node, vhost))
        node.kill()

    def balance_leaders(self):
        """Otherwise the nodes move the leader of a new virtual host some seconds later, which restarts its links."""

        def check():
            for group in json.loads(self.run("cluster status"))["groups"]:
                ready = [replica for replica in group["replicas"] if replica["role"] in ("leader", "follower")]
                assert len(ready) == len(self.nodes), f"a replica is not ready: {group}"

            moves = json.loads(self.run("cluster rebalance"))["leaders"]
            assert not moves, f"the leaders still move: {moves}"

        eventually(check)

    def run(self, words, via=None, stdin=None, user="admin"):
        """Runs a `quorate` command with the password of the administrator, and returns its output."""
        result = self._execute(words, via, stdin, user)
        if result.returncode != 0:
            raise CommandFailed(f"`quorate {words}` failed: {result.stderr}{result.stdout}")
        return result.stdout

    def status(self, user="admin"):
        """Returns the status of the cluster, also if it lists problems."""
        result = self._execute("cluster status", user=user)
        if not result.stdout:
            raise CommandFailed(f"`quorate cluster status` failed: {result.stderr}")
        return json.loads(result.stdout)

    def _execute(self, words, via=None, stdin=None, user="admin"):
        addresses = ",".join(node.addresses["client"] for node in via or self.nodes)
        options = [f"--nodes={addresses}", f"--user={user}", f"--password-file={self.password_file}", "--output=json"]
        if self.has_tls:
            options.append(f"--ca={self.directory}/ca.crt")
        command = [self.binary, *words.split(), *options]
        return subprocess.run(command, input=stdin, env=ENVIRONMENT, capture_output=True, text=True)

    def run_offline(self, words):
        """Runs a `quorate` command that needs no node in the cluster's directory, and returns its output."""
        command = [self.binary, *words.split()]
        return subprocess.run(command, env=ENVIRONMENT, cwd=self.directory, capture_output=True, text=True, check=True).stdout

    def tls_context(self, certificate=None):
        """Returns the TLS settings of a client, which presents the certificate with this name."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.directory / "ca.crt")
        if certificate:
            context.load_cert_chain(self.directory / f"{certificate}.crt", self.directory / f"{certificate}.key")
        return context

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
            # Qpid Proton can verify only host names.
            command += " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost"

        subprocess.run(command.split(), cwd=self.directory, capture_output=True, check=True)

    def _group(self, vhost):
        groups = json.loads(self.run("cluster status"))["groups"]
        return next(group for group in groups if group.get("vhost") == vhost)


class Node:
    def __init__(self, cluster, number, ports):
        self.cluster = cluster
        self.number = number
        self.data_directory = cluster.directory / f"node-{number}"
        self.log = cluster.directory / f"node-{number}.log"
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

        with open(self.log, "a") as log:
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
            raise AssertionError(f"node {self.number} did not exit after SIGTERM") from None

    @contextlib.contextmanager
    def frozen(self):
        """Pauses the node inside a `with` block. Its connections stay open."""
        self._process.send_signal(signal.SIGSTOP)
        # On a busy host, the node's threads can run long enough after the signal to serve another request.
        _, status = os.waitpid(self._process.pid, os.WUNTRACED)
        assert os.WIFSTOPPED(status), f"node {self.number} has exited"

        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def kill(self):
        """Does `kill -9`."""
        self._process.kill()
        self._process.wait()
        self._process.stdin.close()
