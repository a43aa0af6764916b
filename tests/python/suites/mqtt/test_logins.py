"""Logs in on the port with TLS, directly and over WebSocket: with a password, a client certificate and a token."""

from urllib.parse import quote

import pytest

from conformance.mqtt.kit.client import Client, Closed, Refused, payloads
from conformance.mqtt.kit.transport import Options
from conformance.mqtt.kit.wire import MQTT_5
from support.waiting import eventually

BAD_LOGIN = "CONNACK 0x86"
NOT_AUTHORIZED = "CONNACK 0x87"


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        cluster.run("vhost add shop")
        yield cluster


@pytest.fixture(scope="module")
def token(cluster):
    return cluster.run_offline(
        "token create --key-file issuer.pem --issuer ops --audience quorate --subject ann --role admin"
    ).strip()


@pytest.fixture(params=["mqtts", "wss"])
def connect(request, cluster):
    def connect(user="", password="", certificate=None, origin=None):
        login = f"{quote(user, safe='')}:{password}@" if user else ""
        url = f"{request.param}://{login}{cluster.nodes[1].addresses['mqtts']}"
        return Client(url, MQTT_5, "logins", "", Options(cluster.tls_context(certificate), origin)).connect()

    return connect


def test_password_and_certificate_are_accepted(cluster, connect):
    exchange_message(connect("admin", cluster.password), connect(certificate="admin"))


def test_password_and_token_are_accepted_for_another_virtual_host(cluster, token, connect):
    exchange_message(eventually(lambda: retry(connect, "shop:admin", cluster.password)), connect("shop:", token))


def test_wrong_password_is_refused(connect):
    with raises_refusal(BAD_LOGIN):
        connect("admin", "wrong")


def test_forged_token_is_refused(token, connect):
    with raises_refusal(BAD_LOGIN):
        connect("ann", token[:-8] + "A" * 8)


def test_certificate_without_a_user_is_refused(connect):
    with raises_refusal(BAD_LOGIN):
        connect(certificate="stranger")


def test_client_without_credentials_is_refused(connect):
    with raises_refusal(BAD_LOGIN):
        connect()


def test_certificate_with_an_empty_password_is_accepted(connect):
    connect("any", "", certificate="admin").disconnect()


def test_missing_virtual_host_is_refused(cluster, token, connect):
    with raises_refusal(BAD_LOGIN):
        connect("missing:admin", cluster.password)
    with raises_refusal(NOT_AUTHORIZED):
        connect("missing:", token)


@pytest.mark.parametrize("connect", ["wss"], indirect=True)
def test_foreign_page_can_use_a_password_but_no_certificate(cluster, connect):
    """A browser presents its certificate for any page."""
    page = "https://other.example"

    with raises_refusal(BAD_LOGIN):
        connect(certificate="admin", origin=page)
    connect("admin", cluster.password, origin=page).disconnect()


def retry(connect, *login):
    """A new virtual host takes a moment to reach each node."""
    try:
        return connect(*login)
    except Refused as refusal:
        raise AssertionError(refusal) from None


def exchange_message(publisher, subscriber):
    """The message is larger than a TLS record and a WebSocket frame."""
    payload = "x" * 100_000
    subscriber.subscribe("~/a")
    publisher.publish("~/a", payload)

    assert payloads([subscriber.message()]) == [payload], "the message has changed"
    publisher.disconnect()
    subscriber.disconnect()


def raises_refusal(answer):
    return pytest.raises((Closed, Refused), match=f"^{answer}$")
