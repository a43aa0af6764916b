"""Measures a virtual host that is filled with MQTT sessions: messages to all of them, a failover, a restart and a new replica.

Each session has a filter of its own, and one that all have. The devices are absent. Needs Linux.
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

from .test_crowd import CONNACK, CONNECT, PUBACK, PUBLISH, SUBACK, SUBSCRIBE, Device, text

# One login may fill only three quarters of the room, so the fleet has many.
LOGINS = 100
CONNECTIONS_AT_ONCE = 1_000
SAMPLED_DEVICES = 100

# A checkpoint starts at most 5 s after a change.
CHECKPOINT_S = 8
STEP_S_MAX = 600

DISCONNECT = 0xE0

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    raise_file_limit()
    with start_cluster(worker_threads=None) as cluster:
        cluster.run("vhost add other")
        cluster.balance_leaders()
        yield cluster


def test_full_virtual_host_keeps_its_guarantees(cluster, pytestconfig):
    fleet = Fleet(cluster)
    failed = []

    for sessions in pytestconfig.getoption("sessions"):
        print(f"\n{sessions} sessions")
        failed += [f"{what} with {sessions} sessions" for what in measure_all(cluster, fleet, sessions)]
        fleet.check_samples()

    assert not failed, "a bystander was disconnected by: " + "; ".join(failed)


def measure_all(cluster, fleet, sessions):
    """Yields each step that has cost a bystander its connection."""
    steps = {
        "creating them": lambda: fleet.grow_to(sessions),
        "the status and the metrics": lambda: monitor(cluster),
        "a publish to all": lambda: fleet.publish_to_all(f"publish {sessions}"),
        "a dead letter to all": lambda: fleet.dead_letter_to_all(f"dead letter {sessions}"),
        "a will to all": lambda: fleet.will_to_all(f"will {sessions}"),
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
        print("  a bystander was disconnected")
        yield what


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
    """Starts a node, and waits until it votes and has caught up."""

    def check():
        problems = node.cluster.status()["problems"]
        assert all(problem["code"] == "NEAR_LIMIT" for problem in problems), problems

    node.start()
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
    def __init__(self, cluster):
        self.cluster = cluster
        self.size = 0
        self.logins = [Device(cluster, number) for number in range(LOGINS)]
        # The messages that each sampled device must receive.
        self.expected = {}

        cluster.run("role put device publish,consume,configure")
        users = [{"name": login.name, "password_hash": login.password_hash(), "roles": ["device"]} for login in self.logins]
        cluster.run("definitions import -", stdin=json.dumps({"users": users}))

    def grow_to(self, size):
        self.expected |= {number: [] for number in range(self.size, size, (size - self.size) // SAMPLED_DEVICES)}

        for first in range(self.size, size, CONNECTIONS_AT_ONCE):
            numbers = range(first, min(first + CONNECTIONS_AT_ONCE, size))
            devices = [self._connect(number) for number in numbers]

            for number, device in zip(numbers, devices):
                device.expect(CONNACK, b"\0\0")
                device.send(SUBSCRIBE, b"\0\1" + text("all") + b"\1" + text(f"down/{number}") + b"\1")
            for device in devices:
                device.expect(SUBACK, b"\0\1\1\1")
                device.close()
        self.size = size

    def publish_to_all(self, payload):
        channel = Host(self.cluster.nodes[0], "/").channel()
        channel.confirm_delivery()

        with contextlib.closing(channel.connection):
            channel.basic_publish("amq.topic", "all", payload)
        self._wait_for_arrival(payload)

    def dead_letter_to_all(self, payload):
        channel = Host(self.cluster.nodes[0], "/").channel()
        arguments = {"x-message-ttl": 0, "x-dead-letter-exchange": "amq.topic", "x-dead-letter-routing-key": "all"}

        with contextlib.closing(channel.connection):
            channel.queue_declare("expiring", durable=True, arguments=arguments)
            channel.basic_publish("", "expiring", payload)
        self._wait_for_arrival(payload)

    def will_to_all(self, payload):
        device = self._connect(self.size, will=payload)
        device.expect(CONNACK, b"\0\0")
        device.close()
        self._wait_for_arrival(payload)

    def check_samples(self):
        """Resumes the sampled sessions. Each must have all messages, in order."""
        for number, payloads in self.expected.items():
            device = self._connect(number)
            device.expect(CONNACK, b"\1\0")

            for payload in payloads:
                assert device.receive_message() == payload, f"device {number} has lost a message"
            device.send(DISCONNECT, b"")
            device.close()
            payloads.clear()

    def _wait_for_arrival(self, payload):
        for payloads in self.expected.values():
            payloads.append(payload)

        def check():
            session = json.loads(self.cluster.run("mqtt session device-0"))
            assert session["waiting"] == len(self.expected[0]), session

        eventually(check)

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

    def receive_message(self):
        kind, body = self._receive()
        assert kind & 0xF6 == PUBLISH, kind

        identifier = 2 + body[1]
        self.send(PUBACK, body[identifier : identifier + 2])
        return body[identifier + 2 :].decode()

    def close(self):
        self._socket.close()

    def _receive(self):
        kind, length = self._socket.recv(2, socket.MSG_WAITALL)
        return kind, self._socket.recv(length, socket.MSG_WAITALL)
