"""The consumer timeout closes an AMQP channel, and a change reaches the consumers that are attached."""

import uuid

import pika
import pytest

from suites.amqp.clients import next_message
from support.waiting import DEADLINE_S, eventually

SHORT_MS = 3_000
# Longer than the short timeout, and than the time in which a channel notices a change.
LONG_JOB_S = 6


@pytest.fixture
def channel(admin, open_channel):
    return open_channel(admin)


@pytest.fixture
def queue(admin, cleanup):
    name = uuid.uuid4().hex
    cleanup.callback(admin.request, "DELETE", f"queues/%2F/{name}")
    cleanup.callback(admin.request, "DELETE", f"policies/%2F/{name}")
    return name


def configure(admin, queue, timeout_ms):
    admin.command(f"queue configure {queue} --consumer-timeout={f'{timeout_ms}ms' if timeout_ms else 'none'}")


def set_policy(admin, queue, timeout_ms):
    definition = {"consumer-timeout": timeout_ms}
    admin.put(f"policies/%2F/{queue}", {"pattern": f"^{queue}$", "definition": definition})

    def check():
        assert admin.get(f"queues/%2F/{queue}")["effective_policy_definition"] == definition

    eventually(check)


def take_job(channel, queue, arguments=None):
    channel.basic_publish("", queue, b"job")
    method, _, _ = next(channel.consume(queue, arguments=arguments, inactivity_timeout=DEADLINE_S))
    return method.delivery_tag


def assert_long_job_runs_once(admin, channel, queue, tag):
    channel.connection.sleep(LONG_JOB_S)
    channel.basic_ack(tag)

    def check():
        assert admin.get(f"queues/%2F/{queue}")["messages"] == 0

    eventually(check)
    assert channel.get_waiting_message_count() == 0


@pytest.mark.parametrize("change", [configure, set_policy])
def test_first_timeout_closes_the_channel_of_a_hanging_consumer(admin, channel, open_channel, queue, change):
    channel.queue_declare(queue, durable=True)
    take_job(channel, queue)

    change(admin, queue, 100)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="Timeout value used: 100 ms"):
        next(channel.consume(queue, inactivity_timeout=DEADLINE_S))

    assert next_message(open_channel(admin), queue)[0].redelivered


@pytest.mark.parametrize(("change", "timeout_ms"), [(configure, 0), (set_policy, 0), (set_policy, 7_200_000)])
def test_longer_timeout_saves_a_running_job(admin, channel, queue, change, timeout_ms):
    admin.command(f"queue create {queue}")
    change(admin, queue, SHORT_MS)
    tag = take_job(channel, queue)

    change(admin, queue, timeout_ms)
    assert_long_job_runs_once(admin, channel, queue, tag)


@pytest.mark.parametrize("timeout_ms", [0, 7_200_000])
def test_timeout_of_a_consumer_replaces_that_of_its_queue(admin, channel, queue, timeout_ms):
    admin.command(f"queue create {queue} --consumer-timeout=100ms")
    tag = take_job(channel, queue, {"x-consumer-timeout": timeout_ms})

    assert_long_job_runs_once(admin, channel, queue, tag)


def test_reader_of_a_stream_has_no_timeout(admin, channel, queue):
    admin.put(f"policies/%2F/{queue}", {"pattern": queue, "definition": {"consumer-timeout": 100}})
    channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "stream"})
    channel.basic_qos(prefetch_count=10)
    take_job(channel, queue, {"x-stream-offset": "first"})

    channel.connection.sleep(LONG_JOB_S)
    assert channel.is_open and channel.get_waiting_message_count() == 0
