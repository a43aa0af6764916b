"""Connects through a real HAProxy, which names the client with the PROXY protocol. Each party has its own loopback address."""

import base64
import contextlib
import http.client
import json
import socket
import ssl
import subprocess

import pika

from cluster import DEADLINE_S, eventually, free_ports, wait_for_port
from image import expect, expect_text
from logins import expect_error, publish_as

PROXY = "127.0.0.2"
# The proxy's frontends listen here, and Linux gives a client the address 127.0.0.1. The node would see PROXY without the header.
CLIENT = "127.0.0.1"

# The node's port behind each frontend, and the version of the header.
FRONTENDS = {"amqp": "send-proxy", "amqps": "send-proxy-v2", "management": "send-proxy-v2", "client": "send-proxy", "mqtt": "send-proxy"}
FORGED = b"PROXY TCP4 192.0.2.7 127.0.0.1 4000 5672\r\n"
AMQP_HEADER = b"AMQP\0\0\x09\x01"
# A CONNECT of MQTT 3.1.1 for the user `device`, with a wrong password.
MQTT_CONNECT = b"\x10\x17\0\x04MQTT\x04\xc2\0\0\0\0\0\x06device\0\x01x"


def check_haproxy(cluster):
    node = cluster.nodes[0]
    log = cluster.directory / f"node-{node.number}.log"
    context = ssl.create_default_context(cafile=cluster.directory / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def connect(port, password, tls=None):
        credentials = pika.PlainCredentials("admin", password)
        return pika.BlockingConnection(pika.ConnectionParameters(CLIENT, port, "/", credentials, ssl_options=tls))

    with haproxy(node) as ports:
        plain = connect(ports["amqp"], cluster.password)
        encrypted = connect(ports["amqps"], cluster.password, pika.SSLOptions(context, CLIENT))
        publish_as("admin", plain)
        publish_as("admin", encrypted)
        expect_error("a wrong password", lambda: connect(ports["amqp"], "wrong"))

        listed = list_connections(ports["management"], cluster.password, context)
        expect("the listed addresses", [connection["peer_host"] for connection in listed], [CLIENT, CLIENT])

        login = f"--ca=ca.crt --user=admin --password-file={cluster.password_file}"
        cluster.run_offline(f"topic create through-proxy --nodes={CLIENT}:{ports['client']} {login}")

        with socket.create_connection((CLIENT, ports["mqtt"]), DEADLINE_S) as device:
            device.sendall(MQTT_CONNECT)
            expect("the answer to a wrong MQTT password", device.recv(4), b"\x20\x02\0\x04")

    for event in ["create_queue", "through-proxy", "login failed", "device"]:
        eventually(lambda: expect_text(log.read_text(), "audit", event, f"remote={CLIENT}:"))

    expect("a header from the proxy's address", starts_handshake(node, PROXY, FORGED + AMQP_HEADER), True)
    expect("a header from another address", starts_handshake(node, CLIENT, FORGED + AMQP_HEADER), False)
    expect("no header from the proxy's address", starts_handshake(node, PROXY, AMQP_HEADER), False)
    expect("no header from another address", starts_handshake(node, CLIENT, AMQP_HEADER), True)
    print("HAProxy passes the client's address to AMQP, AMQPS, MQTT, the management API and gRPC, and nobody else can")


@contextlib.contextmanager
def haproxy(node):
    """Runs HAProxy in front of a node, and yields its ports."""
    ports = dict(zip(FRONTENDS, free_ports()))
    lines = ["global", "maxconn 100", "defaults", "mode tcp", *(f"timeout {side} {DEADLINE_S}s" for side in ("connect", "client", "server"))]
    for name, option in FRONTENDS.items():
        server = f"server node {node.addresses[name]} source {PROXY} {option} check"
        lines += [f"listen {name}", f"bind {CLIENT}:{ports[name]}", server]

    directory = node.cluster.directory
    (directory / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    with open(directory / "haproxy.log", "w") as log:
        process = subprocess.Popen(["haproxy", "-db", "-f", directory / "haproxy.cfg"], stdout=log, stderr=log)

    try:
        for port in ports.values():
            wait_for_port(port)
        yield ports
    finally:
        process.kill()
        process.wait()


def list_connections(port, password, context):
    login = base64.b64encode(f"admin:{password}".encode()).decode()

    with contextlib.closing(http.client.HTTPSConnection(CLIENT, port, context=context, timeout=DEADLINE_S)) as api:
        api.request("GET", "/api/connections", headers={"Authorization": f"Basic {login}"})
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
