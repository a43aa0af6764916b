"""Lets a test run against Quorate, and also against RabbitMQ, which shows that the test expects RabbitMQ's behaviour."""

import contextlib
import json
from typing import NamedTuple

import pytest

from support.waiting import eventually

from ..amqp.rabbitmq import rabbitmq

NAMES = ["quorate", pytest.param("rabbitmq", marks=[pytest.mark.slow, pytest.mark.needs("rabbitmq-server")])]


class Broker(NamedTuple):
    name: str
    # Both URLs contain the password of `admin`. In Quorate, they lead to the two nodes that are not the leader.
    url: str
    other_url: str
    tls_port: int


@contextlib.contextmanager
def start(name, cluster):
    """RabbitMQ receives the password, certificates and token key of the cluster, which must have TLS."""
    if name == "quorate":
        leader, node, other_node = cluster.nodes
        eventually(lambda: cluster.make_leader(leader))
        yield Broker(name, node.url, other_node.url, port_of(node.addresses["amqps"]))
        return

    directory = cluster.directory
    plugins = ["rabbitmq_auth_backend_oauth2", "rabbitmq_auth_mechanism_ssl"]

    with rabbitmq(directory, directory / "node", plugins, login_settings(cluster), token_key(cluster)) as reference:
        url = reference.url.replace("//", f"//admin:{cluster.password}@").removesuffix("/")
        yield Broker(name, url, url, port_of(reference.tls_url))


def login_settings(cluster):
    return {
        "default_user": "admin",
        "default_pass": f"'{cluster.password}'",
        "auth_backends.1": "internal",
        "auth_backends.2": "rabbit_auth_backend_oauth2",
        "auth_mechanisms.1": "PLAIN",
        "auth_mechanisms.2": "EXTERNAL",
        "ssl_cert_login_from": "common_name",
        "ssl_options.verify": "verify_peer",
        "ssl_options.fail_if_no_peer_cert": "false",
        "ssl_options.cacertfile": cluster.directory / "client-ca.crt",
        "auth_oauth2.resource_server_id": "quorate",
        "auth_oauth2.additional_scopes_key": "roles",
        "auth_oauth2.scope_aliases.admin": "quorate.configure:*/* quorate.write:*/* quorate.read:*/*",
    }


def token_key(cluster):
    """Returns Erlang terms, because `rabbitmq.conf` takes only PEM files, from which RabbitMQ cannot read an Ed25519 key."""
    [key] = json.loads((cluster.directory / "jwks.json").read_text())["keys"]
    fields = ", ".join(f'<<"{name}">> => <<"{value}">>' for name, value in key.items())

    keys = '#{<<"' + key["kid"] + '">> => {map, #{' + fields + "}}}"
    return "[{rabbitmq_auth_backend_oauth2, [{key_config, [{signing_keys, " + keys + "}]}]}]."


def port_of(address):
    return int(address.rpartition(":")[2])
