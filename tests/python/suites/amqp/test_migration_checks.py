"""`quorate migrate --finish` against a stand-in for RabbitMQ's management API, which can answer as no single real node does."""

import contextlib
import json
import secrets
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pytest

from support.cluster import ALLOW_LOCAL_LINKS
from support.ports import free_ports
from support.waiting import eventually

from .test_migration import Command

EVERYTHING_MOVED = "Everything has moved"
DEAD_LETTERS = {"x-dead-letter-exchange": "amq.fanout"}
QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(ALLOW_LOCAL_LINKS) as cluster:
        yield cluster


@pytest.fixture
def source():
    with StandIn() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def finish(cluster, source):
    """Starts the command."""
    with contextlib.ExitStack() as stack:
        yield lambda *options: stack.enter_context(Command(cluster, source, source.vhost, ["--finish", *options]))


@pytest.mark.parametrize(
    ("nodes", "count", "unchecked"),
    [(["a"], 0, None), (["a", "b", "c"], 0, "on b, c are not counted"), (["a"], None, "does not count")],
)
def test_everything_has_moved_only_if_all_delayed_messages_are_counted(source, finish, nodes, count, unchecked):
    exchange = {"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}}
    source.lists["nodes"] = [{"name": name} for name in nodes]
    source.lists["exchanges"] = [exchange | {"vhost": source.vhost, "durable": True, "messages_delayed": count}]

    command = finish()
    command.wait_for_success()

    plan, result = command.output().split("Done.")
    assert (EVERYTHING_MOVED in result) == (unchecked is None)
    assert unchecked is None or all("exchange later" in text and unchecked in text for text in (plan, result))


def test_retained_messages_are_not_said_to_have_moved(source, finish):
    source.overview["listeners"].append({"protocol": "mqtt"})

    command = finish()
    command.wait_for_success()

    _, result = command.output().split("Done.")
    assert EVERYTHING_MOVED not in result and "retained messages" in result


def test_queue_that_would_reorder_is_drained_without_a_look(cluster, source, finish):
    source.add_queue("classic", DEAD_LETTERS)
    source.add_queue("lifted", DEAD_LETTERS | QUORUM, {"delivery-limit": 10**9})
    source.add_queue("by-argument", DEAD_LETTERS | QUORUM | {"x-delivery-limit": -1})
    source.add_queue("by-policy", DEAD_LETTERS | QUORUM, {"delivery-limit": -1})
    source.add_queue("retrying", DEAD_LETTERS | QUORUM, {"delivery-limit": 10**9, "delayed-retry-type": "all"})

    command = finish()
    eventually(lambda: check_drained(cluster, source, ["classic", "lifted", "by-argument", "by-policy", "retrying"]))

    assert source.looks == ["classic", "lifted"]
    assert "order of by-argument, by-policy, retrying in" in command.output()


def test_second_run_does_not_look_into_a_queue_that_is_being_drained(cluster, source, finish):
    source.add_queue("orders", DEAD_LETTERS)
    first = finish()
    eventually(lambda: check_drained(cluster, source, ["orders"]))
    first.kill()

    finish().wait_for("RabbitMQ still has")

    assert source.looks == ["orders"]


def test_error_of_one_queue_stops_no_other(cluster, source, finish):
    source.add_queue("broken", DEAD_LETTERS)
    source.add_queue("limited", QUORUM)
    source.add_queue("sound", DEAD_LETTERS)
    source.failing = ["/broken/get", "/policies/"]

    command = finish()
    command.wait_for("only --force drains it")
    command.wait_for("cannot lift its delivery limit")
    check_drained(cluster, source, ["sound"])
    command.kill()

    finish("--force=broken")
    eventually(lambda: check_drained(cluster, source, ["broken", "sound"]))


def check_drained(cluster, source, queues):
    """Checks which queues have a link that takes all messages."""
    definitions = [
        link["value"] for link in json.loads(cluster.run("definitions export"))["parameters"] if link["vhost"] == source.vhost
    ]

    assert {link["src-queue"] for link in definitions if not link["src-on-demand"]} == set(queues)


class StandIn(ThreadingHTTPServer):
    """The node "a" of a RabbitMQ with one virtual host and no clients. Its AMQP port is closed, so no message leaves a queue."""

    def __init__(self):
        ports = free_ports()
        super().__init__(("127.0.0.1", next(ports)), Handler)
        self.api_url = f"http://127.0.0.1:{self.server_port}"
        self.vhost = f"old-{secrets.token_hex(4)}"
        self.overview = {"node": "a", "listeners": [{"protocol": "amqp", "port": next(ports)}]}
        self.lists = {"queues": [], "exchanges": []}
        # The names of the queues whose first message was fetched.
        self.looks = []
        # A change is answered with 500 if its path contains one of these texts.
        self.failing = []

    def add_queue(self, name, arguments, policy=None):
        queue = {"vhost": self.vhost, "name": name, "durable": True, "arguments": arguments, "messages": 1}
        self.lists["queues"].append(
            queue | {"type": arguments.get("x-queue-type", "classic"), "effective_policy_definition": policy}
        )

    def definitions(self):
        def declarations(kind):
            return [{key: item[key] for key in ("vhost", "name", "type", "durable", "arguments")} for item in self.lists[kind]]

        return {"vhosts": [{"name": self.vhost}], "queues": declarations("queues"), "exchanges": declarations("exchanges")}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        subject = urlsplit(self.path).path.split("/")[2]
        answers = self.server.lists | {"overview": self.server.overview, "definitions": self.server.definitions()}
        self.reply(200, answers.get(subject, []))

    def do_POST(self):
        self.server.looks.append(self.path.split("/")[-2])
        self.do_PUT()

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.reply(500 if any(text in self.path for text in self.server.failing) else 200, [])

    def reply(self, status, answer):
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments):
        pass
