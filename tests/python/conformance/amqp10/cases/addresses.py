"""Sources, targets and the field `to`."""

from conformance.amqp10.kit import BOTH, address, allow, bodies, case, encode_message

NO_VERSION_1 = "Quorate refuses the deprecated addresses, and a bare name declares nothing."


@case()
def targets(t):
    """Names are percent-encoded. An exchange without a key uses the empty key, not the subject."""
    exchange, queue = t.exchange("x ü/1"), t.queue("q ü/1+")
    for key in ("", "a/b c"):
        t.bind(queue, exchange, key)
    paths = {
        "queue": address("queues", queue),
        "exchange": address("exchanges", exchange),
        "empty key": address("exchanges", exchange, ""),
        "key": address("exchanges", exchange, "a/b c"),
        "unroutable": address("exchanges", exchange, "unbound"),
    }

    results = {name: t.sender(path).send(name, properties={"subject": "subject"}) for name, path in paths.items()}
    relay = t.sender(None)
    results |= {f"to {name}": relay.send(f"to {name}", properties={"to": path}) for name, path in paths.items()}

    routes = {
        each.text: [each.annotations["x-exchange"], each.annotations["x-routing-key"]] for each in t.receiver(queue).drain()
    }
    return results | {"routes": routes}


@case()
def refused_targets(t):
    """A refusal ends only the link."""
    session = t.session()
    paths = {
        "missing queue": address("queues", t.name("missing")),
        "missing exchange": address("exchanges", t.name("missing"), "key"),
        "internal exchange": address("exchanges", t.exchange(internal=True)),
        "empty queue": "/queues/",
        "empty exchange": "/exchanges//key",
        "default exchange": "/exchanges/amq.default/key",
        "three segments": "/exchanges/amq.direct/key/more",
        "bad encoding": "/queues/%zz",
        "valid": "/exchanges/amq.direct",
    }
    return {name: t.outcome(session.sender, path) for name, path in paths.items()}


@case()
def refused_sources(t):
    """A source must be a queue."""
    session = t.session()
    paths = {
        "missing queue": address("queues", t.name("missing")),
        "exchange": "/exchanges/amq.direct/key",
        "bad encoding": "/queues/%zz",
        "null": None,
        "valid": address("queues", t.queue()),
    }
    return {name: t.outcome(session.receiver, path) for name, path in paths.items()}


@allow("missing *", "link amqp:not-found", NO_VERSION_1)
@case()
def bare_name_is_a_queue(t):
    """Generic clients use such addresses."""
    queue = t.queue()
    t.reserve("queue", "missing")
    return {
        "outcome": t.sender(queue).send("m"),
        "received": bodies(t.session().receiver(queue).drain()),
        "missing target": t.outcome(t.session().sender, t.name("missing")),
        "missing source": t.outcome(t.session().receiver, t.name("missing")),
    }


@allow("*", "link amqp:invalid-field", NO_VERSION_1)
@case()
def deprecated_addresses(t):
    """RabbitMQ 3 used these forms."""
    queue = t.queue()
    paths = [f"/queue/{queue}", f"/amq/queue/{queue}", "/exchange/amq.direct/key", "/topic/key"]
    return {path: t.outcome(t.session().sender, path) for path in paths}


@case()
def errors_of_the_anonymous_relay(t):
    """Each affects only its message, unless that message is settled and so cannot have an outcome."""
    relay = t.sender(None)
    paths = {
        "absent": None,
        "malformed": "/nonsense/x",
        "missing exchange": address("exchanges", t.name("missing")),
        "missing queue": address("queues", t.name("missing")),
        "valid": address("queues", t.queue()),
    }
    results = {name: relay.send("m", properties={"to": path}) for name, path in paths.items()}
    results["bad x-cc"] = relay.send("m", properties={"to": paths["valid"]}, annotations={"x-cc": "no list"})

    relay.transfer(encode_message("m", properties={"to": paths["missing exchange"]}), settled=True)
    return results | {"settled": relay.wait_for_error()}


@case(BOTH)
def deleted_queue_ends_its_links(t):
    """RabbitMQ notices the deletion only in a sender that has used the queue."""
    queue = t.queue()
    sender, receiver = t.sender(address("queues", queue)), t.receiver(queue)
    sender.send("m")
    receiver.receive()

    t.ch.call("queue.delete", queue=queue)
    return {"receiver": receiver.wait_for_error(), "sender": t.result(sender.send, "m")}


@case()
def deleted_exchange_ends_its_sender(t):
    """The next message finds out."""
    sender = t.sender(address("exchanges", t.exchange()))
    t.ch.call("exchange.delete", exchange=t.name("x"))
    return {"outcome": t.result(sender.send, "m"), "link": sender.wait_for_error()}
