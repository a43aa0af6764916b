"""Logs in on the port with TLS: with a password, a client certificate and tokens."""

import time

import pytest
from pika.credentials import ExternalCredentials, PlainCredentials
from pika.exceptions import AMQPConnectionError

from support.text import assert_line_with
from support.waiting import DEADLINE_S, eventually

from .clients import connect_with_tls, publish_as


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture
def node(cluster):
    return cluster.nodes[1]


def idle(connection):
    deadline = time.monotonic() + DEADLINE_S
    while time.monotonic() < deadline:
        connection.process_data_events(time_limit=1)


def token(cluster, user, valid, more_options=""):
    options = f"--key-file issuer.pem --issuer ops --audience quorate --subject {user} --role admin --valid {valid}"
    return cluster.run_offline(f"token create {options}{more_options}").strip()


def test_password_is_accepted(cluster, node):
    publish_as("admin", connect_with_tls(node, PlainCredentials("admin", cluster.password)))


def test_certificate_is_accepted(node):
    publish_as("admin", connect_with_tls(node, ExternalCredentials(), certificate="admin"))


def test_wrong_password_is_refused(node):
    with pytest.raises(AMQPConnectionError):
        connect_with_tls(node, PlainCredentials("admin", "wrong"))


@pytest.mark.parametrize("certificate", ["stranger", None])
def test_external_login_needs_the_certificate_of_a_user(certificate, node):
    with pytest.raises(AMQPConnectionError):
        connect_with_tls(node, ExternalCredentials(), certificate)


def test_forged_token_is_refused(cluster, node):
    with pytest.raises(AMQPConnectionError):
        connect_with_tls(node, PlainCredentials("ann", token(cluster, "ann", "1h")[:-8] + "A" * 8))


def test_connection_ends_with_its_token_unless_the_same_user_renews_it(cluster, node):
    short = token(cluster, "ann", "5s")
    renewed = connect_with_tls(node, PlainCredentials("ignored", short))
    renewed.update_secret(token(cluster, "ann", "1h"), "renewal")
    expiring = connect_with_tls(node, PlainCredentials("ignored", short))

    with pytest.raises(AMQPConnectionError):
        idle(expiring)

    publish_as("ann", renewed)
    eventually(lambda: assert_line_with(node.log.read_text(), "create_queue", "/from-ann"))

    with pytest.raises(AMQPConnectionError):
        renewed.update_secret(token(cluster, "bob", "1h"), "takeover")


def test_large_token_works_until_its_key_is_removed(cluster, node, cleanup):
    large = token(cluster, "system:serviceaccount:shop:ann", "1h", f" --role {'r' * 235}" * 50)
    connection = connect_with_tls(node, PlainCredentials("ignored", large))

    keys = cluster.directory / "jwks.json"
    cleanup.callback(keys.write_text, keys.read_text())
    keys.write_text("")

    with pytest.raises(AMQPConnectionError):
        idle(connection)
