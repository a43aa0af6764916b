"""Connects through a real HAProxy, which names the client with the PROXY protocol. Each party has its own loopback address."""

import contextlib
import http.client
import json
import socket

import pika
import pytest

from support.ports import free_ports, wait_for_port
from support.program import Program
from support.text import assert_line_with
from support.user import basic_login
from support.waiting import DEADLINE_S, eventually

from .clients import publish_as

PROXY = "127.0.0.2"
# The proxy's frontends listen here, and Linux gives a client the address 127.0.0.1. The node would see PROXY without the header.
CLIENT = "127.0.0.1"

# The node's port behind each frontend, and the version of the header.
FRONTENDS = {
    "amqp": "send-proxy",
    "amqps": "send-proxy-v2",
    "management": "send-proxy-v2",
    "client": "send-proxy",
    "mqtt": "send-proxy",
}
FORGED = b"PROXY TCP4 192.0.2.7 127.0.0.1 4000 5672\r\n"
AMQP_HEADER = b"AMQP\0\0\x09\x01"
# A CONNECT of MQTT 3.1.1 for the user `device`, with a wrong password.
MQTT_CONNECT = b"\x10\x17\0\x04MQTT\x04\xc2\0\0\0\0\0\x06device\0\x01x"

# Only Linux has more than one loopback address by default.
pytestmark = pytest.mark.needs("haproxy", "linux")


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(f"--proxy-protocol-from={PROXY}", has_tls=True) as cluster:
        yield cluster


def test_each_protocol_sees_the_address_of_the_client(cluster):
    node = cluster.nodes[0]
    context = cluster.tls_context()

    def connect(port, password, tls=None):
        credentials = pika.PlainCredentials("admin", password)
        return pika.BlockingConnection(pika.ConnectionParameters(CLIENT, port, "/", credentials, ssl_options=tls))

    with haproxy(node) as ports:
        plain = connect(ports["amqp"], cluster.password)
        encrypted = connect(ports["amqps"], cluster.password, pika.SSLOptions(context, CLIENT))
        publish_as("admin", plain)
        publish_as("admin", encrypted)
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            connect(ports["amqp"], "wrong")

        listed = list_connections(ports["management"], cluster.password, context)
        assert [connection["peer_host"] for connection in listed] == [CLIENT, CLIENT], "the listed addresses"

        login = f"--ca=ca.crt --user=admin --password-file={cluster.password_file}"
        cluster.run_offline(f"topic create through-proxy --nodes={CLIENT}:{ports['client']} {login}")

        with socket.create_connection((CLIENT, ports["mqtt"]), DEADLINE_S) as device:
            device.sendall(MQTT_CONNECT)
            assert device.recv(4) == b"\x20\x02\0\x04", "the answer to a wrong MQTT password"

    for event in ["create_queue", "through-proxy", "login failed", "device"]:
        eventually(lambda: assert_line_with(node.log.read_text(), "audit", event, f"remote={CLIENT}:"))


def test_proxy_must_send_a_header(cluster):
    assert starts_handshake(cluster.nodes[0], PROXY, FORGED + AMQP_HEADER)
    assert not starts_handshake(cluster.nodes[0], PROXY, AMQP_HEADER)


def test_other_addresses_cannot_send_a_header(cluster):
    assert not starts_handshake(cluster.nodes[0], CLIENT, FORGED + AMQP_HEADER)
    assert starts_handshake(cluster.nodes[0], CLIENT, AMQP_HEADER)


@contextlib.contextmanager
def haproxy(node):
    """Runs HAProxy in front of a node, and yields its ports."""
    ports = dict(zip(FRONTENDS, free_ports()))
    lines = [
        "global",
        "maxconn 100",
        "defaults",
        "mode tcp",
        *(f"timeout {side} {DEADLINE_S}s" for side in ("connect", "client", "server")),
    ]
    for name, option in FRONTENDS.items():
        server = f"server node {node.addresses[name]} source {PROXY} {option} check"
        lines += [f"listen {name}", f"bind {CLIENT}:{ports[name]}", server]

    directory = node.cluster.directory
    (directory / "haproxy.cfg").write_text("\n".join(lines) + "\n")

    with Program(["haproxy", "-db", "-f", directory / "haproxy.cfg"], directory / "haproxy"):
        for port in ports.values():
            wait_for_port(port)
        yield ports


def list_connections(port, password, context):
    with contextlib.closing(http.client.HTTPSConnection(CLIENT, port, context=context, timeout=DEADLINE_S)) as api:
        api.request("GET", "/api/connections", headers={"Authorization": basic_login("admin", password)})
        return json.load(api.getresponse())


def starts_handshake(node, source, data):
    """Sends bytes directly to the node, and returns whether it answers with a method frame."""
    host, port = node.addresses["amqp"].split(":")

    with socket.create_connection((host, int(port)), DEADLINE_S, source_address=(source, 0)) as connection:
        connection.sendall(data)
        try:
            return connection.recv(1) == b"\x01"
        except ConnectionResetError:
            return False
