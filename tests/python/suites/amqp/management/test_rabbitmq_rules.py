"""Settings and figures mean what they mean in RabbitMQ."""

import uuid

import pika
import pytest

from suites.amqp.clients import drain, length, next_message, publish_numbers
from support.waiting import DEADLINE_S, eventually

from .helpers import raises_channel_error

QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture(scope="module")
def host(admin):
    admin.put("vhosts/rules")
    yield "rules"
    admin.call("DELETE", "vhosts/rules")


@pytest.fixture
def channel(admin, open_channel, host):
    return open_channel(admin, host)


@pytest.fixture
def queue():
    return uuid.uuid4().hex


@pytest.mark.parametrize(
    ("queue_type", "foreign"),
    [("classic", {"delivery-limit": 5}), ("quorum", {"queue-mode": "lazy"}), ("stream", {"max-length": 5})],
)
def test_policy_with_a_key_of_another_type_gives_way_to_the_next(admin, channel, queue, queue_type, foreign):
    admin.put(f"policies/rules/high-{queue}", {"pattern": queue, "priority": 2, "definition": {"max-length-bytes": 1, **foreign}})
    admin.put(f"policies/rules/low-{queue}", {"pattern": queue, "priority": 1, "definition": {"max-length-bytes": 9_000}})

    channel.queue_declare(queue, durable=True, arguments={"x-queue-type": queue_type})
    publish_numbers(channel, "", queue, 3)

    assert admin.get(f"queues/rules/{queue}")["policy"] == f"low-{queue}"
    assert length(channel, queue) == 3


def test_declared_type_must_be_the_real_one(channel, queue):
    channel.queue_declare(queue, durable=True)
    channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "classic"})

    with raises_channel_error(406):
        channel.queue_declare(queue, durable=True, arguments=QUORUM)


def test_connection_shows_the_properties_of_its_client(admin, channel):
    properties = admin.get("vhosts/rules/connections")[0]["client_properties"]

    assert properties["product"] == "Pika Python Client Library"


def read_stream(channel, queue, offset):
    bodies = []
    channel.basic_qos(prefetch_count=10)
    channel.basic_consume(queue, lambda *delivery: bodies.append(delivery[-1]), arguments={"x-stream-offset": offset})
    return bodies


def wait_for_bodies(channel, bodies, expected):
    def check():
        channel.connection.process_data_events()
        assert bodies == expected

    eventually(check)


def test_reader_waits_for_an_offset_that_is_not_published_yet(channel, queue):
    channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "stream"})
    bodies = read_stream(channel, queue, 2)

    together = channel.connection.channel()
    together.tx_select()
    publish_numbers(together, "", queue, 4)
    together.tx_commit()

    wait_for_bodies(channel, bodies, [b"2", b"3"])


def test_idle_stream_keeps_its_last_message(channel, queue):
    channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "stream", "x-max-age": "1s"})
    publish_numbers(channel, "", queue, 3)

    channel.connection.sleep(2)
    wait_for_bodies(channel, read_stream(channel, queue, "last"), [b"2"])


def test_second_binding_to_a_hash_exchange_adds_no_weight(channel, queue):
    channel.exchange_declare(queue, "x-consistent-hash")
    for name, weight in [(queue, "1"), (f"{queue}-other", "1"), (queue, "10000")]:
        channel.queue_declare(name)
        channel.queue_bind(name, queue, weight)

    for key in range(20):
        channel.basic_publish(queue, str(key), b"")
    assert length(channel, queue) < 20


def wait_for_timeout(channel, _tag):
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="timed out"):
        channel.connection.sleep(DEADLINE_S)


# From https://www.rabbitmq.com/docs/4.3/quorum-queues#poison-message-handling
REQUEUES = {
    "reject": ("failed", lambda channel, tag: channel.basic_reject(tag)),
    "close": ("failed", lambda channel, _: channel.close()),
    "nack": ("returned", lambda channel, tag: channel.basic_nack(tag)),
    "timeout": ("returned", wait_for_timeout),
}


@pytest.mark.parametrize("retry_type", ["disabled", "all", "failed", "returned"])
@pytest.mark.parametrize("way", REQUEUES)
def test_requeue_follows_the_rules_of_4_3(admin, channel, queue, retry_type, way):
    kind, requeue = REQUEUES[way]
    timeout = {"x-consumer-timeout": 100} if way == "timeout" else {}
    retries = {"x-delayed-retry-type": retry_type, "x-delayed-retry-min": 600_000, "x-delivery-limit": int(kind == "failed")}
    channel.queue_declare(queue, durable=True, arguments=QUORUM | retries | timeout)
    channel.basic_publish("", queue, b"job")

    worker = channel.connection.channel()
    requeue(worker, next_message(worker, queue)[0].delivery_tag)
    if worker.is_open:
        worker.close()

    assert admin.get(f"queues/rules/{queue}")["messages"] == 1
    _, properties, _ = channel.basic_get(queue, auto_ack=True)
    if retry_type in ("all", kind):
        assert properties is None, "the message must wait"
    else:
        assert properties.headers == {"x-acquired-count": 1, "x-delivery-count": int(kind == "failed")}


@pytest.mark.parametrize(("limit", "order"), [(-1, ["1", "2", "0"]), (5, ["0", "1", "2"])])
def test_quorum_queue_requeues_at_the_end_only_without_a_limit(channel, queue, limit, order):
    channel.queue_declare(queue, durable=True, arguments=QUORUM | {"x-delivery-limit": limit})
    publish_numbers(channel, "", queue, 3)

    channel.basic_nack(next_message(channel, queue)[0].delivery_tag)
    assert drain(channel, queue) == order


def test_at_least_once_needs_reject_publish(admin, channel, queue):
    strategy = {"x-dead-letter-strategy": "at-least-once", "x-dead-letter-exchange": "amq.direct", "x-max-length": 1}
    channel.queue_declare(queue, durable=True, arguments=QUORUM | strategy)
    publish_numbers(channel, "", queue, 3)

    def check():
        assert admin.get(f"queues/rules/{queue}")["messages"] == 1

    eventually(check)


def test_kept_dead_letter_is_no_work_but_its_queue_is_not_empty(admin, channel, queue):
    channel.queue_declare(queue, durable=True, arguments={"x-keep-rejected": True})
    channel.basic_publish("", queue, b"job")
    channel.basic_reject(next_message(channel, queue)[0].delivery_tag, requeue=False)

    with raises_channel_error(406):
        channel.queue_delete(queue, if_empty=True)

    figures = admin.get(f"queues/rules/{queue}")
    assert (figures["messages"], figures["messages_dead"], figures["message_stats"]["deliver_get"]) == (0, 1, 1)
