"""Streams and their filters."""

import time

from conformance.amqp10.kit import Composite, Described, Symbol, Typed, address, allow, case, show
from conformance.amqp10.samples import bare_message

OFFSET = "rabbitmq:stream-offset-spec"
NO_FILTERS = "Quorate has no filters on the content of messages."


def stream_with_messages(t):
    """Each message is confirmed before the next is sent, so that RabbitMQ stores it in a chunk of its own."""
    stream = t.queue(x_queue_type="stream")
    sender = t.sender(address("queues", stream))
    for number in range(3):
        sender.send(f"m{number}")
    return stream


def attach(t, stream, value, descriptor=OFFSET, name=None):
    filters = {Symbol(name or descriptor): Described(Symbol(descriptor), value)}
    return t.receiver(stream, source=Composite("source", address=address("queues", stream), filter=filters))


def read_until(receiver, text):
    receiver.flow(100)
    messages = receiver.take(1)
    while messages[-1].text != text:
        messages += receiver.take(1)
    return [f"{message.text} at {show(message.annotations['x-stream-offset'])}" for message in messages]


@case()
def offsets(t):
    """Without a filter, a receiver starts at the next message."""
    stream = stream_with_messages(t)
    specs = {
        "first": "first",
        "symbol": Symbol("first"),
        "last": "last",
        "next": "next",
        "ulong": Typed("ulong", 1),
        "long": Typed("long", 2),
        "past time": Typed("timestamp", 1_000),
        "future time": Typed("timestamp", int(time.time() + 3600) * 1000),
        "interval": "1h",
    }
    receivers = {name: attach(t, stream, spec) for name, spec in specs.items()} | {"no filter": t.receiver(stream)}

    t.send(stream, "new")
    return {name: read_until(receiver, "new") for name, receiver in receivers.items()}


@case()
def only_applied_filters_are_echoed(t):
    """The descriptor identifies a filter, and its name is free."""
    stream = stream_with_messages(t)
    receivers = {
        "offset": attach(t, stream, "first", name="my-offset"),
        "unknown": attach(t, stream, "value", "example:unknown"),
    }
    return {name: show(receiver.remote.source.filter or {}) for name, receiver in receivers.items()}


@allow("*", "link amqp:not-implemented", NO_FILTERS)
@case()
def filters_on_content(t):
    """A server that ignored them would deliver the wrong messages."""
    stream = t.queue(x_queue_type="stream")
    filters = {
        "properties": [{Symbol("subject"): "a"}, "amqp:properties-filter"],
        "application properties": [{"colour": "red"}, "amqp:application-properties-filter"],
        "sql": ["colour = 'red'", "amqp:sql-filter", "sql-filter"],
    }
    return {name: t.outcome(attach, t, stream, *arguments) for name, arguments in filters.items()}


@case()
def credit_and_drain(t):
    """Only link credit limits the deliveries. They need not be settled."""
    receiver = attach(t, stream_with_messages(t), "first")
    first = receiver.receive()
    second = receiver.receive()
    rest = receiver.drain(10)
    return {"received": [message.text for message in (first, second, *rest)], "delivery count": receiver.delivery_count}


@case()
def bare_message_is_unchanged(t):
    """The offset is an annotation."""
    stream = t.queue(x_queue_type="stream")
    sender = t.sender(address("queues", stream))
    sender.outcome(sender.transfer(bare_message()))

    message = attach(t, stream, "first").receive()
    return {"unchanged": message.bare == bare_message(), "annotations": show(message.annotations)}
