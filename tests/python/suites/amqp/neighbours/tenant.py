"""A user with a virtual host of its own, and fast ways to misbehave."""

import contextlib
import secrets
import socket
import time

import pika
from pika import frame, spec

from support.user import EVERYTHING, User
from support.waiting import DEADLINE_S, eventually

OPEN_OK = frame.Method(0, spec.Connection.OpenOk()).marshal()
BODY_FRAME_BYTES = 128_000


class Tenant(User):
    """At the end of a `with` block, the administrator deletes the virtual host."""

    def __init__(self, cluster, name, judges_time=False):
        super().__init__(cluster, name, secrets.token_hex(8))
        self.judges_time = judges_time
        self.admin = User(cluster)
        self._sockets = []

        self.admin.put(f"vhosts/{name}")
        self.admin.put(f"users/{name}", {"password": self.password, "tags": "policymaker"})
        self.admin.put(f"permissions/{name}/{name}", EVERYTHING)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.close_sockets()
        eventually(lambda: self.admin.call("DELETE", f"vhosts/{self.name}"))

    def close_sockets(self):
        while self._sockets:
            self._sockets.pop().close()

    def channel(self):
        return self.connect(self.name).channel()

    def start_login(self, source="127.0.0.1", password=None, node=0):
        """Sends a whole handshake without waiting for the answers, and returns the socket."""
        host, port = self.cluster.nodes[node].addresses["amqp"].split(":")
        connection = socket.create_connection((host, int(port)), DEADLINE_S, (source, 0))
        self._sockets.append(connection)

        login = spec.Connection.StartOk({}, response=f"\0{self.name}\0{password or self.password}")
        handshake = [login, spec.Connection.TuneOk(2047, 131072, 0), spec.Connection.Open(self.name)]
        connection.sendall(frame.ProtocolHeader().marshal() + methods(handshake, channel=0))
        return connection

    def raw_channel(self, *requests):
        """Returns a socket with the open channel 1. Only the caller reads from it."""
        connection = self.start_login()
        assert read_until(connection, OPEN_OK), "the login has failed"

        connection.sendall(methods([spec.Channel.Open(), *requests]))
        return connection


def methods(requests, channel=1):
    return b"".join(frame.Method(channel, request).marshal() for request in requests)


def message(exchange, key, body=b"x", **properties):
    """The frames of a publish."""
    header = frame.Header(1, len(body), pika.BasicProperties(**properties))
    parts = (frame.Body(1, body[start : start + BODY_FRAME_BYTES]) for start in range(0, len(body), BODY_FRAME_BYTES))
    return methods([spec.Basic.Publish(0, exchange, key)]) + header.marshal() + b"".join(part.marshal() for part in parts)


def read_until(connection, wanted):
    """Returns whether these bytes arrive before the connection ends."""
    received = b""
    with contextlib.suppress(ConnectionError):
        while wanted not in received and (more := connection.recv(1 << 20)):
            received = received[-len(wanted) :] + more
    return wanted in received


def flood(connections, data, seconds):
    """Sends the same bytes again and again, as fast as the node reads them."""
    unsent = {connection: b"" for connection in connections}
    for connection in connections:
        connection.setblocking(False)

    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for connection in connections:
            with contextlib.suppress(BlockingIOError, ConnectionError):
                rest = unsent[connection] or memoryview(data)
                unsent[connection] = rest[connection.send(rest) :]
        time.sleep(0.002)
