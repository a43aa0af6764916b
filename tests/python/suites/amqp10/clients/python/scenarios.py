"""Uses the features of RabbitMQ's Python client. The arguments are the name of a scenario and the URLs of two nodes."""

import contextlib
import sys
import time

import rabbitmq_amqp_python_client as amqp
from rabbitmq_amqp_python_client.qpid.proton.utils import SendException

DEADLINE_S = 30
POLL_INTERVAL_S = 0.1


def routing(connection, other_connection):
    management = connection.management()
    management.declare_exchange(amqp.ExchangeSpecification("shop", exchange_type=amqp.ExchangeType.topic))
    management.declare_queue(amqp.QuorumQueueSpecification("new orders"))
    binding = management.bind(amqp.ExchangeToQueueBindingSpecification("shop", "new orders", "order.*"))

    publisher = connection.publisher("/exchanges/shop/order.new")
    publisher.publish(amqp.Message(body=b"first", id="order-1", application_properties={"items": 3}))
    publish(connection, "/exchanges/shop/order.paid", "second")

    first, second = receive(other_connection, "/queues/new%20orders", ["accept", "accept"])
    assert texts([first, second]) == ["first", "second"]
    assert first.id == "order-1"
    assert first.application_properties == {"items": 3}
    assert first.annotations["x-exchange"] == "shop"
    assert second.annotations["x-routing-key"] == "order.paid"

    management.unbind(binding)
    error = error_of(lambda: publisher.publish(amqp.Message(body=b"unroutable")), SendException)
    assert error.state == amqp.OutcomeState.RELEASED

    publisher.close()
    management.delete_exchange("shop")


def queue_management(connection, _other_connection):
    management = connection.management()
    management.declare_queue(amqp.QuorumQueueSpecification("managed", max_len=10))
    publish(connection, "/queues/managed", "first", "second")

    info = management.queue_info("managed")
    assert info.queue_type == amqp.QueueType.quorum
    assert info.arguments["x-max-length"] == 10
    assert info.message_count == 2
    assert info.leader in info.members.elements

    error = error_of(lambda: management.declare_queue(amqp.QuorumQueueSpecification("managed", max_len=20)))
    assert "PreconditionFailed" in str(error)

    assert management.purge_queue("managed") == 2
    management.delete_queue("managed")
    assert not exists(connection, "managed")


def outcomes(connection, _other_connection):
    management = connection.management()
    management.declare_queue(amqp.QuorumQueueSpecification("failed"))
    management.declare_queue(amqp.QuorumQueueSpecification("tasks", dead_letter_exchange="", dead_letter_routing_key="failed"))
    publish(connection, "/queues/tasks", "task")

    first, second = receive(connection, "/queues/tasks", ["requeue", "discard"])
    assert texts([first, second]) == ["task", "task"]
    assert first.first_acquirer
    assert not second.first_acquirer

    [dead_letter] = receive(connection, "/queues/failed", ["accept"])
    assert texts([dead_letter]) == ["task"]
    assert dead_letter.annotations["x-first-death-reason"] == "rejected"


def full_queue(connection, _other_connection):
    queue = amqp.ClassicQueueSpecification("full", max_len=1, overflow_behaviour="reject-publish")
    connection.management().declare_queue(queue)

    publish(connection, "/queues/full", "first")
    error_of(lambda: publish(connection, "/queues/full", "second"), amqp.AmqpMessageRejectedException)
    assert connection.management().queue_info("full").message_count == 1


def temporary_queue(connection, other_connection):
    connection.management().declare_queue(amqp.ClassicQueueSpecification("temporary", is_exclusive=True))
    publish(other_connection, "/queues/temporary", "hello")
    assert texts(receive(connection, "/queues/temporary", ["accept"])) == ["hello"]

    connection.close()
    deadline = time.monotonic() + DEADLINE_S
    while exists(other_connection, "temporary"):
        assert time.monotonic() < deadline, "the queue has outlived its connection"
        time.sleep(POLL_INTERVAL_S)


def direct_reply(requester, responder):
    responder.management().declare_queue(amqp.QuorumQueueSpecification("requests"))
    replies = Collector([None])
    options = amqp.ConsumerOptions(amqp.ConsumerSettleStrategy.DirectReplyTo)
    consumer = requester.consumer(message_handler=replies, consumer_options=options)
    requester.publisher("/queues/requests").publish(amqp.Message(body=b"ping", reply_to=consumer.address, id="request-1"))

    [request] = receive(responder, "/queues/requests", ["accept"])
    responder.publisher().publish(amqp.Message(body=b"pong", address=request.reply_to, correlation_id=request.id))

    [reply] = replies.collect(consumer)
    assert texts([reply]) == ["pong"]
    assert reply.correlation_id == "request-1"


def stream(connection, other_connection):
    connection.management().declare_queue(amqp.StreamSpecification("events"))
    publish(connection, "/queues/events", "a", "b", "c")

    from_start = amqp.StreamConsumerOptions(amqp.OffsetSpecification.first)
    messages = receive(other_connection, "/queues/events", ["accept"] * 3, from_start)
    assert texts(messages) == ["a", "b", "c"]
    assert [message.annotations["x-stream-offset"] for message in messages] == [0, 1, 2]

    assert texts(receive(other_connection, "/queues/events", ["accept"] * 2, amqp.StreamConsumerOptions(1))) == ["b", "c"]


class Collected(Exception):
    """Ends `Consumer.run`. `Consumer.stop` would make the whole connection unusable."""


class Collector(amqp.AMQPMessagingHandler):
    """Receives one message for each of the actions, which are methods of the delivery context, or None."""

    def __init__(self, actions):
        super().__init__()
        self._actions = actions
        self._messages = []

    def on_amqp_message(self, event):
        if action := self._actions[len(self._messages)]:
            getattr(self.delivery_context, action)(event)

        # The body points into a buffer that the client reuses.
        event.message.body = bytes(event.message.body)
        self._messages.append(event.message)
        if len(self._messages) == len(self._actions):
            raise Collected

    def collect(self, consumer):
        with contextlib.suppress(Collected):
            consumer.run()
        consumer.close()
        return self._messages


def receive(connection, address, actions, options=None):
    collector = Collector(actions)
    return collector.collect(connection.consumer(address, collector, options))


def publish(connection, address, *bodies):
    with contextlib.closing(connection.publisher(address)) as publisher:
        for body in bodies:
            assert publisher.publish(amqp.Message(body=body.encode())).remote_state == amqp.OutcomeState.ACCEPTED


def texts(messages):
    return [message.body.decode() for message in messages]


def exists(connection, queue):
    return connection.management().request(None, f"/queues/{queue}", "GET", [200, 404]).subject == "200"


def error_of(function, kind=amqp.ValidationCodeException):
    try:
        function()
    except kind as error:
        return error
    raise AssertionError(f"expected {kind.__name__}")


def connect(url):
    connection = amqp.Connection(url, recovery_configuration=amqp.RecoveryConfiguration(active_recovery=False))
    connection.dial()
    return connection


if __name__ == "__main__":
    scenario, *urls = sys.argv[1:]
    globals()[scenario](*map(connect, urls))
