"""Logs in on the port with TLS: with a password, a client certificate and tokens."""

import ssl
import time

import pika
from pika.credentials import ExternalCredentials, PlainCredentials

from cluster import DEADLINE_S, Failure, eventually


def check_logins(cluster):
    node = cluster.nodes[1]

    publish_as("admin", connect(node, PlainCredentials("admin", cluster.password)))
    publish_as("admin", connect(node, ExternalCredentials(), certificate="admin"))
    expect_error("a wrong password", lambda: connect(node, PlainCredentials("admin", "wrong")))
    expect_error("a certificate without a user", lambda: connect(node, ExternalCredentials(), certificate="stranger"))
    expect_error("no certificate", lambda: connect(node, ExternalCredentials()))

    check_tokens(cluster, node)
    eventually(lambda: check_audit_log(cluster, node))
    print("passwords, certificates and tokens work over TLS")


def check_tokens(cluster, node):
    def token(user, valid, more_options=""):
        options = f"--key-file issuer.pem --issuer ops --audience quorate --subject {user} --role admin --valid {valid}"
        return cluster.run_offline(f"token create {options}{more_options}").strip()

    short = token("ann", "5s")
    renewed = connect(node, PlainCredentials("ignored", short))
    renewed.update_secret(token("ann", "1h"), "renewal")
    expiring = connect(node, PlainCredentials("ignored", short))

    expect_error("a forged token", lambda: connect(node, PlainCredentials("ann", token("ann", "1h")[:-8] + "A" * 8)))
    expect_error("an expired token", lambda: idle(expiring))

    publish_as("ann", renewed)
    expect_error("the token of another user", lambda: renewed.update_secret(token("bob", "1h"), "takeover"))

    large = token("system:serviceaccount:shop:ann", "1h", f" --role {'r' * 235}" * 50)
    revoked = connect(node, PlainCredentials("ignored", large))
    (cluster.directory / "jwks.json").write_text("")
    expect_error("a token whose key was removed", lambda: idle(revoked))


def check_audit_log(cluster, node):
    lines = (cluster.directory / f"node-{node.number}.log").read_text().splitlines()
    if not any("create_queue" in line and "default/from-ann" in line for line in lines):
        raise Failure("the audit log lacks the declaration of a queue")


def connect(node, credentials, certificate=None, virtual_host="/"):
    directory = node.cluster.directory
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(directory / "ca.crt")
    if certificate:
        context.load_cert_chain(directory / f"{certificate}.crt", directory / f"{certificate}.key")

    host, port = node.addresses["amqps"].split(":")
    options = pika.SSLOptions(context, host)
    return pika.BlockingConnection(pika.ConnectionParameters(host, int(port), virtual_host, credentials, ssl_options=options))


def publish_as(user, connection):
    """The node refuses the message unless the connection belongs to the user."""
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare(f"from-{user}")
    channel.basic_publish("", f"from-{user}", b"hello", pika.BasicProperties(user_id=user), mandatory=True)


def idle(connection):
    deadline = time.monotonic() + DEADLINE_S
    while time.monotonic() < deadline:
        connection.process_data_events(time_limit=1)


def expect_error(what, action):
    try:
        action()
    except pika.exceptions.AMQPConnectionError:
        return
    raise Failure(f"{what} was accepted")
