"""The rules and the state of a virtual host bind every protocol, and survive a backup."""

import json

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from suites.amqp.clients import drain, next_message, publish_numbers, wait_for_lengths
from support.user import User

from .helpers import assert_command_fails

ONCE = BasicProperties(headers={"x-deduplication-header": "a"})
QUORUM = {"x-queue-type": "quorum"}
STREAM = {"x-queue-type": "stream"}


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def reject_next(channel, queue, requeue=False):
    method, properties, _ = next_message(channel, queue)
    channel.basic_reject(method.delivery_tag, requeue=requeue)
    return properties


def new_user(admin, name):
    admin.put(f"users/{name}", {"password": "long enough", "tags": ""})
    admin.put(f"permissions/%2F/{name}", dict.fromkeys(["configure", "write", "read"], ".*"))
    return User(admin.cluster, name, "long enough")


def test_commands_obey_owners_and_internal_objects(admin, open_channel):
    user = new_user(admin, "stranger")
    channel = open_channel(admin)
    channel.queue_declare("private", exclusive=True)
    channel.exchange_declare("inner", "fanout", internal=True)

    for words in ["consume private --count 1", "queue peek private", "queue pause private"]:
        assert_command_fails(user.try_command(words), "WRONG_OWNER")
    assert_command_fails(user.try_command("topic delete amq.topic"), "belongs to the broker")
    assert_command_fails(user.try_command("publish inner text"), "is internal")


def test_operator_policy_binds_a_queue_until_it_is_deleted(admin, open_channel):
    admin.put("operator-policies/%2F/cap", {"pattern": "^capped", "definition": {"max-length": 2}})
    channel = open_channel(admin)
    admin.command("queue create capped amq.topic capped")
    admin.command("queue configure capped --max-length 4 --overflow drop-head")

    publish_numbers(channel, "", "capped", 5)
    assert drain(channel, "capped") == ["3", "4"]

    admin.call("DELETE", "operator-policies/%2F/cap")
    publish_numbers(channel, "", "capped", 5)
    wait_for_lengths(channel, {"capped": 4})


def test_hash_of_a_property_selects_among_the_current_bindings(admin, open_channel):
    channel = open_channel(admin)
    for field, convert in [("message_id", str), ("correlation_id", str), ("timestamp", int)]:
        channel.exchange_declare(field, "x-consistent-hash", arguments={"hash-property": field})
        queues = []
        for queue in [f"{field}.a", f"{field}.b"]:
            channel.queue_declare(queue)
            channel.queue_bind(queue, field, "1")
            queues.append(queue)
            for number in range(40):
                value = convert(1 + number // 2)
                channel.basic_publish(field, str(number), str(value), BasicProperties(**{field: value}))

            shares = [set(drain(channel, name)) for name in queues]
            assert all(shares)
            assert sum(map(len, shares)) == 20


def test_multiple_nack_dead_letters_the_urgent_messages_first(admin, open_channel):
    channel = open_channel(admin)
    channel.queue_declare("ranked.dead")
    channel.queue_declare("ranked", arguments={"x-max-priority": 2} | dead_letters_to("ranked.dead"))
    for priority in [0, 2, 3]:
        channel.basic_publish("", "ranked", str(priority), BasicProperties(priority=priority))
        next_message(channel, "ranked")

    channel.basic_nack(0, multiple=True, requeue=False)
    wait_for_lengths(channel, {"ranked.dead": 3})
    assert drain(channel, "ranked.dead") == ["2", "3", "0"]


def test_late_byte_limit_counts_the_bodies_of_waiting_messages(admin, open_channel):
    channel = open_channel(admin)
    channel.queue_declare("measured")
    publish_numbers(channel, "", "measured", 12)

    admin.put("policies/%2F/bytes", {"pattern": "^measured", "definition": {"max-length-bytes": 5}})
    wait_for_lengths(channel, {"measured": 3})


def test_default_delivery_limit_keeps_its_message(admin, open_channel):
    channel = open_channel(admin)
    channel.queue_declare("poisoned", durable=True, arguments=QUORUM)
    publish_numbers(channel, "", "poisoned", 2)

    reject_next(channel, "poisoned")
    headers = [reject_next(channel, "poisoned", requeue=True).headers for _ in range(21)]
    assert headers == [None, *({"x-delivery-count": count, "x-acquired-count": count} for count in range(1, 21))]
    assert drain(channel, "poisoned") == []

    admin.command("redrive poisoned --yes")
    assert drain(channel, "poisoned") == ["1"]


def test_redrive_restores_the_exchange_and_the_key(admin, open_channel):
    channel = open_channel(admin)
    channel.queue_declare("failed")
    channel.queue_declare("orders", arguments=dead_letters_to("failed"))
    channel.queue_bind("orders", "amq.topic", "order.*")
    channel.basic_publish("amq.topic", "order.paid", "order")
    method, _, _ = next_message(channel, "orders")

    for _ in range(2):
        channel.basic_reject(method.delivery_tag, requeue=False)
        wait_for_lengths(channel, {"failed": 1})

        admin.command("redrive failed --to-origin --yes")
        method, _, _ = next_message(channel, "orders")
        assert [method.exchange, method.routing_key] == ["amq.topic", "order.paid"]


def test_incomplete_import_fails_but_creates_the_valid_objects(admin):
    file = {"queues": [{"name": "a", "vhost": "nope"}, {"name": "valid", "vhost": "/"}]}

    assert_command_fails(admin.try_command("definitions import -", stdin=json.dumps(file)), "--allow-skipped")
    assert "valid" in admin.names("queues")
    assert admin.request("POST", "definitions", file).status == 400
    assert admin.request("POST", "definitions?allow_skipped=true", file).status == 200


def test_virtual_host_survives_a_restore(start_cluster, cluster, admin, open_channel):
    admin.put("vhosts/all")
    admin.put("operator-policies/all/cap", {"pattern": "^small", "definition": {"max-length-bytes": 2}})
    fill(open_channel(admin, "all"))
    wait_for_lengths(open_channel(admin, "all"), {"source": 0})
    assert admin.get("queues/all/source")["messages_dlx"] == 2
    backup = cluster.directory / "topologies.backup"
    admin.command("backup --vhost all --file", backup)

    with start_cluster(has_tls=True) as copy:
        copy_admin = User(copy)
        copy_admin.command("restore --file", backup)
        assert copy_admin.get("definitions/all") == admin.get("definitions/all")
        assert copy_admin.get("exchanges/all/later")["messages_delayed"] == 1

        channel = open_channel(copy_admin, "all")
        channel.queue_declare("target")
        copy_admin.command("redrive source --vhost all --yes")
        channel.basic_publish("", "once", "again", ONCE)
        channel.basic_publish("sorter", "", "x", BasicProperties(headers={"n": 1, "x-delay": 10}))
        wait_for_lengths(channel, {"target": 2, "once": 1, "events": 3})
        assert drain(channel, "small") == ["1", "x"]


def fill(channel):
    channel.exchange_declare("sorter", "headers")
    channel.exchange_declare("later", "x-delayed-message", internal=True, arguments={"x-delayed-type": "fanout"})
    channel.exchange_bind("later", "sorter", arguments={"n": 1})
    channel.exchange_bind("sorter", "later", arguments={"note": True})

    waits = QUORUM | dead_letters_to("target") | {"x-message-ttl": 0}
    waits |= {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    for queue, arguments in {"small": {}, "events": STREAM, "source": waits}.items():
        channel.queue_declare(queue, durable=True, arguments=arguments)
        publish_numbers(channel, "", queue, 2)
    channel.queue_bind("small", "later")
    channel.queue_bind("events", "later")

    channel.queue_declare("once", arguments={"x-deduplication-window": 600_000})
    channel.basic_publish("", "once", "first", ONCE)
    channel.basic_publish("sorter", "", "held", BasicProperties(headers={"n": 1, "x-delay": 3_600_000}))


def test_empty_alternate_exchange_is_none(admin, open_channel):
    channel = open_channel(admin)
    channel.queue_declare("unbound")
    channel.exchange_declare("without-alternate", "direct", arguments={"alternate-exchange": ""})

    channel.basic_publish("without-alternate", "unbound", "lost")
    channel.basic_publish("", "unbound", "direct")
    assert drain(channel, "unbound") == ["direct"]


def test_ack_after_a_publish_to_a_deleted_exchange_has_no_effect(admin, open_channel):
    operator = open_channel(admin)
    operator.exchange_declare("results", "fanout")
    operator.queue_declare("inputs")
    publish_numbers(operator, "", "inputs", 1)

    # Without confirms, the worker sends its ack before it learns of the error.
    worker = operator.connection.channel()
    method, _, _ = next_message(worker, "inputs")
    worker.basic_publish("results", "", "earlier result")
    admin.command("topic delete results --yes")

    with pytest.raises(ChannelClosedByBroker):
        worker.basic_publish("results", "", "result")
        worker.basic_ack(method.delivery_tag)
        worker.basic_qos(prefetch_count=1)
    wait_for_lengths(operator, {"inputs": 1})
