"""The cluster that all tests share, and a client of its HTTP API."""

import atexit
import base64
import contextlib
import functools
import http.client
import json
import os
import tempfile
import unittest
from pathlib import Path
from typing import NamedTuple

import pika
from cluster import DEADLINE_S, Cluster, Failure, eventually


@functools.cache
def shared_cluster():
    resources = contextlib.ExitStack()
    atexit.register(resources.close)

    directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
    options = ("--worker-threads=1", "--links-allow=127.0.0.1:*", f"--links-secrets-dir={directory}/secrets")
    return resources.enter_context(Cluster(os.environ["QUORATE_BIN"], directory, options=options))


def basic_login(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    json: dict


class ClusterTest(unittest.TestCase):
    """Each test has a name of its own for a topic and a queue."""

    def setUp(self):
        self.cluster = shared_cluster()
        self.name = self._testMethodName

    def create_queue(self, options="", topic_options=""):
        self.cluster.run(f"topic create {self.name} {topic_options}")
        self.cluster.run(f"queue create {self.name} {self.name} {options}")

    def amqp_channel(self):
        connection = pika.BlockingConnection(pika.URLParameters(self.cluster.nodes[0].url + "/?heartbeat=0"))
        self.addCleanup(connection.close)

        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def request(self, method, path, body=b"", headers=None, node=0):
        connection = http.client.HTTPConnection(self.cluster.nodes[node].addresses["management"], timeout=DEADLINE_S)

        with contextlib.closing(connection):
            login = {"Authorization": basic_login("admin", self.cluster.password)}
            connection.request(method, path, body, login | (headers or {}))
            response = connection.getresponse()
            return Response(response.status, response.headers, json.loads(response.read() or "null"))

    def post(self, path, body=b"", headers=None, node=0):
        return self.request("POST", f"/v1/namespaces/default/{path}", body, headers, node)

    def publish(self, body, query="", headers=None, node=0):
        return self.ok(self.post(f"topics/{self.name}/messages?{query}", body, headers, node))

    def pull(self, query="", node=0):
        return self.ok(self.post(f"queues/{self.name}/pull?{query}", node=node))["messages"]

    def settle(self, node=0, **body):
        return self.post(f"queues/{self.name}/settle", json.dumps(body), node=node)

    def ok(self, response):
        self.assertEqual(response.status, 200, response.json)
        return response.json

    def assert_problem(self, response, status, reason, detail=""):
        self.assertEqual((response.status, response.json.get("reason")), (status, reason), response.json)
        self.assertEqual(response.headers["Content-Type"], "application/problem+json")
        self.assertIn(detail, response.json["detail"])

    def check_counters(self, queue=None, **expected):
        counters = json.loads(self.cluster.run(f"queue describe {queue or self.name}"))
        if any(counters[name] != value for name, value in expected.items()):
            raise Failure(f"expected {expected}, but the counters are {counters}")

    def wait_for_counters(self, queue=None, **expected):
        eventually(lambda: self.check_counters(queue, **expected))
