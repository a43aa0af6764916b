"""The daily tasks of an operator with the messages and connections of AMQP applications."""

import json
import re
from urllib.parse import quote

import pika
import pytest

from suites.amqp.clients import drain, length, next_message, publish_numbers, wait_for_lengths
from support.user import User
from support.waiting import eventually

from .helpers import assert_command_fails, open_page

HOST = "--vhost=messages"
PROPERTIES = {"content_type": "text/plain", "message_id": "m-7", "correlation_id": "order-42", "timestamp": 1_700_000_000}


@pytest.fixture(scope="module", autouse=True)
def create_objects(cluster, admin):
    definitions = {
        "vhosts": [{"name": "messages"}],
        "users": [{"name": "clerk", "password": "word", "tags": ["management"]}],
        "permissions": [{"user": "clerk", "vhost": "messages", "configure": "", "write": "", "read": ".*"}],
    }
    admin.call("POST", "definitions", definitions)
    cluster.balance_leaders()


@pytest.fixture
def clerk(cluster):
    return User(cluster, "clerk", "word")


@pytest.fixture
def amqp(admin, open_channel):
    return open_channel(admin, "messages")


def declare(amqp, *names, **arguments):
    for name in names:
        amqp.queue_declare(
            name, durable=True, arguments={f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
        )


def connections(admin, *options):
    return json.loads(admin.command("connection list --output=json", *options))


def test_dead_letter_is_found_by_its_properties_and_moved_back_with_them(admin, clerk, amqp):
    declare(amqp, "emails_error")
    declare(amqp, "emails", dead_letter_exchange="", dead_letter_routing_key="emails_error")
    amqp.basic_publish("", "emails", "hello", pika.BasicProperties(expiration="60000", headers={"tries": 3}, **PROPERTIES))
    amqp.basic_reject(next_message(amqp, "emails")[0].delivery_tag, requeue=False)
    wait_for_lengths(amqp, {"emails_error": 1})
    amqp.basic_publish("", "emails_error", "other")

    found = json.loads(admin.command("queue peek emails_error --output=json --header=message_id=m-7", HOST))
    [death] = found["properties"].pop("headers")["x-death"]
    assert found["properties"] == PROPERTIES
    assert (death["queue"], death["reason"], death["count"]) == ("emails", "rejected", 1)
    assert "rejected in emails" in admin.command("queue peek emails_error --contains=order-42", HOST)

    def check_page():
        page = open_page(admin, f"/message?vhost=messages&name={found['topic']}&offset={found['offset']}").text
        assert re.search(re.compile('correlation_id.*order-42.*id="deaths".*emails.*rejected', re.DOTALL), page)

    # The dashboard learns of a new virtual host from its next sample.
    eventually(check_page)

    assert_command_fails(admin.try_command("move emails_error emails", HOST), "would move 2 messages")
    assert_command_fails(clerk.try_command("move emails_error emails --yes", HOST), "PERMISSION_DENIED")
    assert "moved 2 messages" in admin.command("move emails_error emails --count=20", HOST)

    _, properties, body = next_message(amqp, "emails")
    assert {name: getattr(properties, name) for name in PROPERTIES} == PROPERTIES
    assert (body, properties.expiration, properties.headers["tries"]) == (b"hello", None, 3)
    assert properties.headers["x-death"][0]["queue"] == "emails"
    assert (drain(amqp, "emails"), length(amqp, "emails_error")) == (["other"], 0)


def test_move_stops_when_the_destination_is_full_and_keeps_the_order(admin, amqp):
    declare(amqp, "large")
    declare(amqp, "small", max_length=7, overflow="reject-publish")
    publish_numbers(amqp, "", "large", 20)

    assert_command_fails(admin.try_command("move large small --yes", HOST), "BACKLOG_FULL")

    assert drain(amqp, "small") == [str(number) for number in range(7)]
    assert drain(amqp, "large") == [str(number) for number in range(7, 20)]


def test_move_that_would_lose_or_repeat_messages_is_refused(admin, amqp):
    declare(amqp, "source")
    declare(amqp, "history", queue_type="stream")
    publish_numbers(amqp, "", "source", 2)

    refusals = {
        "source source": "queue that they are in",
        "source --topic amq.default": "default exchange",
        "source missing": "QUEUE_NOT_FOUND",
        "source --topic missing": "TOPIC_NOT_FOUND",
        "history source": "it is a stream",
    }
    for words, pattern in refusals.items():
        assert_command_fails(admin.try_command(f"move {words} --yes", HOST), pattern)

    wait_for_lengths(amqp, {"source": 2})


def test_move_does_not_delete_a_queue_that_is_deleted_with_its_last_consumer(admin, amqp):
    declare(amqp, "lasting")
    amqp.queue_declare("temporary", auto_delete=True)
    publish_numbers(amqp, "", "temporary", 2)

    admin.command("move temporary lasting --count=1", HOST)

    wait_for_lengths(amqp, {"lasting": 1, "temporary": 1})


def test_move_evicts_no_message_from_its_destination(admin, amqp):
    declare(amqp, "many")
    declare(amqp, "newest", max_length=3)
    publish_numbers(amqp, "", "many", 5)

    assert_command_fails(admin.try_command("move many newest --yes", HOST), "BACKLOG_FULL")

    assert (drain(amqp, "newest"), drain(amqp, "many")) == (["0", "1", "2"], ["3", "4"])


def test_command_publishes_to_a_queue_with_properties(admin, clerk, amqp):
    declare(amqp, "tests")
    words = "publish --queue tests hello --property=content_type=text/plain --header=tier=gold --header=tries:=3"

    assert_command_fails(clerk.try_command(words, HOST), "PERMISSION_DENIED")
    admin.command(words, HOST)

    method, properties, body = next_message(amqp, "tests")
    assert (method.exchange, method.routing_key, body) == ("", "tests", b"hello")
    assert (properties.content_type, properties.headers) == ("text/plain", {"tier": "gold", "tries": 3})
    assert length(amqp, "tests") == 0


def test_deleting_an_exchange_counts_only_the_messages_that_it_takes_along(admin, amqp):
    declare(amqp, "reminders")
    amqp.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    amqp.exchange_declare("now", "fanout")
    for exchange in ("later", "now"):
        amqp.queue_bind("reminders", exchange)
        amqp.basic_publish(exchange, "", exchange, pika.BasicProperties(headers={"x-delay": 600_000}))

    assert_command_fails(admin.try_command("topic delete later", HOST), "has 1 delayed message")
    admin.command("topic delete now", HOST)

    assert drain(amqp, "reminders") == ["now"]


def test_connection_that_floods_a_queue_is_found_and_told_why_it_is_closed(admin, open_channel, clerk, amqp):
    declare(amqp, "flooded")
    flooder = open_channel(admin, "messages")
    for _ in range(4):
        flooder.connection.channel()
    publish_numbers(flooder, "", "flooded", 50)
    flooder.basic_ack(next_message(flooder, "flooded")[0].delivery_tag)
    length(flooder, "flooded")

    [found] = connections(admin, "--contains=flooded")
    assert (found["channels_total"], found["published"]["total"]) == (5, 50)
    assert found["published"]["per_second"] > 0
    assert connections(admin, "--sort=channels")[0]["id"] == found["id"]
    assert_command_fails(clerk.try_command("connection list --contains=flooded"), "PERMISSION_DENIED")

    [channel] = [one for one in admin.get("vhosts/messages/channels") if one["message_stats"]["publish"] == 50]
    stats = channel["message_stats"]
    assert (stats["deliver_get"], stats["ack"]) == (1, 1)
    path = f"connections/{quote(channel['connection_name'])}"
    assert admin.get(path)["message_stats"]["publish"] == 50

    assert admin.request("DELETE", path, **{"X-Reason": "too fast"}).status == 204
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker) as caught:
        flooder.connection.sleep(10)
    assert (caught.value.reply_code, caught.value.reply_text) == (320, "CONNECTION_FORCED - too fast")


def test_unrouted_message_of_a_transaction_claims_no_id(admin):
    admin.put("vhosts/claims")

    with admin.connect("claims") as connection:
        channel = connection.channel()
        channel.exchange_declare("once", "direct", arguments={"x-deduplication-window": 60_000})
        channel.exchange_bind("once", "amq.fanout")
        channel.queue_declare("jobs", durable=True)
        channel.queue_bind("jobs", "once", "bound")

        channel.tx_select()
        for key in ("unbound", "bound", "bound"):
            channel.basic_publish("amq.fanout", key, b"", pika.BasicProperties(headers={"x-deduplication-header": "7"}))
        channel.tx_commit()

        assert channel.queue_declare("jobs", passive=True).method.message_count == 1
