"""Publishing: bodies, properties, mandatory, and publisher confirms."""

from conformance.amqp.kit import BOTH, Field, allow, bodies, case


@case(BOTH)
def empty_body(t):
    """A message with an empty body has no body frame, in either direction."""
    queue = t.queue()
    t.publish("", queue, "")
    t.publish("", queue, "next")
    t.ch.consume(queue)
    return {"messages": [[message.body, len(message.body_frame_sizes)] for message in t.ch.deliveries(2)]}


@case()
def large_body_reaches_several_queues(t):
    """LavinMQ wrote a body of several frames only to the first queue. Source: LavinMQ's changelog, 1.1.6."""
    exchange, body = t.exchange(type="fanout"), bytes(range(256)) * 2000
    queues = [t.bind(t.queue(label), exchange) for label in "abc"]
    t.publish(exchange, "", body)
    return {queue: [message.body == body for message in t.drain(queue)] for queue in queues}


@case()
def largest_message(t):
    """The limit is 16 MiB and applies to the body."""
    queue, limit = t.queue(), 16 << 20
    return {"at the limit": t.publish("", queue, bytes(limit), content_type="application/octet-stream"),
            "size received": len(t.ch.take(queue, no_ack=True).body),
            "above the limit": t.outcome(t.publish, "", queue, bytes(limit + 1))}


@case(BOTH)
def absent_and_empty_properties_stay_distinct(t):
    """RabbitMQ 3.13.0 dropped an empty table of headers. Source: rabbitmq/rabbitmq-server#10623."""
    queue = t.queue()
    variants = {"none": {}, "empty headers": {"headers": {}}, "empty strings": {"content_type": "", "reply_to": ""},
                "zeros": {"priority": 0, "timestamp": 0, "delivery_mode": 0}}
    for label, properties in variants.items():
        t.publish("", queue, label, **properties)
    t.ch.consume(queue)
    return {message.body.decode(): message.properties for message in t.ch.deliveries(4)}


@case(BOTH)
def all_field_types_survive(t):
    """Each header keeps its type and value."""
    queue = t.queue()
    values = {"t": True, "b": -128, "B": 255, "s": -32768, "u": 65535, "I": -2**31, "i": 2**32 - 1, "l": -2**63,
              "f": 1.5, "d": -0.1, "D": (2, 314), "T": 1_000_000_000, "S": "größe", "x": b"\x00\xff", "V": None,
              "A": [1, "a", [], {}], "F": {"inner": {"deep": [None]}}}
    t.publish("", queue, headers={tag: Field(tag, value) for tag, value in values.items()})
    t.ch.consume(queue)
    return t.ch.delivery().headers


@allow("keys", ["z", "a", "", "m"], "Quorate returns the property bytes as they came.")
@case()
def order_of_headers(t):
    """RabbitMQ 4 sorts the headers by key. An empty key is valid."""
    queue = t.queue()
    t.publish("", queue, headers={"z": 1, "a": 2, "": 3, "m": 4})
    headers = t.ch.take(queue).headers
    return {"keys": list(headers), "values": headers}


@case(BOTH)
def binary_strings_in_properties(t):
    """Clients put raw UUIDs into correlation_id, and binary data into string headers."""
    queue = t.queue()
    t.publish("", queue, correlation_id=b"\xff\x00\xfe", headers={"key": Field("S", b"\xff\xfe")})
    t.ch.consume(queue)
    return t.ch.delivery().properties


@allow("*", "channel.close 406 basic.publish: *", "Quorate requires UTF-8 keys without control characters.")
@case()
def routing_key_that_is_not_text(t):
    """RabbitMQ accepts any bytes as the routing key of a publish."""
    exchange = t.exchange(type="fanout")
    return {"control characters": t.try_publish(exchange, "a\0b\n"),
            "invalid UTF-8": t.try_publish(exchange, b"a\xffb")}


@case()
def user_id_must_be_the_login(t):
    """The server checks the property user_id and does not add it."""
    queue = t.queue()
    seen = {"own": t.try_publish("", queue, "own", user_id=t.ch.connection.user),
            "foreign": t.try_publish("", queue, "foreign", user_id=t.name("user")),
            "none": t.try_publish("", queue, "none")}
    return seen | {"has user_id": [[message.body, "user_id" in message.properties] for message in t.drain(queue, 2)]}


@case()
def very_long_expiration(t):
    """The limit is ten years, which does not fit into 32 bits."""
    queue = t.queue()
    values = {"2^32 ms": 2**32, "ten years": 315_360_000_000, "ten years and 1 ms": 315_360_000_001}
    seen = {label: t.try_publish("", queue, label, expiration=str(value)) for label, value in values.items()}
    return seen | {"bodies": bodies(t.drain(queue, 2))}


@case()
def missing_exchange_closes_the_channel(t):
    """The publish before the failing one is stored. The publish after it is not."""
    queue, channel = t.queue(), t.channel()
    channel.connection.write(channel.encode_publish("", queue, "before") + channel.encode_publish(t.name("missing"), "")
                             + channel.encode_publish("", queue, "after"))
    return {"status": channel.status(), "bodies": bodies(t.drain(queue, 1))}


@case()
def immediate_is_not_implemented(t):
    """RabbitMQ removed this flag in 3.0. Source: sstone/amqp-client#20."""
    return {"result": t.try_publish("", t.queue(), immediate=True)}


@case(BOTH)
def return_precedes_its_confirm(t):
    """Clients decide on the confirm whether a message was returned. An unroutable message is acked."""
    queue, channel = t.queue(), t.channel()
    channel.call("confirm.select")
    for key in (queue, t.name("missing"), queue):
        channel.publish("", key, mandatory=True)
    confirms = channel.confirms(3)
    before_return = channel.log[:[method.name for method in channel.log].index("basic.return")]
    early = [ack for ack in before_return if ack.name == "basic.ack"
             and (ack.delivery_tag == 2 or ack.multiple and ack.delivery_tag > 2)]
    return {"confirms": confirms, "confirmed before the return": bool(early), "stored": len(t.drain(queue))}


@case()
def mandatory_through_an_exchange_binding(t):
    """A message counts as routed only if it reaches a queue, through however many exchanges."""
    source, destination = t.exchange("source", "fanout"), t.exchange("destination")
    t.bind_exchange(destination, source)
    t.bind(t.queue(), destination, "known")
    channel = t.channel()
    channel.call("confirm.select")
    for key in ("known", "unknown"):
        channel.publish(source, key, mandatory=True)
    channel.confirms(2)
    return {"returned": [method.routing_key for method in channel.inbox if method.name == "basic.return"]}


@case()
def confirm_select_with_nowait(t):
    """The server enters confirm mode without a reply."""
    channel = t.channel()
    channel.send("confirm.select", nowait=True)
    channel.publish("", t.queue())
    return {"confirms": channel.confirms(1), "received": channel.names_received()}


@case()
def nacks_between_acks(t):
    """Each publish gets its own outcome when acks and nacks alternate. Source: cloudamqp/lavinmq#2072."""
    full = t.fill(t.queue("full", x_max_length=1, x_overflow="reject-publish"), 1)
    free, channel = t.queue(), t.channel()
    channel.call("confirm.select")
    channel.connection.write(b"".join(channel.encode_publish("", queue) for queue in [free, full] * 5))
    return {"confirms": channel.confirms(10), "stored": len(t.drain(free))}
