"""Migrates random virtual hosts of a RabbitMQ as the guide describes it, and accounts for every confirmed message."""

import contextlib
import json
import random
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import quote, urlsplit

import pika
import pytest

from support.cluster import ALLOW_LOCAL_LINKS
from support.user import EVERYTHING
from support.waiting import eventually

from .rabbitmq import rabbitmq
from .test_migration import ADMIN_PASSWORD, QUORUM, Command, Source

SEEDS = range(1, 21)
# A migration mostly waits for RabbitMQ's statistics.
PARALLEL = 7
SIZES = [0] * 30 + [2_000] * 10 + [60_000] * 3 + [1_000_000]
QUEUE_ARGUMENTS = [{}, QUORUM, {"x-max-priority": 5}, {"x-max-length": 1_000}, QUORUM | {"x-overflow": "reject-publish"}]
KEYS = ["a", "b", "c"]
PASSWORD = "application"

pytestmark = [pytest.mark.slow, pytest.mark.needs("rabbitmq-server")]


@pytest.fixture(scope="module")
def migrations(request, start_cluster, tmp_path_factory):
    selected = [test.callspec.params["seed"] for test in request.session.items if test.module is request.module]
    secrets = tmp_path_factory.mktemp("secrets")

    with (
        start_cluster(ALLOW_LOCAL_LINKS, f"--links-secrets-dir={secrets}") as cluster,
        rabbitmq(cluster.directory, cluster.directory / "node") as reference,
        ThreadPoolExecutor(PARALLEL) as pool,
    ):
        Source(reference).call("PUT", "users/admin", {"password": ADMIN_PASSWORD, "tags": "administrator"})
        yield {seed: pool.submit(Migration(seed, cluster, reference, secrets).run) for seed in selected}


@pytest.mark.parametrize("seed", SEEDS)
def test_every_confirmed_message_arrives(migrations, seed):
    print(migrations[seed].result())


class TornExports(BaseHTTPRequestHandler):
    """Forwards to RabbitMQ's API. A late queue is missing from the first export that has its bindings.

    RabbitMQ's export is not atomic: a new exchange can be missing in the same way.
    """

    def forward(self):
        migration = self.server.migration
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with contextlib.closing(HTTPConnection(urlsplit(migration.source.api_url).netloc)) as connection:
            connection.request(self.command, self.path, sent, self.headers)
            response = connection.getresponse()
            body = response.read()

        if self.path == "/api/definitions" and response.status == 200:
            file = json.loads(body)
            file["queues"] = [queue for queue in file["queues"] if queue["name"] not in migration.late_queues]
            migration.late_queues -= {binding["destination"] for binding in file["bindings"] if binding["vhost"] == migration.name}
            body = json.dumps(file).encode()

        with contextlib.suppress(ConnectionError):
            self.send_response_only(response.status)
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = forward


class Migration:
    """One virtual host, whose application has a user of the same name."""

    def __init__(self, seed, cluster, reference, secrets):
        self.random = random.Random(seed)
        self.name = f"host{seed}"
        self.ending = ["cancelled", "done", "back", "done", "done"][seed % 5]
        self.cluster = cluster
        self.source = Source(reference)
        self.old = self.source.address
        self.new = self.random.choice(cluster.nodes).addresses["amqp"]

        (secrets / self.name).mkdir()
        shutil.copy(cluster.directory / "ca.crt", secrets / self.name)
        self.url = f"{reference.tls_url}?cacertfile=ca.crt" if seed % 3 == 0 else f"amqp://{self.old}"

        self.exchanges = {f"e{number}": self.random.choice(["topic", "direct", "fanout"]) for number in range(3)}
        self.queues = []
        self.late_queues = set()
        # An exchange, a key and the queue that must receive such messages.
        self.routes = set()
        self.shovels = []
        self.published = 0
        self.expected = set()
        self.arrived = []

    def run(self):
        self.set_up()
        with contextlib.ExitStack() as old_application, self.command() as command:
            # The other applications connect only for a moment.
            if self.random.choice([True, False]):
                old_application.enter_context(self.channel(self.old))
            command.wait_for("Imported the definitions")
            self.change_definitions(command)
            self.use_both_brokers(command)

            eventually(self.check_has_links)
            assert command.is_running() and "draining" not in command.output()
            is_left_open = self.random.choice([True, False])
            if not is_left_open:
                command.kill()

            old_application.close()
            if self.ending == "cancelled":
                self.cancel()
            else:
                self.finish()

            if is_left_open:
                command.wait_for_failure("this run stops")
            assert "quorate-migrate" not in self.quorate("link list")

        if self.ending != "done":
            self.go_back()
        eventually(lambda: self.check_arrivals(self.new if self.ending == "done" else self.old))
        repeated = len(self.arrived) - len(self.expected)
        return f"{self.name}, {self.url.split(':')[0]}, {self.ending}: {len(self.expected)} copies arrived, {repeated} again"

    def set_up(self):
        self.source.call("PUT", f"vhosts/{self.name}")
        self.add_user(self.name)
        self.put("permissions", "admin", EVERYTHING)
        self.put("policies", "limits", {"pattern": "^q", "definition": {"max-length-bytes": 10**9}})
        self.put("policies", "obsolete", {"pattern": "^none$", "definition": {"max-length": 1}})
        self.add_user(f"{self.name}-obsolete")
        for queue in ("expiring", "unbound"):
            self.put("queues", queue, {"durable": True, "arguments": {"x-expires": 10**8}})
            self.source.call("POST", f"bindings/{self.name}/e/amq.direct/q/{queue}", {"routing_key": "a"})
        for name, kind in self.exchanges.items():
            self.put("exchanges", name, {"type": kind, "durable": True})
        for _ in range(self.random.randint(1, 4)):
            self.add_queue()
        for exchange in self.random.sample(list(self.exchanges), self.random.randint(0, 2)):
            self.add_shovel(exchange)
        self.publish(self.old, self.random.choice([5, 300]))

    def change_definitions(self, command):
        self.quorate("policy set limits ^q max-length-bytes=2000000000")
        self.quorate("policy delete obsolete")
        self.cluster.run(f"user delete {self.name}-obsolete")
        # This has the same effect as its expiry.
        self.quorate("queue delete expiring")
        self.quorate("queue unbind unbound amq.direct a")
        self.add_user(f"{self.name}-late")
        self.put("policies", "late", {"pattern": "^none$", "definition": {"max-length": 1}})
        self.run_again(command)

        assert f"{self.name}-late" in self.cluster.run("user list")
        self.check_policy("late", {"max-length": 1})
        bound = {binding["destination"] for binding in self.exported()["bindings"]}
        assert bound & {"expiring", "unbound"} == {"expiring"}
        self.source.call("DELETE", f"queues/{self.name}/unbound")
        self.quorate("queue delete unbound")
        self.source.call("DELETE", f"policies/{self.name}/late")

    def use_both_brokers(self, command):
        for _ in range(12):
            address = self.random.choice([self.old, self.new])
            match self.random.randrange(8):
                case 0:
                    self.bind(self.random.choice(self.queues))
                    self.run_again(command)
                    self.check_has_bindings()
                case 1:
                    command.kill()
                    self.late_queues.add(f"q{len(self.queues)}")
                    self.add_queue()
                    self.run_again(command, "--allow-skipped")
                    self.run_again(command)
                    self.check_has_bindings()
                case 2:
                    self.run_again(command)
                case 3 | 4:
                    self.consume(address, self.random.choice(self.queues), 40)
                case _:
                    self.publish(address, 20)

        for shovel in self.shovels:
            self.quorate(f"link resume {shovel}")

    def run_again(self, command, *options):
        command.kill()
        command.start(*options)
        command.wait_for("Imported the definitions")

    def cancel(self):
        with self.command("--cancel") as command:
            command.wait_for_success()

    def finish(self):
        """Only this last run can import the last queue."""
        self.add_queue()
        self.publish(self.old, 20)
        self.delete_old_shovels()
        eventually(lambda: self.source.check_has_no_applications(self.name))

        with self.command("--finish") as command:
            command.wait_for_success()
            self.check_has_bindings()
            self.check_definitions(command.output().partition("Done")[2])

    def add_user(self, name):
        self.source.call("PUT", f"users/{name}", {"password": PASSWORD, "tags": ""})
        self.put("permissions", name, EVERYTHING)

    def add_queue(self):
        self.queues.append(f"q{len(self.queues)}")
        self.put("queues", self.queues[-1], {"durable": True, "arguments": self.random.choice(QUEUE_ARGUMENTS)})
        for _ in range(3):
            self.bind(self.queues[-1])

    def bind(self, queue):
        exchange = self.random.choice(list(self.exchanges))
        key = self.random.choice(KEYS)
        self.source.call("POST", f"bindings/{self.name}/e/{exchange}/q/{queue}", {"routing_key": key})
        self.routes.add((exchange, key, queue))

    def add_shovel(self, exchange):
        name = f"copy-{exchange}"
        uris = dict.fromkeys(["src-uri", "dest-uri"], f"amqp:///{self.name}")
        self.put("parameters/shovel", name, {"value": uris | {"src-exchange": exchange, "src-exchange-key": "a", "dest-queue": name}})
        self.shovels.append(name)
        self.routes.add((exchange, "a", name))

        def check():
            assert "amq.gen" in str(self.source.call("GET", f"exchanges/{self.name}/{exchange}/bindings/source"))
            assert name in str(self.source.call("GET", f"queues/{self.name}"))

        eventually(check)

    def delete_old_shovels(self):
        def check():
            queues = self.source.call("GET", f"queues/{self.name}?disable_stats=true&enable_queue_totals=true")
            assert all(queue["messages"] == 0 for queue in queues if queue["exclusive"])

        eventually(check)
        for shovel in self.shovels:
            self.source.call("DELETE", f"parameters/shovel/{self.name}/{shovel}")

    def go_back(self):
        uri = f"amqp://admin:{quote(ADMIN_PASSWORD, safe='')}@{self.old}/{self.name}"
        for queue in self.queues + self.shovels:
            self.quorate(f"link create back-{queue} --src-queue {queue} --dest-queue {queue} --dest-uri {uri}")
        self.publish(self.new, 20)

    def publish(self, address, count):
        with self.channel(address) as channel:
            for _ in range(count):
                self.published += 1
                exchange = self.random.choice(list(self.exchanges))
                key = self.random.choice(KEYS)
                body = str(self.published).ljust(self.random.choice(SIZES))
                channel.basic_publish(exchange, key, body, pika.BasicProperties(delivery_mode=self.random.choice([1, 2])))

                keys = KEYS if self.exchanges[exchange] == "fanout" else [key]
                self.expected |= {(queue, self.published) for name, key, queue in self.routes if name == exchange and key in keys}

    def consume(self, address, queue, count):
        with self.channel(address) as channel:
            polling = iter(lambda: channel.basic_get(queue), None)
            deliveries = self.random.choice([polling, channel.consume(queue, inactivity_timeout=1)])

            for _, (method, _, body) in zip(range(count), deliveries, strict=False):
                if not method:
                    return time.sleep(0.2)
                self.arrived.append((queue, int(body[:10])))
                channel.basic_ack(method.delivery_tag)

    def check_has_bindings(self):
        bindings = self.exported()["bindings"]
        found = {(binding["source"], binding["routing_key"], binding["destination"]) for binding in bindings}
        assert {route for route in self.routes if route[2] in self.queues} <= found

    def check_has_links(self):
        assert "quorate-migrate" in self.quorate("link list")

    def check_policy(self, name, definition):
        assert (name, definition) in [(policy["name"], policy["definition"]) for policy in self.exported()["policies"]]

    def check_definitions(self, report):
        self.check_policy("limits", {"max-length-bytes": 2 * 10**9})
        assert "Quorate keeps its own" in report
        assert "obsolete" not in self.quorate("policy list")
        assert f"{self.name}-obsolete" not in self.cluster.run("user list")
        assert f"{self.name}-obsolete" in report
        assert " late " in report.partition("Only in Quorate")[2]

    def check_arrivals(self, address):
        for queue in self.queues + self.shovels:
            self.consume(address, queue, 1_000)
        assert set(self.arrived) == self.expected

    def exported(self):
        return json.loads(self.quorate("definitions export"))

    @contextlib.contextmanager
    def command(self, *options):
        with ThreadingHTTPServer(("127.0.0.1", 0), TornExports) as proxy, contextlib.ExitStack() as stack:
            proxy.migration = self
            threading.Thread(target=proxy.serve_forever).start()
            stack.callback(proxy.shutdown)

            source = SimpleNamespace(api_url=f"http://127.0.0.1:{proxy.server_port}")
            yield stack.enter_context(Command(self.cluster, source, self.name, [f"--amqp-url={self.url}", *options]))

    def quorate(self, words):
        return self.cluster.run(f"{words} -p {self.name}")

    def put(self, kind, name, body):
        self.source.call("PUT", f"{kind}/{self.name}/{name}", body)

    @contextlib.contextmanager
    def channel(self, address):
        parameters = pika.URLParameters(f"amqp://{self.name}:{PASSWORD}@{address}/{self.name}?heartbeat=0")
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=10)
            yield channel
