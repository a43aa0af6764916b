"""Temporary queues and direct replies."""

from conformance.amqp10.kit import SETTLED, Composite, allow, bodies, case, show

TEMPORARY = "temporary-queue"
VOLATILE = "rabbitmq:volatile-queue"


def dynamic(kind, *capabilities):
    return Composite(kind, dynamic=True, expiry_policy="link-detach", capabilities=capabilities or None)


def reply_receiver(t):
    receiver = t.session().receiver(None, source=dynamic("source", VOLATILE), snd_settle_mode=SETTLED)
    receiver.flow(10, echo=True)
    receiver.answer()
    return receiver


def status_of(t, path):
    return t.manage("GET", path)[0]


def describe_source(receiver):
    source = receiver.remote.source
    return {"is a queue": source.address.startswith("/queues/"), "dynamic": source.dynamic, "capabilities": source.capabilities}


@case()
def temporary_queue_ends_with_its_link(t):
    """Other connections can send to it, but not receive from it."""
    receiver = t.session().receiver(None, source=dynamic("source", TEMPORARY))
    path = receiver.remote.source.address
    results = describe_source(receiver) | {
        "outcome": t.session(t.url2).sender(path).send("m"),
        "received": receiver.receive().text,
        "exclusive": t.management.call("GET", path)["exclusive"],
        "other receiver": t.outcome(t.session().receiver, path),
    }

    receiver.detach()
    return results | {"after detach": t.eventually(lambda: status_of(t, path), "404")}


@case()
def direct_replies(t):
    """The RPC tutorials work in this way. A responder can ask whether the requester still waits."""
    queue, requester = t.queue(), reply_receiver(t)
    t.send(queue, "request", properties={"message_id": "1", "reply_to": requester.remote.source.address})

    path = t.receiver(queue).receive().properties.reply_to
    responder = t.session(t.url2)
    outcomes = [
        responder.sender(None).send("first", properties={"to": path, "correlation_id": "1"}),
        responder.sender(path).send("second"),
    ]
    replies = requester.take(2)
    description = t.management.call("GET", path)

    requester.detach()
    return describe_source(requester) | {
        "prefix": path.startswith("/queues/amq.rabbitmq.reply-to."),
        "outcomes": outcomes,
        "replies": [[reply.text, reply.properties.correlation_id, reply.is_settled] for reply in replies],
        "counts": show([description["message_count"], description["consumer_count"]]),
        "after detach": t.eventually(lambda: status_of(t, path), "404"),
    }


@case()
def responder_can_use_091(t):
    """It sees the name of the reply queue."""
    queue, requester = t.queue(), reply_receiver(t)
    t.send(queue, "request", properties={"reply_to": requester.remote.source.address})

    responder = t.other()
    name = responder.take(queue).properties["reply_to"]
    responder.publish("", name, "reply")
    return {"reply to": name, "replies": bodies(requester.take(1))}


@case()
def requester_can_use_091(t):
    """The responder sees the address of a queue."""
    queue, requester = t.queue(), t.channel()
    requester.consume("amq.rabbitmq.reply-to", no_ack=True)
    requester.publish("", queue, "request", reply_to="amq.rabbitmq.reply-to")

    path = t.receiver(queue).receive().properties.reply_to
    return {"outcome": t.sender(None).send("reply", properties={"to": path}), "reply": requester.delivery().body}


@allow("temporary target", "link amqp:not-implemented", "Quorate has no dynamic targets.")
@case()
def refused_dynamic_links(t):
    """A dynamic source needs a known capability, and replies must be settled."""
    attempts = {
        "no capability": lambda: t.session().receiver(None, source=dynamic("source")),
        "unsettled replies": lambda: t.session().receiver(None, source=dynamic("source", VOLATILE)),
        "target": lambda: t.sender(None, target=dynamic("target")),
        "temporary target": lambda: t.sender(None, target=dynamic("target", TEMPORARY)),
    }
    return {name: t.outcome(attach) for name, attach in attempts.items()}
