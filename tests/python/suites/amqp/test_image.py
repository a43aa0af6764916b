"""Starts the binary as the Dockerfile does, and uses it in the place of RabbitMQ. Only paths, addresses and the user differ."""

import base64
import contextlib
import json
import re
import subprocess
import sys
import time
import urllib.error
import urllib.request

import pika
import pytest

from support.environment import ENVIRONMENT, ROOT, quorate_binary
from support.ports import free_ports
from support.program import Program
from support.text import assert_line_with
from support.user import EVERYTHING
from support.waiting import DEADLINE_S, eventually

from .clients import length, publish_as

FINAL_STAGE = (ROOT / "deploy/docker/Dockerfile").read_text().rpartition("\nFROM ")[2].replace("\\\n", "")

APP = {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "short", "RABBITMQ_DEFAULT_VHOST": "shop"}
START_S_MAX = 1
# A busy machine delays some starts. A slow start in the code delays all.
START_ATTEMPTS = 40


@pytest.fixture
def container(tmp_path):
    return Container(tmp_path, "node")


def test_only_the_ports_for_clients_are_public(container):
    listen = json.loads(container.run([*container.command, "--print-config", "--output=json"]).stdout)["listen"]
    assert (listen["amqp"], listen["management"]) == ("[::]:5672", "[::]:15672"), "the public ports"
    assert listen["mqtt"] == "[::]:1883", "the MQTT port"
    assert listen["peer"] == "127.0.0.1:7421", "the peer port"

    # A node checks that its ports are protected before it opens the data directory, and binds them afterwards.
    stopped = container.run([*container.command, "--data-dir=/dev/null/data"])
    assert_line_with(stopped.stderr, "DATA_DIR_UNUSABLE")


def test_node_starts_only_with_a_password(container):
    with container.started({"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": ""}) as node:
        assert node.wait() != 0, "the failure of a node without users"
    assert_line_with(container.log.read_text(), "RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS")

    with container.ready({"RABBITMQ_DEFAULT_PASS": "guest"}):
        container.connect("guest", "guest").close()
        assert_line_with(container.log.read_text(), "WARN", 'RABBITMQ_DEFAULT_PASS is "guest"')


def test_default_user_is_created_once_and_keeps_its_messages(container):
    with container.ready(APP):
        publish_with_example(container)
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            container.connect("app", "wrong", "shop")
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            container.connect("guest", "guest")

        assert container.http("/api/whoami", "app:short") == 200, "the API"
        assert container.http("/api/whoami", "app:wrong") == 401, "the API with a wrong password"
        assert container.http("/") == 200, "the dashboard"
        assert container.health() == [0, 0], "the health checks"
    assert 0 not in container.health(), "the health checks of a stopped node"

    for variables in [APP, {}, {**APP, "RABBITMQ_DEFAULT_PASS": "changed"}]:
        with container.ready(variables), container.connect("app", "short", "shop") as connection:
            assert length(connection.channel(), "jobs") == 1, "the messages after a restart"
            with pytest.raises(pika.exceptions.AMQPConnectionError):
                container.connect("app", "changed", "shop")


def test_definitions_are_imported_before_the_node_is_ready(container):
    file = container.log.with_suffix(".json")
    variables = {"QUORATE_DEFINITIONS_FILE": str(file), "RABBITMQ_DEFAULT_PASS": "guest"}
    definitions = {
        "vhosts": [{"name": "shop"}],
        "users": [{"name": "guest", "password": "guest", "tags": ["administrator"]}],
        "permissions": [{"user": "guest", "vhost": "shop", **EVERYTHING}],
        "queues": [{"name": "jobs", "vhost": "shop", "durable": True}],
    }

    file.write_text(json.dumps({"queues": [{"name": "jobs", "vhost": "mistyped"}]}))
    with container.started(variables):
        eventually(lambda: assert_line_with(container.log.read_text(), "mistyped"))

    # A restart does not excuse the mistake.
    container.log.write_text("")
    with container.started(variables):
        eventually(lambda: assert_line_with(container.log.read_text(), "the definitions have not been imported", "mistyped"))
        assert 0 not in container.health(), "the health checks before the import"
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            container.connect("guest", "guest")

        file.write_text(json.dumps(definitions))
        container.wait_until_ready()
        with container.connect("guest", "guest", "shop") as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for _ in range(2):
                channel.basic_publish("", "jobs", b"job", mandatory=True)

    limit = {"vhost": "shop", "name": "limit", "pattern": "", "definition": {"max-length": 1}}
    file.write_text(json.dumps({**definitions, "policies": [limit]}))
    with container.ready(variables), container.connect("guest", "guest", "shop") as connection:
        assert length(connection.channel(), "jobs") == 2, "the messages after a restart with a lower limit"
        assert_line_with(container.log.read_text(), "the definitions file is not applied", "would remove 1 waiting")


def test_guest_manages_a_node_without_authentication(container):
    with container.ready({"QUORATE_AUTH": "false"}):
        assert container.http("/api/vhosts/shop", "guest:guest", {}) == 201, "a new virtual host"
        assert container.http("/api/permissions/shop/guest", "guest:guest", EVERYTHING) == 201, "the permissions of guest"


def test_first_confirm_arrives_within_a_second_of_the_start(tmp_path):
    """The client runs in this process, so that the time does not include the start of another Python."""
    for attempt in range(START_ATTEMPTS):
        container = Container(tmp_path, f"start-{attempt}")
        started = time.monotonic()
        with container.ready(APP), container.connect("app", "short", "shop") as connection:
            publish_as("app", connection)
            elapsed = time.monotonic() - started

        if elapsed < START_S_MAX:
            print(f"the image's command replaces RabbitMQ: an application had its first confirm after {elapsed:.2f} s")
            return
    pytest.fail(f"an application had its first confirm only after {elapsed:.2f} s")


def publish_with_example(container):
    url = f"amqp://app:short@127.0.0.1:{container.ports['amqp']}/shop"
    result = container.run([sys.executable, ROOT / "examples/amqp/python/example.py", "publish", "jobs", "1", url])
    assert result.stdout + result.stderr == "confirmed 1\n", "the application's output"


class Container:
    """One node with the command of the image. Its data outlives each start."""

    def __init__(self, directory, name):
        binary = quorate_binary()
        files = {target: ROOT / source for source, target in re.findall(r"^COPY (\w\S+) (\S+)$", FINAL_STAGE, re.M)}
        files["/quorate"] = binary

        def words(instruction):
            listed = json.loads(re.search(rf"^{instruction} (\[.*\])$", FINAL_STAGE, re.M)[1])
            return [files.get(word, word) for word in listed]

        self.command = words("ENTRYPOINT") + words("CMD")
        self.health_command = words("HEALTHCHECK .* CMD")

        self.environment = {key: value for key, value in ENVIRONMENT.items() if not key.startswith("RABBITMQ_")}
        self.ports = dict(zip(["amqp", "mqtt", "management", "http", "client", "peer", "dashboard"], free_ports()))

        self.directory = directory / name
        self.directory.mkdir()
        (self.directory / "sh").symlink_to(binary)
        self.log = directory / f"{name}.log"
        self.stdout = directory / f"{name}.out"

    def started(self, variables):
        """Runs the node inside a `with` block, and then kills it."""
        local = {f"QUORATE_LISTEN_{name.upper()}": f"127.0.0.1:{port}" for name, port in self.ports.items()}
        environment = self.environment | local | {"QUORATE_DATA_DIR": str(self.directory / "data")} | variables

        return Program(self.command, self.directory, env=environment)

    @contextlib.contextmanager
    def ready(self, variables):
        with self.started(variables):
            self.wait_until_ready()
            yield

    def wait_until_ready(self):
        """Waits for the same line as Testcontainers."""
        eventually(lambda: assert_line_with(self.stdout.read_text(), "Server startup complete"))

    def run(self, command, variables=None):
        environment = self.environment | (variables or {})
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE_S)

    def health(self):
        """The exit statuses of the image's health check, and of the usual one in a Compose file."""
        commands = [self.health_command, [self.directory / "sh", "-c", "rabbitmq-diagnostics -q ping"]]
        url = f"http://127.0.0.1:{self.ports['http']}/readyz"
        return [self.run(command, {"QUORATE_HEALTH_URL": url}).returncode for command in commands]

    def connect(self, user, password, virtual_host="/"):
        credentials = pika.PlainCredentials(user, password)
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.ports["amqp"], virtual_host, credentials))

    def http(self, path, login=None, put=None):
        """Calls the management port by the name of a Compose service, and returns the status."""
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports['management']}{path}", headers={"Host": "rabbitmq:15672"})
        if login:
            request.add_header("Authorization", f"Basic {base64.b64encode(login.encode()).decode()}")
        if put is not None:
            request.method = "PUT"
            request.data = json.dumps(put).encode()
            request.add_header("Content-Type", "application/json")

        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=DEADLINE_S) as response:
                return response.status
        except urllib.error.HTTPError as error:
            return error.code


def test_file_decides_the_access_of_the_default_user(container):
    file = container.log.with_suffix(".json")
    permissions = [{"user": "guest", "vhost": "shop", **EVERYTHING}]
    users = [{"name": "guest", "password": "guest"}]
    file.write_text(json.dumps({"vhosts": [{"name": "shop"}], "users": users, "permissions": permissions}))
    variables = {"QUORATE_DEFINITIONS_FILE": str(file)}

    with container.started(variables) as node:
        assert node.wait() != 0

    with container.ready(variables | {"RABBITMQ_DEFAULT_PASS": "guest"}):
        container.connect("guest", "guest", "shop").close()
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            container.connect("guest", "guest")


def test_default_user_is_created_if_the_import_skips_all_users(container):
    file = container.log.with_suffix(".json")
    permissions = [{"user": "guest", "vhost": "/", **EVERYTHING}]
    file.write_text(json.dumps({"users": [{"name": "guest", "password": "guest"}], "permissions": permissions}))

    with container.ready(APP | {"QUORATE_DEFINITIONS_FILE": str(file)}):
        container.connect("app", "short", "shop").close()
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            container.connect("guest", "guest")
