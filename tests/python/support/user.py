"""Reaches a cluster as one of its users: over HTTP, over AMQP and with the command line."""

import base64
import contextlib
import http.client
import json
import subprocess
from typing import NamedTuple

import pika

from .cluster import CommandFailed
from .environment import ENVIRONMENT
from .waiting import DEADLINE_S

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}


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
        context = self.cluster.tls_context()
        connection = http.client.HTTPSConnection(self.node.addresses["management"], context=context, timeout=DEADLINE_S)

        with contextlib.closing(connection):
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read().decode())

    def request(self, method, path, body=None, **headers):
        headers["Authorization"] = basic_login(self.name, self.password)
        return self.fetch(method, f"/api/{path}", None if body is None else json.dumps(body), headers)

    def call(self, method, path, body=None):
        """Sends a request that must succeed, and returns its JSON."""
        response = self.request(method, path, body)
        assert response.status < 300, f"{method} {path} answered {response.status}: {response.text}"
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

        login = [
            f"--nodes={self.node.addresses['client']}",
            "--ca=ca.crt",
            f"--user={self.name}",
            f"--password-file={password_file}",
        ]
        command = [self.cluster.binary, *words.split(), *arguments, *login]
        return subprocess.run(
            command,
            cwd=self.cluster.directory,
            env=ENVIRONMENT,
            input=stdin,
            capture_output=True,
            encoding="utf-8",
            timeout=timeout,
        )

    def command(self, words, *arguments, stdin=""):
        result = self.try_command(words, *arguments, stdin=stdin)
        if result.returncode != 0:
            raise CommandFailed(f"`quorate {words}` failed: {result.stderr}{result.stdout}")
        return result.stdout

    def import_text(self, text, *options):
        """Imports definitions, and returns the report."""
        return json.loads(self.command("definitions import - --output=json --allow-skipped", *options, stdin=text))

    def connect(self, virtual_host):
        host, port = self.node.addresses["amqp"].split(":")
        credentials = pika.PlainCredentials(self.name, self.password)
        return pika.BlockingConnection(pika.ConnectionParameters(host, int(port), virtual_host, credentials))


def basic_login(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
