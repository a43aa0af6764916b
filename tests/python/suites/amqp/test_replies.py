"""Requests and replies between AMQP and gRPC, for which the command line stands."""

import json
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

from support.waiting import DEADLINE_S, eventually

from .clients import next_message

DIRECT_REPLY_TO = "amq.rabbitmq.reply-to"


@pytest.fixture
def channel(cluster):
    with pika.BlockingConnection(pika.URLParameters(cluster.nodes[2].url)) as connection:
        yield connection.channel()


def test_amqp_service_answers_a_grpc_request(cluster, channel):
    channel.queue_declare("prices")
    channel.queue_bind("prices", "amq.fanout")

    with ThreadPoolExecutor() as pool:
        reply = pool.submit(cluster.run, "request amq.fanout apples")
        _, request, _ = next_message(channel, "prices")
        channel.basic_publish("", request.reply_to, b"forged", pika.BasicProperties(correlation_id="other"))
        channel.basic_publish("", request.reply_to, b"3 euros", pika.BasicProperties(correlation_id=request.correlation_id))

    assert json.loads(reply.result())["payload"] == "3 euros"

    def check_deleted():
        assert request.reply_to not in cluster.run("queue list")

    eventually(check_deleted)


def test_grpc_service_answers_an_amqp_request(cluster, channel):
    replies = []
    channel.queue_declare("quotes")
    channel.basic_consume(DIRECT_REPLY_TO, lambda *reply: replies.append(reply), auto_ack=True)
    channel.basic_publish("", "quotes", b"pears", pika.BasicProperties(reply_to=DIRECT_REPLY_TO, correlation_id="7"))

    cluster.run("consume quotes --reply-with 42 --count 1")
    channel.connection.process_data_events(DEADLINE_S)

    assert [(properties.correlation_id, body) for _, _, properties, body in replies] == [("7", b"42")]


def test_request_is_answered_through_each_of_several_topics(cluster):
    cluster.run("vhost add wide")
    cluster.run("queue create answering --vhost wide --consumer-timeout 1m")

    for topic in "abcd":
        cluster.run(f"topic create {topic} --vhost wide")
        cluster.run(f"queue bind answering {topic} --vhost wide")

        with ThreadPoolExecutor() as pool:
            reply = pool.submit(cluster.run, f"request {topic} question --vhost wide")
            cluster.run(f"consume answering --reply-with {topic} --count 1 --vhost wide")
        assert json.loads(reply.result())["payload"] == topic
