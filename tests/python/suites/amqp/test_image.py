"""Starts the binary as the Dockerfile does, and uses it in the place of RabbitMQ. Only paths and addresses differ from a container."""

import base64
import contextlib
import json
import re
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import pika

from cluster import DEADLINE_S, ENVIRONMENT, Failure, eventually, free_ports
from failover import COMMANDS
from logins import publish_as

ROOT = Path(__file__).resolve().parents[2]
FINAL_STAGE = (ROOT / "deploy/docker/Dockerfile").read_text().rpartition("\nFROM ")[2].replace("\\\n", "")

APP = {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "short", "RABBITMQ_DEFAULT_VHOST": "shop"}
ALL = {"configure": ".*", "write": ".*", "read": ".*"}
START_S_MAX = 1
# A busy machine delays some starts. A slow start in the code delays all.
START_ATTEMPTS = 40


def check_image(binary, directory):
    check_ports(Container(binary, directory, "ports"))
    check_closed_without_credentials(Container(binary, directory, "closed"))
    check_default_user(Container(binary, directory, "user"))
    check_definitions(Container(binary, directory, "definitions"))
    check_guest_without_authentication(Container(binary, directory, "open"))
    check_start_time(binary, directory)


def check_ports(container):
    listen = json.loads(container.run([*container.command, "--print-config", "--output=json"]).stdout)["listen"]
    expect("the public ports", (listen["amqp"], listen["management"]), ("0.0.0.0:5672", "0.0.0.0:15672"))
    expect("the MQTT port", listen["mqtt"], "0.0.0.0:1883")
    expect("the peer port", listen["peer"], "127.0.0.1:7421")

    # A node checks that its ports are protected before it opens the data directory, and binds them afterwards.
    stopped = container.run([*container.command, "--data-dir=/dev/null/data"])
    expect_text(stopped.stderr, "DATA_DIR_UNUSABLE")


def check_closed_without_credentials(container):
    with container.started({"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": ""}) as process:
        expect("the failure of a node without users", process.wait(DEADLINE_S) != 0, True)
    expect_text(container.log.read_text(), "RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS")

    with container.ready({"RABBITMQ_DEFAULT_PASS": "guest"}):
        container.connect("guest", "guest").close()
        expect_text(container.log.read_text(), "WARN", 'RABBITMQ_DEFAULT_PASS is "guest"')


def check_default_user(container):
    with container.ready(APP):
        publish_with_example(container)
        expect_refused(lambda: container.connect("app", "wrong", "shop"))
        expect_refused(lambda: container.connect("guest", "guest"))

        expect("the API", container.http("/api/whoami", "app:short"), 200)
        expect("the API with a wrong password", container.http("/api/whoami", "app:wrong"), 401)
        expect("the dashboard", container.http("/"), 200)
        expect("the health checks", container.health(), [0, 0])
    expect("the health checks of a stopped node", 0 in container.health(), False)

    for variables in [APP, {}, {**APP, "RABBITMQ_DEFAULT_PASS": "changed"}]:
        with container.ready(variables), container.connect("app", "short", "shop") as connection:
            expect("the messages after a restart", message_count(connection, "jobs"), 1)
            expect_refused(lambda: container.connect("app", "changed", "shop"))


def check_definitions(container):
    file = container.log.with_suffix(".json")
    variables = {"QUORATE_DEFINITIONS_FILE": str(file), "RABBITMQ_DEFAULT_PASS": "guest"}
    definitions = {
        "vhosts": [{"name": "shop"}],
        "users": [{"name": "guest", "password": "guest", "tags": ["administrator"]}],
        "permissions": [{"user": "guest", "vhost": "shop", **ALL}],
        "queues": [{"name": "jobs", "vhost": "shop", "durable": True}],
    }

    file.write_text(json.dumps({"queues": [{"name": "jobs", "vhost": "mistyped"}]}))
    with container.started(variables):
        eventually(lambda: expect_text(container.log.read_text(), "the definitions have not been imported", "mistyped"))
        expect("the health checks before the import", 0 in container.health(), False)
        expect_refused(lambda: container.connect("guest", "guest"))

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
        expect("the messages after a restart with a lower limit", message_count(connection, "jobs"), 2)
        expect_text(container.log.read_text(), "kept the existing definitions")


def check_guest_without_authentication(container):
    with container.ready({"QUORATE_AUTH": "false"}):
        expect("a new virtual host", container.http("/api/vhosts/shop", "guest:guest", {}), 201)
        expect("the permissions of guest", container.http("/api/permissions/shop/guest", "guest:guest", ALL), 201)


def check_start_time(binary, directory):
    """The client runs in this process, so that the time does not include the start of another Python."""
    for attempt in range(START_ATTEMPTS):
        container = Container(binary, directory, f"start-{attempt}")
        started = time.monotonic()
        with container.ready(APP), container.connect("app", "short", "shop") as connection:
            publish_as("app", connection)
            elapsed = time.monotonic() - started

        if elapsed < START_S_MAX:
            print(f"the image's command replaces RabbitMQ: an application had its first confirm after {elapsed:.2f} s")
            return
    raise Failure(f"an application had its first confirm only after {elapsed:.2f} s")


def publish_with_example(container):
    url = f"amqp://app:short@127.0.0.1:{container.ports['amqp']}/shop"
    result = container.run([*COMMANDS["python"], "publish", "jobs", "1", url])
    expect("the application's output", result.stdout + result.stderr, "confirmed 1\n")


def message_count(connection, queue):
    return connection.channel().queue_declare(queue, passive=True).method.message_count


def expect(what, actual, expected):
    if actual != expected:
        raise Failure(f"{what}: expected {expected!r}, got {actual!r}")


def expect_text(text, *parts):
    if not any(all(part in line for part in parts) for line in text.splitlines()):
        raise Failure(f"no line has {parts}:\n{text}")


def expect_refused(connect):
    with contextlib.suppress(pika.exceptions.AMQPConnectionError):
        connect().close()
        raise Failure("a login was accepted")


class Container:
    """One node with the command and the environment of the image. Its data outlives each start."""

    def __init__(self, binary, directory, name):
        files = {target: ROOT / source for source, target in re.findall(r"^COPY (\w\S+) (\S+)$", FINAL_STAGE, re.M)}
        files["/quorate"] = binary

        def words(instruction):
            listed = json.loads(re.search(rf"^{instruction} (\[.*\])$", FINAL_STAGE, re.M)[1])
            return [files.get(word, word) for word in listed]

        self.command = words("ENTRYPOINT") + words("CMD")
        self.health_command = words("HEALTHCHECK .* CMD")

        own = dict(pair.split("=", 1) for line in re.findall(r"^ENV (.*)", FINAL_STAGE, re.M) for pair in line.split())
        self.environment = {key: value for key, value in ENVIRONMENT.items() if not key.startswith("RABBITMQ_")} | own
        self.ports = dict(zip(["amqp", "mqtt", "management", "http", "client", "peer", "dashboard"], free_ports()))

        self.directory = directory / name
        self.directory.mkdir()
        (self.directory / "sh").symlink_to(binary)
        self.log = directory / f"{name}.log"
        self.stdout = self.directory / "stdout"

    @contextlib.contextmanager
    def started(self, variables):
        """Runs the node inside a `with` block, and then kills it."""
        local = {f"QUORATE_LISTEN_{name.upper()}": f"127.0.0.1:{port}" for name, port in self.ports.items()}
        environment = self.environment | local | {"QUORATE_DATA_DIR": str(self.directory / "data")} | variables

        with open(self.log, "w") as log, open(self.stdout, "w") as stdout:
            process = subprocess.Popen(self.command, env=environment, stdout=stdout, stderr=log)
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    @contextlib.contextmanager
    def ready(self, variables):
        with self.started(variables):
            self.wait_until_ready()
            yield

    def wait_until_ready(self):
        """Waits for the same line as Testcontainers."""
        eventually(lambda: expect_text(self.stdout.read_text(), "Server startup complete"))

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
