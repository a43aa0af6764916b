"""Settings and figures mean what they mean in RabbitMQ."""

import uuid

import pytest

from suites.amqp.clients import drain, length, next_message, publish_numbers
from support.waiting import eventually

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
