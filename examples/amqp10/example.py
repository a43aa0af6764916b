"""Publishes or consumes numbered messages over AMQP 1.0, and continues on another node when its connection fails."""

import itertools
import sys
import time

from rabbitmq_amqp_python_client import (
    AddressHelper,
    AmqpMessageRejectedException,
    AMQPMessagingHandler,
    Connection,
    Message,
    QuorumQueueSpecification,
    RecoveryConfiguration,
)
from rabbitmq_amqp_python_client.qpid.proton import ProtonException

USAGE = "usage: example.py publish QUEUE COUNT URL... | consume QUEUE URL..."
RECONNECT_DELAY_S = 0.5


def publish(urls, queue, count):
    # This number outlives the connection, so a message without an outcome is published again.
    next_number = 1

    def work(connection):
        nonlocal next_number
        publisher = connection.publisher(AddressHelper.queue_address(queue))

        while next_number <= count:
            # Waits for the outcome, and raises an exception if the message is rejected or unroutable.
            publisher.publish(Message(body=str(next_number).encode()))
            print("accepted", next_number, flush=True)
            next_number += 1

    with_reconnect(urls, queue, work)


class Printer(AMQPMessagingHandler):
    def on_amqp_message(self, event):
        print("received", bytes(event.message.body).decode(), flush=True)
        self.delivery_context.accept(event)

    def on_link_opened(self, event):
        # Also handle the events of the connection. Otherwise `run` would wait forever after the node has died.
        event.connection.handler = self

    def on_transport_closed(self, _event):
        raise ConnectionError("the connection has ended")


def consume(urls, queue):
    def work(connection):
        connection.consumer(AddressHelper.queue_address(queue), message_handler=Printer()).run()

    with_reconnect(urls, queue, work)


def with_reconnect(urls, queue, work):
    """Declares the durable queue and calls `work` with a connection, on one node after another, until it succeeds."""
    for url in itertools.cycle(urls):
        try:
            # The client's own recovery starts only if the server closes the connection, and not if the server dies.
            connection = Connection(url, recovery_configuration=RecoveryConfiguration(active_recovery=False))
            connection.dial()
            connection.management().declare_queue(QuorumQueueSpecification(queue))
            work(connection)
            connection.close()
            return
        except (AmqpMessageRejectedException, ProtonException, OSError) as error:
            print("reconnecting:", repr(error), file=sys.stderr)
            time.sleep(RECONNECT_DELAY_S)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["publish", queue, count, *urls] if count.isdecimal() and urls:
            publish(urls, queue, int(count))
        case ["consume", queue, *urls] if urls:
            consume(urls, queue)
        case _:
            sys.exit(USAGE)
