"""An AMQP client for the exchange `amq.topic`, built on the client of the AMQP conformance kit."""

from conformance.amqp.kit.client import Connection

EXCHANGE = "amq.topic"


class AmqpClient:
    """In routing keys, `~` stands for `root`, as it does in MQTT topic names."""

    def __init__(self, url, root):
        self.root = root
        self.connection = Connection(url).handshake()
        self.channel = self.connection.channel()
        self.channel.call("confirm.select")

    def subscribe(self, key, **arguments):
        """Binds a new exclusive queue, and returns its name."""
        queue = self.channel.call("queue.declare", exclusive=True, arguments=arguments).queue
        self.channel.call("queue.bind", queue=queue, exchange=EXCHANGE, routing_key=key.replace("~", self.root))
        return queue

    def messages(self, queue, at_least):
        return self.channel.drain(queue, at_least)

    def publish(self, key, body="m", **properties):
        self.channel.publish(EXCHANGE, key.replace("~", self.root), body, **properties)
        self.channel.wait("basic.ack")

    def drop(self):
        self.connection.drop()
