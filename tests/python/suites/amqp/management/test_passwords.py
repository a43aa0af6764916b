"""Stores a user again while it is connected."""

import base64
import hashlib

import pika
import pytest

from support.user import EVERYTHING, User
from support.waiting import DEADLINE_S

from .helpers import assert_cannot_connect


def hashed(password, salt):
    return {"password_hash": base64.b64encode(salt + hashlib.sha256(salt + password.encode()).digest()).decode(), "tags": ""}


@pytest.fixture
def connect_new_user(cluster, admin, open_channel):
    def connect_new_user(name):
        admin.put(f"users/{name}", hashed("first password", b"salt"))
        admin.put(f"permissions/%2F/{name}", EVERYTHING)
        return open_channel(User(cluster, name, "first password"))

    return connect_new_user


def test_connection_stays_open_unless_the_password_is_known_to_differ(cluster, admin, connect_new_user):
    channel = connect_new_user("steady")

    admin.put("users/steady", hashed("first password", b"more"))
    admin.put("users/steady", {"password": "first password", "tags": ""})
    admin.command("user password steady", stdin="first password")
    admin.put("users/steady", hashed("second password", b"salt"))

    assert_cannot_connect(User(cluster, "steady", "first password"), "/", 403)
    channel.queue_declare("", exclusive=True)


def test_different_password_closes_the_connection(admin, connect_new_user):
    for user in [
        {"password": "second password", "tags": ""},
        hashed("second password", b"salt"),
        {"password_hash": "", "tags": ""},
    ]:
        channel = connect_new_user("robbed")
        admin.put("users/robbed", user)

        with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
            channel.connection.sleep(DEADLINE_S)
