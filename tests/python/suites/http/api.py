"""A client of the HTTP API."""

import contextlib
import http.client
import json
from typing import NamedTuple

import pytest

from support.user import basic_login
from support.waiting import DEADLINE_S, eventually


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    json: dict


class Api:
    """Publishes to the topic `name`, and pulls from the queue of the same name."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name

    def create_queue(self, options="", topic_options=""):
        self.cluster.run(f"topic create {self.name} {topic_options}")
        self.cluster.run(f"queue create {self.name} {self.name} {options}")

    def request(self, method, path, body=b"", headers=None, node=0):
        connection = http.client.HTTPConnection(self.cluster.nodes[node].addresses["management"], timeout=DEADLINE_S)

        with contextlib.closing(connection):
            login = {"Authorization": basic_login("admin", self.cluster.password)}
            connection.request(method, path, body, login | (headers or {}))
            response = connection.getresponse()
            return Response(response.status, response.headers, json.loads(response.read() or "null"))

    def post(self, path, body=b"", headers=None, node=0):
        return self.request("POST", f"/v1/vhosts/%2F/{path}", body, headers, node)

    def publish(self, body, query="", headers=None, node=0):
        return ok(self.post(f"topics/{self.name}/messages?{query}", body, headers, node))

    def pull(self, query="", node=0):
        return ok(self.post(f"queues/{self.name}/pull?{query}", node=node))["messages"]

    def settle(self, node=0, **body):
        return self.post(f"queues/{self.name}/settle", json.dumps(body), node=node)

    def check_counters(self, queue=None, **expected):
        counters = json.loads(self.cluster.run(f"queue describe {queue or self.name}"))["stats"]["counters"]
        assert {name: counters[name] for name in expected} == expected, f"expected {expected}, but the counters are {counters}"

    def wait_for_counters(self, queue=None, **expected):
        eventually(lambda: self.check_counters(queue, **expected))


def ok(response):
    """Returns the JSON of a response that must be a success, even inside `eventually`."""
    if response.status != 200:
        pytest.fail(f"status {response.status}: {response.json}")
    return response.json


def assert_problem(response, status, reason, detail=""):
    assert (response.status, response.json.get("reason")) == (status, reason), response.json
    assert response.headers["Content-Type"] == "application/problem+json", response.headers
    assert detail in response.json["detail"], response.json
