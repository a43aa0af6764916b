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
