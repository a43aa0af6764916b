"""Messages between AMQP 1.0 and AMQP 0-9-1."""

from conformance.amqp.kit import Field
from conformance.amqp10.kit import Typed, address, bodies, case, encode_section, show
from conformance.amqp10.kit.messages import Message
from conformance.amqp10.samples import ANNOTATIONS, BODIES, PROPERTIES, RARE_VALUES, SIMPLE_VALUES, UUID


def to_091(t, **sections):
    """Returns the properties of a 1.0 message for a 0-9-1 consumer, with one entry for each header."""
    queue = t.queue()
    t.send(queue, "m", **sections)
    properties = t.ch.take(queue, no_ack=True).properties
    return {f"header {name}": value for name, value in properties.pop("headers", {}).items()} | properties


def from_091(t, body="m", **properties):
    queue = t.queue()
    t.publish("", queue, body, **properties)
    receiver = t.receiver(queue)
    receiver.settle(message := receiver.receive())
    return message


@case()
def header_and_properties_to_091(t):
    """The group becomes the application, and a queue's address becomes its name."""
    return to_091(t, header={"durable": True, "priority": 7, "ttl": 600_000}, properties=PROPERTIES)


@case()
def durability_to_091(t):
    """Only a durable message has a delivery mode."""
    return {"no header": to_091(t), "empty": to_091(t, header={}), "transient": to_091(t, header={"durable": False})}


@case()
def ids_to_091(t):
    """An ID that is no short string moves to a header."""
    ids = {"string": "id", "ulong": Typed("ulong", 2**63), "uuid": UUID, "binary": b"\xff", "text": b"id", "long": "i" * 256}
    return {name: to_091(t, properties={"message_id": value, "correlation_id": value}) for name, value in ids.items()}


@case()
def reply_addresses_to_091(t):
    """Only the address of a queue is converted."""
    addresses = {"exchange": "/exchanges/x/key", "bare": "replies", "malformed": "/queues/%zz", "long": "r" * 256}
    return {name: to_091(t, properties={"reply_to": value}).get("reply_to") for name, value in addresses.items()}


@case()
def application_properties_to_091(t):
    """They become headers, unless their name is too long."""
    return to_091(t, application_properties=SIMPLE_VALUES | {"n" * 256: "dropped"})


@case()
def decimals_to_091(t):
    """They are dropped. The other rare types have no case, because RabbitMQ fails to convert them."""
    return to_091(t, application_properties={name: value for name, value in RARE_VALUES.items() if "decimal" in name})


@case()
def annotations_to_091(t):
    """They become headers, and x-basic-type becomes the type."""
    return to_091(t, annotations=ANNOTATIONS | {"x-basic-type": "order"})


@case()
def bodies_to_091(t):
    """Only data sections are unwrapped. Other bodies stay encoded, and have the type amqp-1.0."""
    queue = t.queue()
    sender = t.sender(address("queues", queue))
    results = {}

    for name, body in BODIES.items():
        sender.outcome(sender.transfer(body))
        message = t.ch.take(queue, no_ack=True)
        kind = message.properties.get("type")
        # A server may encode the sections again, so their values are compared.
        results[name] = [kind, Message(message.body).show() if kind else message.body]
    return results


@case()
def x_cc_adds_routing_keys(t):
    """It is the header CC of 0-9-1."""
    exchange = t.exchange()
    first, second = [t.bind(t.queue(key), exchange, key) for key in ("first", "second")]
    outcome = t.sender(address("exchanges", exchange, "first")).send("m", annotations={"x-cc": ["second", "unbound"]})

    copy = t.ch.take(first)
    return {"outcome": outcome, "0-9-1": [copy.routing_key, copy.headers], "1.0": show(t.receiver(second).receive().annotations)}


@case()
def headers_exchange_matches_application_properties(t):
    """Routing uses the converted message."""
    exchange = t.exchange(type="headers")
    queue = t.bind(t.queue(), exchange, arguments={"x-match": "all", "colour": "red", "size": 3})
    sender = t.sender(address("exchanges", exchange))

    outcomes = [
        sender.send(colour, application_properties={"colour": colour, "size": Typed("int", 3)}) for colour in ("red", "blue")
    ]
    return {"outcomes": outcomes, "received": bodies(t.receiver(queue).drain())}


@case()
def properties_from_091(t):
    """The type has no field in 1.0, and becomes an annotation."""
    texts = {name: name for name in ("content_type", "content_encoding", "correlation_id", "message_id", "type", "app_id")}
    numbers = {"delivery_mode": 2, "priority": 7, "timestamp": 1_700_000_000}
    return from_091(t, reply_to="my replies/1", expiration="600000", cluster_id="cluster", **texts, **numbers).show()


@case()
def empty_message_from_091(t):
    """The message has no properties and no body."""
    return from_091(t, body="").show()


@case()
def uuids_from_091(t):
    """An ID in the form of a URN becomes a UUID."""
    urn = "urn:uuid:00010203-0405-0607-0809-0a0b0c0d0e0f"
    return show(from_091(t, message_id=urn, correlation_id=urn).properties)


@case()
def headers_from_091(t):
    """Headers that begin with x- become annotations. The others become application properties if they are simple."""
    values = {tag: Field(tag, 100) for tag in "bBsuIilfdT"}
    values |= {"t": True, "S": "text", "not UTF-8": Field("S", b"\xff"), "x": b"\xff", "V": None, "A": ["a", 1], "F": {"k": "v"}}
    return from_091(t, headers=values | {f"x-{name}": value for name, value in values.items()}).show()


@case()
def cc_from_091(t):
    """CC becomes x-cc, and BCC stays hidden."""
    return from_091(t, headers={"CC": ["copy"], "BCC": ["blind"]}).show()


@case()
def encoded_body_from_091(t):
    """A body with the type amqp-1.0 consists of sections, so a 0-9-1 client can forward any 1.0 body."""
    return from_091(t, encode_section("value", ["a", "b"]), type="amqp-1.0").show()


@case()
def user_id_in_both_directions(t):
    """It is binary in 1.0."""
    user = t.dial().user
    return {
        "to 0-9-1": to_091(t, properties={"user_id": user.encode()})["user_id"] == user,
        "from 0-9-1": from_091(t, user_id=user).properties.user_id == user.encode(),
    }
