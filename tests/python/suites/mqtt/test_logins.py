"""Logs in on the port with TLS, directly and over WebSocket: with a password, a client certificate and a token."""

import ssl
from urllib.parse import quote

from cluster import Failure, eventually
from conformance.kit.client import Client, Closed, Refused, payloads
from conformance.kit.transport import Options
from conformance.kit.wire import MQTT_5

BAD_LOGIN = "CONNACK 0x86"
NOT_AUTHORIZED = "CONNACK 0x87"


def check_logins(cluster):
    cluster.run("namespace create shop")
    token = cluster.run_offline("token create --key-file issuer.pem --issuer ops --audience quorate --subject ann --role admin")

    for scheme in ("mqtts", "wss"):
        def connect(user="", password="", certificate=None, origin=None):
            return open_client(cluster, scheme, user, password, certificate, origin).connect()

        exchange_message(connect("admin", cluster.password), connect(certificate="admin"))
        exchange_message(eventually(lambda: retry(connect, "shop:admin", cluster.password)), connect("shop:", token.strip()))

        expect_refusal("a wrong password", BAD_LOGIN, lambda: connect("admin", "wrong"))
        expect_refusal("a forged token", BAD_LOGIN, lambda: connect("ann", token.strip()[:-8] + "A" * 8))
        expect_refusal("a certificate without a user", BAD_LOGIN, lambda: connect(certificate="stranger"))
        expect_refusal("no credentials", BAD_LOGIN, connect)
        expect_refusal("a missing virtual host", NOT_AUTHORIZED, lambda: connect("missing:admin", cluster.password))

    # A browser presents its certificate for any page.
    page = "https://other.example"
    expect_refusal("the certificate for a foreign page", BAD_LOGIN, lambda: connect(certificate="admin", origin=page))
    connect("admin", cluster.password, origin=page).disconnect()

    print("passwords, certificates and tokens work over TLS and WebSocket")


def open_client(cluster, scheme, user, password, certificate, origin):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cluster.directory / "ca.crt")
    if certificate:
        context.load_cert_chain(cluster.directory / f"{certificate}.crt", cluster.directory / f"{certificate}.key")

    login = f"{quote(user, safe='')}:{password}@" if user else ""
    url = f"{scheme}://{login}{cluster.nodes[1].addresses['mqtts']}"
    return Client(url, MQTT_5, "logins", "", Options(context, origin))


def retry(connect, *login):
    """A new virtual host takes a moment to reach each node."""
    try:
        return connect(*login)
    except Refused as refusal:
        raise Failure(refusal) from None


def exchange_message(publisher, subscriber):
    """The message is larger than a TLS record and a WebSocket frame."""
    payload = "x" * 100_000
    subscriber.subscribe("~/a")
    publisher.publish("~/a", payload)

    if payloads([subscriber.message()]) != [payload]:
        raise Failure("the message has changed")
    publisher.disconnect()
    subscriber.disconnect()


def expect_refusal(what, expected, connect):
    try:
        connect()
    except (Closed, Refused) as error:
        if str(error) != expected:
            raise Failure(f"{what} got {error} instead of {expected}") from None
        return
    raise Failure(f"{what} was accepted")
