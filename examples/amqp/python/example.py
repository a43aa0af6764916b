"""Publishes or consumes numbered messages, and continues on another node when its connection fails."""

import contextlib
import itertools
import sys
import threading
import time
from queue import Empty, SimpleQueue

import pika
from pika.exceptions import AMQPError

USAGE = "usage: example.py publish QUEUE COUNT URL... | consume QUEUE URL..."
RECONNECT_DELAY_S = 0.5
CHECK_INTERVAL_S = 0.5  # How often a waiting thread checks that its channel is still open.
PREFETCH = 100  # The most messages that the consumer holds without an ack.


def publish(urls, queue, count):
    # This number outlives the connection, so an unconfirmed message is published again.
    next_number = 1
    persistent = pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)

    def work(channel):
        nonlocal next_number
        answers = SimpleQueue()
        channel.confirm_delivery(answers.put)

        while next_number <= count:
            channel.basic_publish("", queue, str(next_number), persistent)
            if not wait_for_confirm(channel, answers):
                raise ConnectionError("the message was not confirmed")

            print("confirmed", next_number, flush=True)
            next_number += 1

    with_reconnect(urls, queue, work)


def wait_for_confirm(channel, answers):
    """Returns False if the server refuses the message, or if the channel closes first."""
    while channel.is_open:
        with contextlib.suppress(Empty):
            answer = answers.get(timeout=CHECK_INTERVAL_S)
            return isinstance(answer.method, pika.spec.Basic.Ack)
    return False


def consume(urls, queue):
    def on_message(channel, delivery, _properties, body):
        print("received", body.decode(), flush=True)
        channel.basic_ack(delivery.delivery_tag)

    def work(channel):
        cancelled = threading.Event()
        channel.add_on_cancel_callback(lambda _frame: cancelled.set())
        channel.basic_qos(prefetch_count=PREFETCH)
        channel.basic_consume(queue, on_message)

        while channel.is_open and not cancelled.is_set():
            cancelled.wait(CHECK_INTERVAL_S)
        raise ConnectionError("the deliveries have stopped")

    with_reconnect(urls, queue, work)


def with_reconnect(urls, queue, work):
    """Declares the durable queue and calls `work` with a channel, on one node after another, until it succeeds."""
    for url in itertools.cycle(urls):
        try:
            with pika.Connection(pika.URLParameters(url)) as connection:
                channel = connection.channel()
                channel.queue_declare(queue, durable=True)
                work(channel)
                return
        except (AMQPError, OSError) as error:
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
