"""Runs the steps of a program on one server, and records what a client can observe."""

import contextlib
import re
import secrets
from typing import NamedTuple

from ..kit import Field
from ..kit.api import Api
from ..kit.client import Channel, Closed, Connection, ProtocolError

SKIPPED = "skipped"  # The result of a step that had nothing to do.
STREAM = "q8"


class Server(NamedTuple):
    url: str
    api_url: str


class TrackedChannel(Channel):
    def __init__(self, connection):
        super().__init__(connection, max(connection.channels) + 1)
        self.call("channel.open")
        self.published = 0
        self.consumer_tag = None
        self.no_ack = False
        self.unacked = []
        self.uncommitted = []  # Deliveries that a rollback makes unacked again.


def flatten(path, value):
    """Yields a (path, text) pair for each value in nested tables. Leaves out timestamps."""
    if isinstance(value, (dict, list)):
        for name, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from flatten(f"{path}.{name}", item)
    elif not isinstance(value, Field):
        yield path, str(value)
    elif value.tag != "T":
        yield path, f"{value.tag}:{value.value}"


def label(message):
    return message.body.decode().rstrip()


class Session:
    """One connection. Names get a unique prefix, so that many sessions can share a virtual host."""

    def __init__(self, server):
        self.connection = Connection(server.url).handshake()
        self.url = server.url
        self.api = Api(server.api_url, server.url)
        self.prefix = f"differ{secrets.token_hex(4)}-"
        self.channels = {}
        self.tx_channels = set()
        self.queues = {}  # The options of each queue that exists.
        self.consumers = 0
        self.hidden_headers = {"x-delivery-count"}
        self.observed = {}
        self.redeliveries = {}  # The observation of each redelivered body, and the options of its queue.

    def run(self, step):
        self.observed, self.redeliveries = {}, {}
        try:
            result = getattr(self, step.action)(*step.operands, **step.options)
        except (Closed, ProtocolError, TimeoutError) as error:
            result = str(error).split(":")[0]  # Reply texts are left to the cases.
        self.observed["result"] = "ok" if result is None else str(result)

    def observe(self):
        """Returns all that has happened since the last step began, and the counts of each queue."""
        for queue in sorted(self.queues):
            try:
                reply = self.call("queue.declare", queue=queue, passive=True)
                self.observed[queue] = f"{reply.message_count} ready"
                if "x_queue_type" not in self.queues[queue]:  # A quorum queue counts basic.get as a consumer.
                    self.observed[queue] += f", {reply.consumer_count} consumers"
            except Closed:
                del self.queues[queue]
                self.observed.pop(queue, None)
        for name, channel in self.channels.items():
            while channel.inbox:
                self.receive(name, channel, channel.inbox.pop(0))
        return dict(self.observed)

    def clean_up(self):
        self.connection.drop()
        with contextlib.suppress(Closed, OSError), contextlib.closing(Connection(self.url).handshake()) as connection:
            channel = connection.channel()
            for kind, name in sorted(set(self.connection.declared)):
                channel.call(f"{kind}.delete", **{kind: name})
        for path in set(self.api.created):
            self.api.request("DELETE", path)

    def receive(self, name, channel, method):
        if method.name == "basic.return":
            self.record("returned", method, {})
        elif method.name == "basic.deliver" and name.startswith(STREAM):
            # RabbitMQ converts the properties of a message in a stream to AMQP 1.0 and back.
            seen = f"{label(method)} from {method.exchange!r} with {method.routing_key!r}"
            self.observed[f"{name} at {method.headers['x-stream-offset']}"] = seen.replace(self.prefix, "")
        elif method.name == "basic.deliver":
            self.record(f"{name} receives", method, self.queues.get(name[:2], {}))
            if not channel.no_ack:
                channel.unacked.append(method)
        else:
            self.observed[f"{name} {method.name}"] = "received"
            if method.name == "basic.cancel":
                channel.consumer_tag = None

    def record(self, event, message, queue_options):
        earlier = self.observed.get(event, "").split()
        self.observed[event] = " ".join([*earlier, label(message)])
        headers = {name: value for name, value in message.headers.items() if name not in self.hidden_headers}
        details = message.fields | message.properties | {"headers": headers, "body": label(message)}
        if details.get("redelivered"):
            self.redeliveries[f"{event}[{len(earlier)}].body"] = queue_options
        if "x-death" in headers:  # A dead letter keeps traces of its deliveries from a quorum queue.
            headers.pop("x-delivery-count", None)
            if "x_queue_type" in queue_options:
                del details["redelivered"]
        for path, text in flatten(f"{event}[{len(earlier)}]", details):
            self.observed[path] = text.replace(self.prefix, "")

    def qualify(self, value):
        """Adds the prefix to each name of a queue or an exchange in the value."""
        if isinstance(value, dict):
            return {name: self.qualify(item) for name, item in value.items()}
        if isinstance(value, list):
            return [self.qualify(item) for item in value]
        return self.prefix + value if isinstance(value, str) and re.fullmatch(r"[qx]\d", value) else value

    def channel(self, name):
        if name not in self.channels or self.channels[name].error:
            self.channels[name] = TrackedChannel(self.connection)
            self.channels[name].call("tx.select" if name in self.tx_channels else "confirm.select")
        return self.channels[name]

    def call(self, method, channel="admin", **fields):
        return self.channel(channel).call(method, **self.qualify(fields))

    def find_unacked(self, index):
        """Returns a channel's name and one of its unacked deliveries. The index counts through all channels."""
        held = [(name, message) for name, channel in sorted(self.channels.items()) if not channel.error
                for message in sorted(channel.unacked, key=lambda message: message.delivery_tag)]
        return held[index % len(held)] if held else (None, None)

    # Steps that change the session or the topology

    def compare_delivery_count(self):
        self.hidden_headers.clear()

    def transactional(self, channel):
        self.tx_channels.add(channel)

    def exchange(self, name, kind, alternate=None, ignored=(), **flags):
        arguments = dict(ignored) | ({"alternate-exchange": alternate} if alternate else {})
        self.call("exchange.declare", exchange=name, type=kind, durable=True, arguments=arguments, **flags)

    def queue(self, name, auto_delete=False, policy=(), operator_policy=(), **options):
        self.put_policy("policies", name, dict(policy))
        self.put_policy("operator-policies", name, dict(operator_policy))

        arguments = {option.replace("_", "-"): value for option, value in options.items()}
        self.call("queue.declare", queue=name, durable=True, auto_delete=auto_delete, arguments=arguments)
        self.queues[name] = dict(policy) | dict(operator_policy) | options

    def put_policy(self, kind, queue, options):
        definition = {option[2:].replace("_", "-"): value for option, value in self.qualify(options).items()}
        if definition:
            name = self.qualify(queue)
            body = {"pattern": f"^{name}$", "apply-to": "queues", "definition": definition}
            self.observed[kind] = str(self.api.request("PUT", f"{kind}/{{vhost}}/{name}", body).status)

    def delete_policy(self, queue, kind):
        return self.api.request("DELETE", f"{kind}/{{vhost}}/{self.qualify(queue)}").status

    def stream(self, name):
        self.call("queue.declare", queue=name, durable=True, arguments={"x-queue-type": "stream"})

    def bind(self, source, destination, key="", method="bind", **fields):
        if destination.startswith("q"):
            self.call(f"queue.{method}", exchange=source, queue=destination, routing_key=key, **fields)
        else:
            self.call(f"exchange.{method}", source=source, destination=destination, routing_key=key, **fields)

    def unbind(self, source, destination, **options):
        self.bind(source, destination, method="unbind", **options)

    def delete(self, name, **flags):
        kind = "queue" if name.startswith("q") else "exchange"
        return self.call(f"{kind}.delete", **{kind: name}, **flags).fields.get("message_count")

    def exists(self, exchange):
        self.call("exchange.declare", exchange=exchange, passive=True)

    # Steps that move messages. The channel "q2/1" reads from the queue q2, with the consumer priority 1.

    def publish(self, body, exchange, key="", channel="publisher", copies=1, size=0, **options):
        sender = self.channel(channel)
        bodies = [body] if copies == 1 else [f"{body}.{number}" for number in range(copies)]
        exchange, key, options = self.qualify([exchange, key, options])
        self.connection.write(b"".join(sender.encode_publish(exchange, key, each.ljust(size), **options)
                                       for each in bodies))
        if channel in self.tx_channels:
            return sender.barrier()
        sender.published += copies
        return " ".join(sender.confirms(copies, first=sender.published - copies + 1))

    def republish(self, queue, index=0):
        """Publishes a copy of an unacked delivery with all its properties, as an application does to retry."""
        _, message = self.find_unacked(index)
        return self.publish(label(message) + "r", "", queue, **message.properties) if message else SKIPPED

    def get(self, name, no_ack=False):
        if message := self.channel(name).get(self.qualify(name[:2]), no_ack):
            self.record("got", message, self.queues.get(name[:2], {}))
            if not no_ack:
                self.channel(name).unacked.append(message)

    def consume(self, name, prefetch=0, no_ack=False, with_priority=False):
        channel = self.channel(name)
        if not channel.consumer_tag:
            channel.qos(prefetch)
            self.consumers += 1
            channel.no_ack = no_ack
            # Competing consumers always have priorities. Otherwise, the server could choose either.
            competes = "x_single_active_consumer" not in self.queues.get(name[:2], {})
            arguments = {"x-priority": int(name[-1])} if competes or with_priority else {}
            channel.consumer_tag = channel.consume(self.qualify(name[:2]), f"c{self.consumers}", no_ack=no_ack,
                                                   arguments=arguments)

    def read(self, name, start="next"):
        """Starts another consumer of a stream."""
        self.consumers += 1
        channel = self.channel(f"{name}/{self.consumers}")
        channel.qos(1_000)
        channel.consume(self.qualify(name), f"c{self.consumers}", arguments={"x-stream-offset": start})

    def cancel(self, name):
        channel = self.channel(name)
        if channel.consumer_tag:
            channel.cancel(channel.consumer_tag)
            channel.consumer_tag = None

    def settle(self, method, index=0, **flags):
        """Acks, nacks or rejects one of the unacked deliveries of all channels."""
        name, last = self.find_unacked(index)
        if not last:
            return SKIPPED
        channel = self.channels[name]
        settled = [message for message in channel.unacked
                   if message is last or flags.get("multiple") and message.delivery_tag < last.delivery_tag]
        consumers = {message.fields.get("consumer_tag") for message in settled}
        if method != "ack" and (len(consumers) > 1 or name in self.tx_channels and channel.uncommitted):
            return SKIPPED  # RabbitMQ reorders the nacks of several consumers, and those of a transaction.
        channel.unacked = [message for message in channel.unacked if message not in settled]
        channel.uncommitted += settled
        channel.send(f"basic.{method}", delivery_tag=last.delivery_tag, **flags)
        channel.barrier()
        return " ".join(map(label, settled))

    def recover(self, name):
        self.call("basic.recover", name, requeue=True)
        self.channel(name).unacked = []

    def commit(self, name):
        self.call("tx.commit", name)
        self.channel(name).uncommitted = []

    def rollback(self, name):
        self.call("tx.rollback", name)
        channel = self.channel(name)
        channel.unacked, channel.uncommitted = channel.unacked + channel.uncommitted, []

    def close(self, name):
        self.channel(name).close()
        del self.channels[name]

    def purge(self, queue):
        return self.call("queue.purge", queue=queue).message_count

    def drain(self, queue):
        """Receives all ready messages. It uses a consumer, because some queues refuse basic.get."""
        self.consume(f"{queue}/2", no_ack=True)
