"""Sets topic permissions through the management API, and tries to bypass them over AMQP."""

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from suites.amqp.clients import drain
from support.user import EVERYTHING, User
from support.waiting import eventually

from .helpers import raises_channel_error

RESTRICTION = {"exchange": "amq.topic", "write": r"^{username}\.", "read": r"^{username}\."}


@pytest.fixture(scope="module", autouse=True)
def create_objects(admin):
    admin.put("vhosts/keys")


def add_user(admin, name):
    admin.put(f"users/{name}", {"password": "word", "tags": "policymaker"})
    admin.put(f"topic-permissions/keys/{name}", RESTRICTION)
    admin.put(f"permissions/keys/{name}", EVERYTHING)
    return User(admin.cluster, name, "word")


def test_api_stores_lists_and_deletes_them(admin):
    add_user(admin, "listed")
    stored = [RESTRICTION | {"user": "listed", "vhost": "keys"}]
    assert admin.get("topic-permissions/keys/listed") == stored
    assert admin.get("users/listed/topic-permissions") == stored
    assert stored[0] in admin.get("vhosts/keys/topic-permissions")

    for path, body in [("keys/listed", RESTRICTION | {"read": "("}), ("keys/nobody", RESTRICTION), ("none/listed", RESTRICTION)]:
        assert admin.request("PUT", f"topic-permissions/{path}", body).status == 400, path

    admin.put("topic-permissions/keys/listed", RESTRICTION | {"exchange": "other"})
    admin.call("DELETE", "topic-permissions/keys/listed/other")
    assert admin.get("topic-permissions/keys/listed") == stored
    admin.call("DELETE", "topic-permissions/keys/listed")
    assert admin.request("GET", "topic-permissions/keys/listed").status == 404


def test_own_keys_work_and_others_close_the_channel(admin, open_channel):
    ann = add_user(admin, "ann")
    channel = open_channel(ann, "keys")
    channel.queue_declare("own")
    channel.queue_bind("own", "amq.topic", "ann.#")
    channel.basic_publish("amq.topic", "ann.a", "hello", BasicProperties(headers={"CC": ["ann.b"]}))
    assert drain(channel, "own") == ["hello"]

    with pytest.raises(ChannelClosedByBroker) as closed:
        channel.basic_publish("amq.topic", "bob.a", "")
    text = "ACCESS_REFUSED - write access to topic 'bob.a' in exchange 'amq.topic' in vhost 'keys' refused for user 'ann'"
    assert (closed.value.reply_code, closed.value.reply_text) == (403, text)


def test_nothing_bypasses_them(admin, open_channel, subtests):
    eve = add_user(admin, "eve")
    open_channel(eve, "keys").queue_declare("spy")
    attempts = {
        "CC": lambda channel: channel.basic_publish("amq.topic", "eve.a", "", BasicProperties(headers={"CC": ["bob.a"]})),
        "BCC": lambda channel: channel.basic_publish("amq.topic", "eve.a", "", BasicProperties(headers={"BCC": ["bob.a"]})),
        "a binding": lambda channel: channel.queue_bind("spy", "amq.topic", "#"),
        "a binding from the exchange": lambda channel: channel.exchange_bind("amq.fanout", "amq.topic", "#"),
        "a binding to the exchange": lambda channel: channel.exchange_bind("amq.topic", "amq.fanout", "eve.a"),
        "an alternate exchange": lambda channel: channel.exchange_declare("x", arguments={"alternate-exchange": "amq.topic"}),
        "dead letters": lambda channel: channel.queue_declare("x", arguments={"x-dead-letter-exchange": "amq.topic"}),
    }
    for name, attempt in attempts.items():
        with subtests.test(name), raises_channel_error(403):
            attempt(open_channel(eve, "keys"))

    message = {"routing_key": "bob.a", "properties": {}, "payload": "", "payload_encoding": "string"}
    assert "write access to topic" in str(eve.request("POST", "exchanges/keys/amq.topic/publish", message))
    policy = {"pattern": "spy", "definition": {"dead-letter-exchange": "amq.topic"}}
    assert eve.request("PUT", "policies/keys/forging", policy).status == 401


def test_change_applies_to_an_open_channel(admin, open_channel):
    channel = open_channel(add_user(admin, "cat"), "keys")
    channel.basic_publish("amq.topic", "cat.a", "")
    admin.put("topic-permissions/keys/cat", RESTRICTION | {"write": ""})

    def publish():
        channel.basic_publish("amq.topic", "cat.a", "")
        raise AssertionError("the key is still permitted")

    with raises_channel_error(403):
        eventually(publish)


def test_restriction_outlives_its_virtual_host_as_the_role_does(cluster, admin, open_channel):
    admin.put("vhosts/again")
    cluster.run("role put senders publish@again")
    cluster.run("user add sam --role=senders --new-password-file=/dev/stdin", stdin=cluster.password)
    admin.put("topic-permissions/again/sam", RESTRICTION)

    admin.call("DELETE", "vhosts/again")
    admin.put("vhosts/again")
    with raises_channel_error(403):
        open_channel(User(cluster, "sam"), "again").basic_publish("amq.topic", "bob.a", "")


def test_binding_from_a_hash_exchange_needs_all_keys(admin, open_channel):
    admin.put("exchanges/keys/spread", {"type": "x-consistent-hash"})
    user = add_user(admin, "hal")
    admin.put("topic-permissions/keys/hal", {"exchange": "spread", "write": "", "read": "^1$"})
    channel = open_channel(user, "keys")
    channel.queue_declare("part")

    assert "PERMISSION_DENIED" in user.try_command("queue create other spread 1 --vhost=keys").stderr
    with raises_channel_error(403):
        channel.queue_bind("part", "spread", "1")
