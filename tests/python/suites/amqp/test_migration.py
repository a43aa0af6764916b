"""Migrates a RabbitMQ under traffic as the guide describes it, and checks that every confirmed message arrives.

On the way, the command and two leaders are killed, and the links lose their connections more often than RabbitMQ's delivery limits
allow.
"""

import collections
import contextlib
import itertools
import json
import subprocess
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

import pika
import pytest

from support.cluster import ALLOW_LOCAL_LINKS
from support.environment import ENVIRONMENT
from support.user import basic_login
from support.waiting import DEADLINE_S, eventually

from .rabbitmq import rabbitmq

ADMIN_PASSWORD = "not/for@the:log"
APP = pika.PlainCredentials("webshop", "webshop-password")
DELAY_S = 8
# The time to live of a message in the queue "later". It ends after the command has begun to drain the other queues.
OWN_DELAY_S = 40
BACKLOG = 2000
# The length limit of the two queues that are full in both brokers.
LIMIT = 30

QUORUM = {"x-queue-type": "quorum"}
TO_ORDERS = {"x-dead-letter-exchange": "shop", "x-dead-letter-routing-key": "orders.retried"}
QUEUES = {
    "orders": QUORUM,
    "invoices": {},
    "retry": QUORUM | TO_ORDERS | {"x-message-ttl": DELAY_S * 1000},
    "later": QUORUM | TO_ORDERS,
    # The messages of this queue never expire, so they must move without a consumer.
    "parked": TO_ORDERS,
    "full": QUORUM | {"x-max-length": LIMIT, "x-overflow": "reject-publish"},
    "ring": {"x-max-length": LIMIT},
    "strict": QUORUM | {"x-delivery-limit": 3},
    "audit": {"x-queue-type": "stream"},
}
POLICIES = {
    "policies/shop/limits": {"pattern": "^(orders|full)$", "definition": {"delivery-limit": 2, "max-length-bytes": 10**9}},
    "operator-policies/shop/cap": {"pattern": "^full$", "definition": {"delivery-limit": 1, "message-ttl": 10**8}},
}

pytestmark = [pytest.mark.slow, pytest.mark.needs("rabbitmq-server")]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(ALLOW_LOCAL_LINKS) as cluster:
        yield cluster


def test_migration_under_traffic_loses_no_message(cluster):
    with rabbitmq(cluster.directory) as reference, contextlib.ExitStack() as stack:
        source = Source(reference)
        ledger = Ledger()
        old = [source.address]
        new = [node.addresses["amqp"] for node in cluster.nodes]

        def start(work, addresses, *arguments):
            return stack.enter_context(Application(work, addresses, ledger, *arguments))

        source.set_up()
        publish_once(old, ledger, orders=BACKLOG, full=LIMIT, ring=LIMIT, audit=1, parked=3)
        publisher = start(publish, old, ["orders", "invoices", "retry"])
        consumer = start(consume, old, ["invoices"])
        eventually(source.check_has_statistics)
        policies = source.policies()

        command = stack.enter_context(Command(cluster, source))
        command.wait_for("waiting for consumers here")
        print(command.output(), flush=True)
        eventually(source.check_limits_lifted)

        step("Moving the consumers, and killing the command and the leader")
        consumer.stop()
        start(consume, new, ["orders", "invoices"])
        ledger.wait_for_arrivals(BACKLOG // 4)
        command.kill()
        fail_over(cluster, cluster.nodes[0])
        ledger.wait_for_arrivals(BACKLOG)

        step("Finishing too early, and running the command again with a queue that is new in RabbitMQ")
        source.declare("late", QUORUM)
        publish_once(old, ledger, late=10)
        command.start("--finish")
        command.wait_for_failure("cannot finish")
        command.start()
        command.wait_for("Imported the definitions")

        step("Moving the publishers, and filling two queues in Quorate")
        publish_once(new, ledger, full=LIMIT, ring=LIMIT)
        start(publish, new, ["orders", "invoices", "retry"]).stop_after(5)
        publish_once(old, ledger, later=3)
        publisher.stop()

        step("Finishing")
        command.kill()
        eventually(lambda: source.check_has_no_applications("shop"))
        command.start("--finish")
        command.wait_for("blocked")
        assert json.loads(cluster.run("queue describe later -p shop"))["stats"]["counters"]["ready"] == 0, (
            "the command has moved delayed messages, whose delay then starts again"
        )

        step("Cutting the blocked links, and killing the leader")
        for _ in range(3):
            eventually(source.close_link_of_full_queue)
        fail_over(cluster, cluster.nodes[1])
        eventually(source.check_limit_exceeded)

        step("Consuming the remaining queues")
        start(consume, new, ["full", "ring", "late"])
        command.wait_for_success()
        print(*command.output().splitlines()[-12:], sep="\n")

        start(consume, new, ["parked"])
        eventually(ledger.check)
        assert source.policies() == policies, f"RabbitMQ's policies were not restored: {source.policies()}"
        assert "quorate-migrate" not in cluster.run("link list -p shop") + cluster.run("policy list -p shop"), (
            "the migration has left a link or a policy in Quorate"
        )
        check_no_password(cluster)
        print(ledger.summary())


def step(text):
    print(text, flush=True)


def fail_over(cluster, node):
    cluster.kill_as_leader(node, "shop")
    node.start()
    cluster.wait_until_healthy()


def check_no_password(cluster):
    for log in [*cluster.directory.glob("node-*.log"), cluster.directory / "migrate-shop.log"]:
        assert not any(form in log.read_text() for form in (ADMIN_PASSWORD, urllib.parse.quote(ADMIN_PASSWORD, safe=""))), (
            f"{log.name} contains RabbitMQ's password"
        )


class Source:
    """RabbitMQ, through its management API."""

    def __init__(self, reference):
        self.api_url = reference.api_url
        self.address = urllib.parse.urlsplit(reference.url).netloc

    def call(self, method, path, body=None):
        headers = {"Authorization": basic_login("guest", "guest"), "Content-Type": "application/json"}
        request = urllib.request.Request(f"{self.api_url}/api/{path}", body and json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=DEADLINE_S) as response:
            return json.loads(response.read() or "null")

    def set_up(self):
        self.call("PUT", "vhosts/shop")
        # Quorate's administrator has the same name and another password.
        for user, password, tags in [("admin", ADMIN_PASSWORD, "administrator"), (APP.username, APP.password, "")]:
            self.call("PUT", f"users/{user}", {"password": password, "tags": tags})
            self.call("PUT", f"permissions/shop/{user}", {"configure": ".*", "write": ".*", "read": ".*"})

        self.call("PUT", "exchanges/shop/shop", {"type": "topic", "durable": True})
        for path, policy in POLICIES.items():
            self.call("PUT", path, policy)
        for queue, arguments in QUEUES.items():
            self.declare(queue, arguments)

    def declare(self, queue, arguments):
        self.call("PUT", f"queues/shop/{queue}", {"durable": True, "arguments": arguments})
        self.call("POST", f"bindings/shop/e/shop/q/{queue}", {"routing_key": f"{queue}.*"})

    def policies(self):
        return self.call("GET", "policies") + self.call("GET", "operator-policies")

    def check_has_statistics(self):
        assert all("messages" in queue for queue in self.call("GET", "queues")), "RabbitMQ has no statistics of some queues"

    def check_has_no_applications(self, vhost):
        clients = [connection.get("client_properties") for connection in self.call("GET", f"vhosts/{vhost}/connections")]
        assert all("quorate-migrate" in str(client) for client in clients), "an application is still connected to RabbitMQ"

    def check_limits_lifted(self):
        expected = {"delivery-limit": 10**9, "max-length-bytes": 10**9, "message-ttl": 10**8}
        found = self.call("GET", "queues/shop/full")["effective_policy_definition"]
        assert found == expected, f"the queue 'full' has the policy {found}, and not {expected}"

    def check_limit_exceeded(self):
        """Without the migration's policies, the queue would have dropped a message by now."""
        redeliveries = self.call("GET", "queues/shop/full").get("message_stats", {}).get("redeliver", 0)
        assert redeliveries >= 3, f"the queue 'full' has redelivered only {redeliveries} messages"

    def close_link_of_full_queue(self):
        for consumer in self.call("GET", "consumers/shop"):
            if consumer["queue"]["name"] == "full" and consumer["channel_details"]:
                with contextlib.suppress(urllib.error.HTTPError):
                    return self.call(
                        "DELETE", f"connections/{urllib.parse.quote(consumer['channel_details']['connection_name'])}"
                    )
        raise AssertionError("no link consumes the queue 'full'")


class Command:
    """`quorate migrate`, which runs inside a `with` block."""

    def __init__(self, cluster, source, vhost="shop", options=()):
        password_file = cluster.directory / f"rabbitmq-password-{vhost}"
        password_file.write_text(ADMIN_PASSWORD)

        self._log = cluster.directory / f"migrate-{vhost}.log"
        self._command = [
            cluster.binary,
            "migrate",
            source.api_url.replace("//", "//admin@"),
            f"--vhost={vhost}",
            *options,
            "--yes",
            f"--source-password-file={password_file}",
            f"--nodes={','.join(node.addresses['client'] for node in cluster.nodes)}",
            "--user=admin",
            f"--password-file={cluster.password_file}",
        ]

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_error):
        self.kill()

    def start(self, *options):
        with open(self._log, "a") as log:
            self._start = log.tell()
            self._process = subprocess.Popen([*self._command, *options], env=ENVIRONMENT, stdout=log, stderr=log)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def output(self):
        """The output since the last start."""
        return self._log.read_bytes()[self._start :].decode()

    def wait_for(self, text):
        def check():
            assert text in self.output(), f"the command has not printed {text!r}"

        eventually(check)

    def is_running(self):
        return self._process.poll() is None

    def wait_for_success(self):
        self._wait_for_exit(0)

    def wait_for_failure(self, text):
        self._wait_for_exit(1)
        self.wait_for(text)

    def _wait_for_exit(self, status):
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(3 * DEADLINE_S)
        assert self._process.returncode == status, f"the exit status is {self._process.returncode}: {self.output()[-1000:]}"


class Ledger:
    """The messages that a broker has confirmed, and those that have arrived."""

    def __init__(self):
        self.numbers = itertools.count()
        self.confirmed = []
        self.arrived = []
        self.faults = []

    def send(self, channel, queue):
        body = f"{queue} {next(self.numbers)} {time.monotonic()}"
        expiration = str(OWN_DELAY_S * 1000) if queue == "later" else None
        properties = pika.BasicProperties(delivery_mode=2, user_id=APP.username, expiration=expiration)
        channel.basic_publish("shop", f"{queue}.new", body, properties, mandatory=True)

        if queue != "audit":
            self.confirmed.append(body)

    def receive(self, channel, method, properties, body):
        queue, _, sent_at = body.decode().split()
        delay_s = {"retry": DELAY_S, "later": OWN_DELAY_S}.get(queue)
        expected = ("shop", "orders.retried" if delay_s else f"{queue}.new", APP.username)

        if (method.exchange, method.routing_key, properties.user_id) != expected:
            self.faults.append(f"{body} arrived as {method} with {properties}")
        if delay_s and time.monotonic() < float(sent_at) + delay_s - 0.1:
            self.faults.append(f"{body} arrived before its delay had ended")

        self.arrived.append(body.decode())
        channel.basic_ack(method.delivery_tag)

    def wait_for_arrivals(self, count):
        def check():
            assert sum(body.startswith("orders") for body in self.arrived) >= count, f"fewer than {count} orders have arrived"

        eventually(check)

    def check(self):
        missing = collections.Counter(body.split()[0] for body in set(self.confirmed) - set(self.arrived))
        assert not missing and not self.faults, f"missing messages by queue: {dict(missing)}; wrong messages: {self.faults[:3]}"

    def summary(self):
        twice = len(self.arrived) - len(set(self.arrived))
        return f"All {len(self.confirmed)} confirmed messages arrived with their exchange, key and user_id; {twice} arrived again"


class Application(threading.Thread):
    """Calls `work` again and again inside a `with` block. After a failure, it connects to the next address."""

    def __init__(self, work, addresses, ledger, queues):
        super().__init__(daemon=True)
        self._work = lambda channel: work(channel, ledger, queues)
        self._addresses = addresses
        self._must_stop = threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_error):
        self.stop()

    def stop(self):
        self._must_stop.set()
        self.join()

    def stop_after(self, seconds):
        self.join(seconds)
        self.stop()

    def run(self):
        for address in itertools.cycle(self._addresses):
            with contextlib.suppress(pika.exceptions.AMQPError, OSError), open_channel(address) as channel:
                while not self._must_stop.is_set():
                    self._work(channel)
            if self._must_stop.wait(0.2):
                return


@contextlib.contextmanager
def open_channel(address):
    host, port = address.split(":")
    with pika.BlockingConnection(pika.ConnectionParameters(host, int(port), "shop", APP)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=20)
        yield channel


def publish(channel, ledger, queues):
    for queue in queues:
        ledger.send(channel, queue)
    channel.connection.sleep(0.05)


def publish_once(addresses, ledger, **counts):
    with open_channel(addresses[0]) as channel:
        for queue, count in counts.items():
            for _ in range(count):
                ledger.send(channel, queue)


def consume(channel, ledger, queues):
    if not channel.consumer_tags:
        for queue in queues:
            channel.basic_consume(queue, ledger.receive)

    # The pause keeps a backlog on RabbitMQ while the leader is killed.
    channel.connection.process_data_events(0.1)
    time.sleep(0.05)
