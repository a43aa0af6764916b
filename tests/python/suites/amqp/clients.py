"""Shortcuts for pika."""

import pika

from support.waiting import eventually


def connect_with_tls(node, credentials, certificate=None, virtual_host="/"):
    host, port = node.addresses["amqps"].split(":")
    options = pika.SSLOptions(node.cluster.tls_context(certificate), host)
    return pika.BlockingConnection(pika.ConnectionParameters(host, int(port), virtual_host, credentials, ssl_options=options))


def publish_as(user, connection):
    """The node refuses the message unless the connection belongs to the user."""
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare(f"from-{user}")
    channel.basic_publish("", f"from-{user}", b"hello", pika.BasicProperties(user_id=user), mandatory=True)


def publish_numbers(channel, exchange, key, count):
    for number in range(count):
        channel.basic_publish(exchange, key, str(number))


def length(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def wait_for_lengths(channel, expected):
    def check():
        actual = {queue: length(channel, queue) for queue in expected}
        assert actual == expected, f"expected the lengths {expected}, but found {actual}"

    eventually(check)


def next_message(channel, queue):
    """Waits for a message, and returns its method, properties and body."""

    def get():
        method, properties, body = channel.basic_get(queue)
        assert method is not None, f"the queue {queue} is empty"
        return method, properties, body

    return eventually(get)


def drain(channel, queue):
    """Removes all waiting messages, and returns their bodies."""
    bodies = []
    while True:
        method, _, body = channel.basic_get(queue, auto_ack=True)
        if method is None:
            return bodies
        bodies.append(body.decode())
