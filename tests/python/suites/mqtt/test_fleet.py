"""Measures a virtual host that is filled with MQTT sessions: messages to all of them, a failover, a restart and a new replica.

Each session has two filters, one of which all have. The devices are absent. Needs Linux.
"""

import contextlib
import json
import shutil
import socket
import struct
import time
import urllib.request

import pika
import pytest

from suites.amqp.neighbours.bystander import Bystander, BystanderFailed
from support.environment import raise_file_limit
from support.waiting import eventually

from .test_crowd import CONNACK, CONNECT, PUBLISH, SUBACK, SUBSCRIBE, Device, text

# One login may fill only three quarters of the room, so the fleet has many.
LOGINS = 100
CONNECTIONS_AT_ONCE = 1_000
SAMPLED_DEVICES = 100

# The most queues and sessions that a published message may reach.
FAN_OUT_MAX = 100_000

# A checkpoint starts at most 5 s after a change.
CHECKPOINT_S = 8
STEP_S_MAX = 600

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    raise_file_limit()
    with start_cluster(worker_threads=None) as cluster:
        cluster.run("vhost add other")
        cluster.balance_leaders()
        yield cluster


def test_full_virtual_host_keeps_its_guarantees(cluster, pytestconfig):
    fleet = Fleet(cluster, pytestconfig.getoption("sessions"))

    failed = list(measure_all(cluster, fleet))
    send_to_all(cluster, "a dead letter to all", fleet.dead_letter_to_all)
    send_to_all(cluster, "a will to all", fleet.will_to_all)
    fleet.check_samples()

    assert not failed, "a bystander was disconnected by: " + "; ".join(failed)


def measure_all(cluster, fleet):
    """Yields each step that has cost a bystander its connection."""
    steps = {
        f"creating {fleet.size} sessions": fleet.create,
        "the status and the metrics": lambda: monitor(cluster),
        f"a publish to {FAN_OUT_MAX}": fleet.publish_to_many,
        "a refused publish to all": fleet.publish_to_all,
    }
    for what, step in steps.items():
        yield from measure(what, step, cluster.nodes[0])
    print("GB of memory on each node:", *(f"{node.memory_bytes() / 1e9:.2f}" for node in cluster.nodes))

    leader, (survivor, _) = roles(cluster)
    yield from measure("a failover", leader.kill, survivor)
    yield from measure("a restart", lambda: start(leader), survivor)

    leader, (follower, _) = roles(cluster)
    yield from measure("a new replica", lambda: replace_disk(follower), leader)


def measure(what, step, node):
    """Runs a step, and the checkpoint after it, while a bystander in each virtual host uses the node."""
    own, other = (Bystander(Host(node, vhost)) for vhost in ("/", "other"))
    first_term = fleet_group(node.cluster)["term"]

    with contextlib.suppress(BystanderFailed), own, other:
        time.sleep(1)
        started = time.monotonic()
        step()
        seconds = time.monotonic() - started
        time.sleep(CHECKPOINT_S)

    elections = fleet_group(node.cluster)["term"] - first_term
    waits = f"{own.longest_wait_s:.2f} s, and {other.longest_wait_s:.2f} s in another virtual host"
    print(f"{what:<28}{seconds:>6.1f} s; {elections} elections; longest wait {waits}")

    if own.has_failed or other.has_failed:
        yield what


def send_to_all(cluster, what, step):
    """Runs a step that stalls the fleet's virtual host, and waits until it has recovered."""
    other = Bystander(Host(cluster.nodes[0], "other"))
    started = time.monotonic()

    with contextlib.suppress(BystanderFailed), other:
        step()
        wait_until_healthy(cluster)

    outcome = "was disconnected" if other.has_failed else f"waited {other.longest_wait_s:.2f} s"
    print(f"{what:<28}{time.monotonic() - started:>6.1f} s; a client of another virtual host {outcome}")


def fleet_group(cluster):
    def with_leader():
        group = next(group for group in cluster.status()["groups"] if group.get("vhost") == "/")
        assert group["leader"], group
        return group

    return eventually(with_leader)


def roles(cluster):
    """The leader of the fleet's virtual host, and its followers."""
    leader = cluster.nodes[fleet_group(cluster)["leader"] - 1]
    return leader, [node for node in cluster.nodes if node is not leader]


def monitor(cluster):
    cluster.status()
    for node in cluster.nodes:
        urllib.request.urlopen(f"http://{node.addresses['http']}/metrics").read()


def start(node):
    node.start()
    wait_until_healthy(node.cluster)


def wait_until_healthy(cluster):
    def check():
        problems = cluster.status()["problems"]
        assert all(problem["code"] == "NEAR_LIMIT" for problem in problems), problems

    eventually(check, STEP_S_MAX)


def replace_disk(node):
    node.kill()
    shutil.rmtree(node.data_directory)
    start(node)


class Host:
    def __init__(self, node, vhost):
        self._url = f"{node.url}/{vhost.replace('/', '%2F')}"

    def channel(self):
        return pika.BlockingConnection(pika.URLParameters(self._url)).channel()


class Fleet:
    def __init__(self, cluster, size):
        self.cluster = cluster
        self.size = size
        self.logins = [Device(cluster, number) for number in range(LOGINS)]
        # The payloads that were sent. Only the first did not go to all devices.
        self.expected = []

        cluster.run("role put device publish,consume,configure")
        users = [{"name": login.name, "password_hash": login.password_hash(), "roles": ["device"]} for login in self.logins]
        cluster.run("definitions import -", stdin=json.dumps({"users": users}))

    def create(self):
        for first in range(0, self.size, CONNECTIONS_AT_ONCE):
            numbers = range(first, min(first + CONNECTIONS_AT_ONCE, self.size))
            # A node that is behind refuses connections for a moment.
            eventually(lambda: self._subscribe(numbers))

    def publish_to_many(self):
        with self._channel() as channel:
            channel.basic_publish("amq.topic", "many", "publish")
        self._wait_for_arrival("publish")

    def publish_to_all(self):
        with self._channel() as channel, pytest.raises(pika.exceptions.NackError):
            channel.basic_publish("amq.topic", "all", "refused")

    def dead_letter_to_all(self):
        arguments = {"x-message-ttl": 1_000, "x-dead-letter-exchange": "amq.topic", "x-dead-letter-routing-key": "all"}

        with self._channel() as channel:
            channel.queue_declare("expiring", durable=True, arguments=arguments)
            channel.basic_publish("", "expiring", "dead letter")
        self._wait_for_arrival("dead letter")

    def will_to_all(self):
        def connect():
            with contextlib.closing(self._connect(self.size, will="will")) as device:
                device.expect_connack()

        eventually(connect)
        self._wait_for_arrival("will")

    def check_samples(self):
        """Resumes some of the sessions. Each must have all of its messages, in order."""

        def check(number):
            with contextlib.closing(self._connect(number)) as device:
                assert device.expect_connack(), f"device {number} has lost its session"

                for payload in self.expected if number < FAN_OUT_MAX else self.expected[1:]:
                    assert device.receive_message() == payload, f"device {number} has lost a message"

        for number in range(0, self.size, self.size // SAMPLED_DEVICES):
            eventually(lambda: check(number))

    @contextlib.contextmanager
    def _channel(self):
        channel = Host(self.cluster.nodes[0], "/").channel()
        channel.confirm_delivery()

        with contextlib.closing(channel.connection):
            yield channel

    def _subscribe(self, numbers):
        with contextlib.ExitStack() as stack:
            devices = [stack.enter_context(contextlib.closing(self._connect(number))) for number in numbers]

            for number, device in zip(numbers, devices):
                device.expect_connack()
                own = "many" if number < FAN_OUT_MAX else f"down/{number}"
                device.send(SUBSCRIBE, b"\0\1" + text("all") + b"\1" + text(own) + b"\1")
            for device in devices:
                device.expect(SUBACK, b"\0\1\1\1")

    def _wait_for_arrival(self, payload):
        self.expected.append(payload)

        def check():
            session = json.loads(self.cluster.run("mqtt session device-0"))
            assert session["session"]["waiting"] == len(self.expected), session

        eventually(check, STEP_S_MAX)

    def _connect(self, number, will=None):
        login = self.logins[number % LOGINS]
        device = Connection(self.cluster.nodes[number % len(self.cluster.nodes)])

        # The flags select a user, a password and a persistent session, or else a clean one with a will.
        flags, will_fields = (b"\xce", ["all", will]) if will else (b"\xc0", [])
        fields = [f"device-{number}", *will_fields, login.name, login.password]
        device.send(CONNECT, text("MQTT") + b"\4" + flags + b"\0\0" + b"".join(map(text, fields)))
        return device


class Connection:
    """A blocking client of MQTT 3.1.1, whose packets are shorter than 128 bytes."""

    def __init__(self, node):
        host, port = node.addresses["mqtt"].split(":")
        self._socket = socket.create_connection((host, int(port)))
        # Closing resets the connection, so that its port is free at once.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def send(self, kind, body):
        self._socket.sendall(bytes([kind, len(body)]) + body)

    def expect(self, kind, body):
        assert self._receive() == (kind, body)

    def expect_connack(self):
        """Returns whether the session existed."""
        kind, (is_present, code) = self._receive()
        assert (kind, code) == (CONNACK, 0)
        return is_present

    def receive_message(self):
        kind, body = self._receive()
        assert kind & 0xF6 == PUBLISH, kind

        # The payload follows the topic name and the packet identifier.
        return body[2 + body[1] + 2 :].decode()

    def close(self):
        self._socket.close()

    def _receive(self):
        header = self._socket.recv(2, socket.MSG_WAITALL)
        assert header, "the node has closed the connection"

        kind, length = header
        return kind, self._socket.recv(length, socket.MSG_WAITALL)
