"""Reaches a cluster as one of its users: over HTTP, over AMQP and with the command line."""

import base64
import contextlib
import functools
import http.client
import json
import os
import shutil
import ssl
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import NamedTuple

import pika

from cluster import DEADLINE_S, ENVIRONMENT, Cluster, Failure, eventually

FILES = Path(__file__).resolve().parent / "definitions"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}

# The clusters that are running, and the directories of all clusters that have run.
running_clusters = contextlib.ExitStack()
directories = []


def new_cluster(*options):
    """Returns a cluster with TLS, for a `with` block."""
    directories.append(Path(tempfile.mkdtemp(prefix="quorate-amqp-")))
    return Cluster(os.environ["QUORATE_BIN"], directories[-1], has_tls=True, options=["--worker-threads=1", *options])


@functools.cache
def shared_cluster():
    """The cluster for all tests that can stay within virtual hosts of their own."""
    return running_clusters.enter_context(new_cluster())


@functools.cache
def linking_cluster():
    """Like `shared_cluster`, but its links may connect to this machine."""
    return running_clusters.enter_context(new_cluster("--links-allow=127.0.0.1:*"))


def remove_directories():
    for directory in directories:
        shutil.rmtree(directory)


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    text: str


class User:
    """Sends all requests to one node, so that each request sees the previous change of a user."""

    def __init__(self, cluster, name="admin", password=None):
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.name = name
        self.password = cluster.password if password is None else password

    def fetch(self, method, path, body=None, headers=None):
        """Sends a request to the management port, without credentials."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.cluster.directory / "ca.crt")
        connection = http.client.HTTPSConnection(self.node.addresses["management"], context=context, timeout=DEADLINE_S)

        with contextlib.closing(connection):
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read().decode())

    def request(self, method, path, body=None, **headers):
        credentials = base64.b64encode(f"{self.name}:{self.password}".encode()).decode()
        headers["Authorization"] = f"Basic {credentials}"
        return self.fetch(method, f"/api/{path}", None if body is None else json.dumps(body), headers)

    def call(self, method, path, body=None):
        """Sends a request that must succeed, and returns its JSON."""
        response = self.request(method, path, body)
        if response.status >= 300:
            raise Failure(f"{method} {path} answered {response.status}: {response.text}")
        return json.loads(response.text or "null")

    def get(self, path):
        return self.call("GET", path)

    def put(self, path, body=None):
        self.call("PUT", path, body)

    def names(self, path):
        return [item["name"] for item in self.get(path)]

    def try_command(self, words, *arguments, stdin="", timeout=DEADLINE_S):
        """Runs `quorate` in the cluster's directory."""
        password_file = self.cluster.directory / "user-password"
        password_file.touch(mode=0o600)
        password_file.write_text(self.password, encoding="utf-8")

        login = [f"--nodes={self.node.addresses['client']}", "--ca=ca.crt", f"--user={self.name}", f"--password-file={password_file}"]
        command = [self.cluster.binary, *words.split(), *arguments, *login]
        return subprocess.run(
            command, cwd=self.cluster.directory, env=ENVIRONMENT, input=stdin, capture_output=True, encoding="utf-8", timeout=timeout
        )

    def command(self, words, *arguments, stdin=""):
        result = self.try_command(words, *arguments, stdin=stdin)
        if result.returncode != 0:
            raise Failure(f"`quorate {words}` failed: {result.stderr}{result.stdout}")
        return result.stdout

    def import_text(self, text, *options):
        """Imports definitions, and returns the report."""
        return json.loads(self.command("definitions import - --output=json --allow-skipped", *options, stdin=text))

    def connect(self, virtual_host):
        host, port = self.node.addresses["amqp"].split(":")
        credentials = pika.PlainCredentials(self.name, self.password)
        return pika.BlockingConnection(pika.ConnectionParameters(host, int(port), virtual_host, credentials))


class ClusterTest(unittest.TestCase):
    maxDiff = None
    start_cluster = staticmethod(shared_cluster)

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.start_cluster()
        cls.admin = User(cls.cluster)

    def channel(self, user, virtual_host="/"):
        """Opens a channel with confirms, on a connection that ends with the test."""
        connection = user.connect(virtual_host)
        self.addCleanup(close_quietly, connection)

        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    @contextlib.contextmanager
    def assert_channel_error(self, code):
        with self.assertRaises(pika.exceptions.ChannelClosedByBroker) as caught:
            yield
        self.assertEqual(caught.exception.reply_code, code)

    def assert_cannot_connect(self, user, virtual_host, code):
        with self.assertRaisesRegex(pika.exceptions.AMQPConnectionError, rf"\({code}\)"):
            user.connect(virtual_host)

    def assert_command_fails(self, result, pattern):
        self.assertNotEqual(result.returncode, 0, result.stdout)
        self.assertRegex(result.stderr, pattern)


class OwnClusterTest(ClusterTest):
    """The tests of such a class share a new cluster."""

    @classmethod
    def start_cluster(cls):
        stack = contextlib.ExitStack()
        cls.addClassCleanup(stack.close)
        return stack.enter_context(new_cluster())


def close_quietly(connection):
    with contextlib.suppress(pika.exceptions.AMQPError):
        connection.close()


def read_file(name):
    return (FILES / name).read_text(encoding="utf-8")


def publish_numbers(channel, exchange, key, count):
    for number in range(count):
        channel.basic_publish(exchange, key, str(number))


def length(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def wait_for_lengths(channel, expected):
    def check():
        actual = {queue: length(channel, queue) for queue in expected}
        if actual != expected:
            raise Failure(f"expected the lengths {expected}, but found {actual}")

    eventually(check)


def next_message(channel, queue):
    """Waits for a message, and returns its method, properties and body."""

    def get():
        method, properties, body = channel.basic_get(queue)
        if method is None:
            raise Failure(f"the queue {queue} is empty")
        return method, properties, body

    return eventually(get)


def drain(channel, queue):
    """Removes all waiting messages, and returns their bodies."""
    bodies = []
    while True:
        method, _, body = channel.basic_get(queue, auto_ack=True)
        if method is None:
            return bodies
        bodies.append(body.decode())
