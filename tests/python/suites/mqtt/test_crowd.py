"""Measures a cluster with thousands of MQTT devices: their memory, a message to all of them, and the loss of a node.

Each device has its own user, password, will and persistent session, and a topic permission restricts it. Needs Linux.
"""

import asyncio
import base64
import hashlib
import json
import secrets
import struct
import time

import pytest

from support.environment import raise_file_limit
from support.waiting import DEADLINE_S, eventually

CLIENT_BYTES_MAX = 48 << 10
FAN_OUT_S_MAX = 2
RECONNECT_S_MAX = 15

# These connect before memory is measured, so that one-time allocations do not count.
WARM_UP_CLIENTS = 30
# Time for the nodes to finish their work before their memory is read.
SETTLE_S = 3
RETRY_AFTER_S = 0.5

CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE, SUBACK = 0x10, 0x20, 0x32, 0x40, 0x82, 0x90

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    raise_file_limit()
    with start_cluster(worker_threads=None) as cluster:
        yield cluster


def test_crowd_stays_within_the_limits_of_memory_and_time(cluster, pytestconfig):
    devices = [Device(cluster, number) for number in range(WARM_UP_CLIENTS + pytestconfig.getoption("devices"))]
    create_users(cluster, devices)
    eventually(lambda: cluster.make_leader(cluster.nodes[0]))

    results = asyncio.run(measure(cluster, devices))
    for name, value, limit in results:
        print(f"{name:<48}{value:>9.2f}  (at most {limit})")
    missed = [name for name, value, limit in results if value > limit]
    assert not missed, "over the limit: " + "; ".join(missed)


def create_users(cluster, devices):
    cluster.run(
        r"role put device publish,consume,configure --topic-permission amq.topic ^(all|up\.{client_id})$ ^(all|down\.{client_id})$"
    )

    users = [{"name": device.name, "password_hash": device.password_hash(), "roles": ["device"]} for device in devices]
    cluster.run("definitions import -", stdin=json.dumps({"users": users}))


async def measure(cluster, devices):
    memory = []
    for part in (devices[:WARM_UP_CLIENTS], devices[WARM_UP_CLIENTS:]):
        for device in part:
            device.task = asyncio.create_task(device.run())
        await wait_for("all devices to subscribe", lambda: all(device.is_ready for device in part))
        await asyncio.sleep(SETTLE_S)
        memory.append(sum(node.memory_bytes() for node in cluster.nodes))

    fan_out_s = await send_to_all(devices)

    victim = cluster.nodes[0]
    moved = [device for device in devices if device.node is victim]
    others = [device for device in devices if device.node is not victim]
    connections = sum(device.connections for device in others)

    victim.kill()
    reconnect_s = await wait_for(
        "the devices to return", lambda: all(device.is_ready and device.node is not victim for device in moved)
    )
    await send_to_all(devices)

    return [
        ("KiB for each client, on three nodes together", (memory[1] - memory[0]) / len(part) / 1024, CLIENT_BYTES_MAX >> 10),
        (f"seconds until a message has reached {len(devices)} clients", fan_out_s, FAN_OUT_S_MAX),
        (f"seconds until {len(moved)} clients of the leader are back", reconnect_s, RECONNECT_S_MAX),
        ("other clients that were disconnected", sum(device.connections for device in others) - connections, 0),
    ]


async def send_to_all(devices):
    payload = secrets.token_bytes(32)
    devices[1].send(PUBLISH, text("all") + b"\0\1" + payload)

    return await wait_for("the message to reach all devices", lambda: all(device.last_payload == payload for device in devices))


async def wait_for(what, condition):
    """Returns the seconds until the condition holds."""
    started = time.monotonic()
    while not condition():
        assert time.monotonic() - started <= DEADLINE_S, f"timed out waiting for {what}"
        await asyncio.sleep(0.01)
    return time.monotonic() - started


def text(value):
    return struct.pack("!H", len(value)) + value.encode()


class Device:
    """A client of MQTT 3.1.1 that does the least possible, so that it leaves the processor to the nodes."""

    def __init__(self, cluster, number):
        self.nodes = cluster.nodes
        self.number = number
        self.name = f"device-{number}"
        self.password = secrets.token_urlsafe(18)
        self.node = None
        self.connections = 0
        self.is_ready = False
        self.last_payload = None
        self._is_subscribed = False

    def password_hash(self):
        """The hash that `quorate user add --generate-password` stores."""
        salt = secrets.token_bytes(4)
        return base64.b64encode(salt + hashlib.sha256(salt + self.password.encode()).digest()).decode()

    async def run(self):
        self.node = self.nodes[self.number % len(self.nodes)]
        while True:
            try:
                await self._use_connection()
            except (OSError, EOFError):
                self.is_ready = False
                self.connections += 1
                await asyncio.sleep(RETRY_AFTER_S)
                self.node = secrets.choice(self.nodes)

    def send(self, kind, body):
        """The length has two bytes at most."""
        length = [len(body)] if len(body) < 128 else [len(body) % 128 + 128, len(body) // 128]
        self._writer.write(bytes([kind, *length]) + body)

    async def _use_connection(self):
        host, port = self.node.addresses["mqtt"].split(":")
        source = f"127.1.{self.number // 250}.{self.number % 250 + 1}"
        reader, self._writer = await asyncio.open_connection(host, port, local_addr=(source, 0))

        # The flags select a user, a password, a will with QoS 1 and a persistent session. There is no keep-alive.
        fields = [self.name, f"up/{self.name}", "offline", self.name, self.password]
        self.send(CONNECT, text("MQTT") + b"\4\xcc\0\0" + b"".join(map(text, fields)))

        try:
            while True:
                # All packets that a device receives are shorter than 128 bytes.
                kind, length = await reader.readexactly(2)
                self._handle(kind, await reader.readexactly(length))
        finally:
            self._writer.close()

    def _handle(self, kind, body):
        if kind == CONNACK and body[1] != 0:
            raise ConnectionRefusedError
        if kind == CONNACK and not self._is_subscribed:
            self.send(SUBSCRIBE, b"\0\1" + text("all") + b"\1" + text(f"down/{self.name}") + b"\1")
        elif kind in (CONNACK, SUBACK):
            self.is_ready = self._is_subscribed = True
        elif kind & 0xF6 == PUBLISH:
            identifier = 2 + body[1]
            self.send(PUBACK, body[identifier : identifier + 2])
            self.last_payload = body[identifier + 2 :]
