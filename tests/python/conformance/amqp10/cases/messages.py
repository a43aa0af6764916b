"""Messages from AMQP 1.0 to AMQP 1.0."""

from conformance.amqp10.kit import (
    BOTH,
    REJECTED,
    RELEASED,
    Symbol,
    Typed,
    address,
    allow,
    bodies,
    case,
    encode_section,
    modified,
    show,
)
from conformance.amqp10.samples import ANNOTATIONS, BODIES, bare_message

DURABLE = {"durable": True}


def send_encoded(t, queue, payload, **options):
    sender = t.sender(address("queues", queue))
    return sender.outcome(sender.transfer(payload, **options))


def without_times(deaths):
    return [{key: value.split(":")[0] if key.endswith("-time") else value for key, value in death.items()} for death in deaths]


@case()
def bare_message_and_footer_are_unchanged(t):
    """This holds for each kind of body in a first delivery, a redelivery and a dead letter."""
    queue, dead = t.queue_with_dead_letters()
    receiver, dead_receiver = t.receiver(queue), t.receiver(dead)
    footer = {"x-checksum": b"1234"}
    results = {}

    for name, body in BODIES.items():
        send_encoded(t, queue, bare_message(body) + encode_section("footer", footer))
        receiver.settle(first := receiver.receive(), RELEASED)
        receiver.settle(second := receiver.receive(), REJECTED)
        results[name] = [
            (each.bare, each.footer) == (bare_message(body), footer) for each in (first, second, dead_receiver.receive())
        ]
    return results


@case(BOTH)
def header_and_annotations(t):
    """The server drops delivery annotations, adds the route, and ignores what the sender says about earlier deliveries."""
    queue = t.queue()
    header = DURABLE | {"priority": 7, "ttl": 600_000, "first_acquirer": False}

    t.send(queue, "m", header=header, delivery_annotations={"x-hop": "one"}, annotations=ANNOTATIONS)
    return t.receiver(queue).receive().show()


@case(BOTH)
def defaults_of_the_header(t):
    """A message without a header is delivered with one."""
    queue = t.queue()
    headers = {"absent": {}, "empty": {"header": {}}, "transient": {"header": {"durable": False}}}
    for name, sections in headers.items():
        t.send(queue, name, **sections)
    return {message.text: message.show() for message in t.receiver(queue).drain()}


@case()
def route_replaces_the_annotations_of_the_sender(t):
    """A message that a client forwards does not keep its old route."""
    queue = t.bind(t.queue(), t.exchange(), "key")
    t.sender(address("exchanges", t.name("x"), "key")).send("m", annotations={"x-exchange": "old", "x-routing-key": "old"})
    return show(t.receiver(queue).receive().annotations)


@case(BOTH)
def dead_letter_has_its_history(t):
    """The annotation x-opt-deaths replaces the header x-death of 0-9-1."""
    queue, dead = t.queue_with_dead_letters()
    t.send(queue, "m", header=DURABLE | {"ttl": 600_000})
    receiver = t.receiver(queue)
    receiver.settle(receiver.receive(), REJECTED)

    shown = t.receiver(dead).receive().show()
    return shown | {"deaths": without_times(shown.pop("annotations symbol:x-opt-deaths")["array"])}


@case(BOTH)
def ttl_expires_a_message(t):
    """The field absolute-expiry-time has no effect."""
    queue, dead = t.queue_with_dead_letters()
    t.send(queue, "ttl", header=DURABLE | {"ttl": 1})
    t.send(queue, "absolute", header=DURABLE, properties={"absolute_expiry_time": 1})

    letter = t.receiver(dead).receive()
    return {letter.text: letter.annotations["x-first-death-reason"], "kept": bodies(t.receiver(queue).drain())}


@allow("note", None, "Quorate drops the annotations of `modified`, as RabbitMQ's classic queues do.")
@case(("quorum",))
def modified_can_add_annotations(t):
    """The message is redelivered in any case."""
    queue = t.queue()
    t.send(queue, "m", header=DURABLE)
    receiver = t.receiver(queue)
    receiver.settle(receiver.receive(), modified(delivery_failed=True, message_annotations={Symbol("x-opt-note"): "again"}))

    message = receiver.receive()
    return {"note": message.annotations.get("x-opt-note"), "delivery count": message.header.delivery_count}


@case()
def priority_orders_messages(t):
    """The header's priority is the priority of 0-9-1."""
    queue = t.queue(x_max_priority=5)
    for priority in (1, 5, 3):
        t.send(queue, str(priority), header={"priority": priority})
    return {"order": bodies(t.receiver(queue).drain())}


@case()
def large_message_is_split_into_frames(t):
    """The client's frame size is the smallest that the specification allows. The kit fails on a larger frame."""
    queue = t.queue()
    payload = bare_message(encode_section("data", bytes(range(256)) * 2000))
    outcome = send_encoded(t, queue, payload)

    receiver = t.dial(t.url2).open(max_frame_size=512).session().receiver(address("queues", queue))
    return {"outcome": outcome, "unchanged": receiver.receive().bare == payload}


@case()
def message_needs_a_body(t):
    """Sections that are no valid message end the link."""
    return {"outcome": t.send(t.queue(), header=DURABLE, properties={"message_id": Typed("ulong", 1)})}


@case()
def user_id_must_name_the_user(t):
    """Consumers rely on this field."""
    queue = t.queue()
    user = t.dial().user.encode()
    return {
        "own": t.send(queue, "own", properties={"user_id": user}),
        "foreign": t.send(queue, "foreign", properties={"user_id": b"somebody-else"}),
        "delivered": [[message.text, message.properties.user_id == user] for message in t.receiver(queue).drain()],
    }
