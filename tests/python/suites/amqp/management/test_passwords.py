"""Changes the password of a user while it is connected."""

import base64
import hashlib
import json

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


def test_new_password_leaves_the_connection_open(cluster, admin, connect_new_user):
    channel = connect_new_user("steady")

    admin.put("users/steady", hashed("second password", b"salt"))
    admin.put("users/steady", {"password": "third password", "tags": ""})
    admin.import_text(json.dumps({"users": [{"name": "steady", "password": "fourth password"}]}))
    admin.put("users/steady", {"password_hash": "", "tags": ""})
    assert "--close-connections" in admin.command("user password steady", stdin="fifth password")

    assert_cannot_connect(User(cluster, "steady", "first password"), "/", 403)
    channel.queue_declare("", exclusive=True)


@pytest.mark.parametrize("command", ["password robbed --close-connections", "delete robbed", "revoke robbed /"])
def test_command_closes_a_connection_with_an_old_password(admin, connect_new_user, command):
    channel = connect_new_user("robbed")
    admin.put("users/robbed", hashed("second password", b"salt"))
    admin.command(f"user {command}", stdin="third password")

    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        channel.connection.sleep(DEADLINE_S)
