"""Bindings and routing: direct, fanout, topic and headers exchanges, exchange bindings, alternates, CC and BCC."""

from conformance.amqp.kit import BOTH, Field, bodies, case


def route_keys(t, exchange_type, binding_keys, routing_keys):
    """Binds one queue per binding key and publishes each routing key. Returns the keys that each queue received."""
    exchange = t.exchange(type=exchange_type)
    queues = {key: t.bind(t.queue(f"q{index}"), exchange, key) for index, key in enumerate(binding_keys)}
    for key in routing_keys:
        t.publish(exchange, key)
    return {f"binding {key!r}": [message.routing_key for message in t.drain(queue)] for key, queue in queues.items()}


def route_headers(t, bindings, messages):
    """Binds one queue per table and publishes each set of headers. Returns the labels that each queue received."""
    exchange = t.exchange(type="headers")
    queues = {label: t.bind(t.queue(label), exchange, "ignored", table) for label, table in bindings.items()}
    for label, headers in messages.items():
        t.publish(exchange, "", label, **({} if headers is None else {"headers": headers}))
    return {label: bodies(t.drain(queue)) for label, queue in queues.items()}


@case()
def direct_keys_are_literal(t):
    """Wildcards have no meaning in a direct exchange, and keys are case-sensitive."""
    return route_keys(t, "direct", ["a.*", "#", "", "Key"], ["a.b", "a.*", "#", "", "key", "Key"])


@case()
def topic_hash_matches_zero_words(t):
    """In LavinMQ, a trailing # needed at least one word. Source: cloudamqp/lavinmq#1607."""
    return route_keys(t, "topic", ["a.*.c.#", "a.#", "#.c", "a.#.c"], ["a", "c", "a.c", "a.b.c", "a.b.c.d", "ab.c"])


@case()
def topic_star_matches_exactly_one_word(t):
    """In LavinMQ, a.* also matched a.b.c. Source: cloudamqp/lavinmq#1299."""
    return route_keys(t, "topic", ["a.*", "*", "*.*", "*.b.*"], ["a", "a.b", "a.b.c", "b", "x.b.y.z"])


@case()
def topic_repeated_wildcards(t):
    """A pattern that matches in several ways still delivers one copy."""
    return route_keys(t, "topic", ["#.#", "#.*.#", "*.#.*", "#.a.#.a.#", "#.a.b"],
                      ["", "a", "a.a", "a.b.a", "a.a.b", "a.b.a.b", "a.a.a.a"])


@case()
def topic_empty_key_stays_in_its_exchange(t):
    """RabbitMQ 4.3.0 routed the empty key to queues of other exchanges. Source: rabbitmq/rabbitmq-server#16425."""
    first, second = (t.bind(t.queue(label), t.exchange(label, "topic"), "") for label in ("first", "second"))
    t.publish(first, "")
    return {"first": bodies(t.drain(first)), "second": bodies(t.drain(second))}


@case()
def arguments_are_part_of_a_binding(t):
    """Unbinding needs the same arguments, in any order. This is also true for a direct exchange."""
    exchange, queue = t.exchange(), t.queue()
    t.bind(queue, exchange, "k", {"a": 1, "b": 2})
    t.unbind(queue, exchange, "k")
    t.publish(exchange, "k", "after unbind without arguments")
    t.unbind(queue, exchange, "k", {"b": 2, "a": 1})
    t.publish(exchange, "k", "after unbind with reordered arguments")
    return {"bodies": bodies(t.drain(queue))}


@case()
def bind_and_unbind_missing_objects(t):
    """Binding needs both ends. Unbinding always succeeds."""
    exchange, queue, missing = t.exchange(), t.queue(), t.name("missing")
    seen = {}
    for verb in ("bind", "unbind"):
        seen[f"{verb} queue"] = t.attempt(f"queue.{verb}", queue=missing, exchange=exchange)
        seen[f"{verb} exchange"] = t.attempt(f"queue.{verb}", queue=queue, exchange=missing)
        seen[f"{verb} source"] = t.attempt(f"exchange.{verb}", destination=exchange, source=missing)
        seen[f"{verb} destination"] = t.attempt(f"exchange.{verb}", destination=missing, source=exchange)
    return seen


@case()
def binding_applies_at_once_on_every_node(t):
    """After bind-ok or unbind-ok, a publish through another connection is routed accordingly."""
    exchange, queue, publisher = t.exchange(), t.queue(), t.other()
    publisher.call("confirm.select")
    for number in range(10):
        t.bind(queue, exchange, str(number))
        publisher.publish(exchange, str(number), f"bound {number}")
        publisher.confirms(1, first=2 * number + 1)
        t.unbind(queue, exchange, str(number))
        publisher.publish(exchange, str(number), f"unbound {number}")
        publisher.confirms(1, first=2 * number + 2)
    return {"bodies": bodies(t.drain(queue))}


@case()
def headers_all_and_any(t):
    """Without x-match, all headers must match."""
    table = {"a": "1", "b": "2"}
    return route_headers(t, {"all": table | {"x-match": "all"}, "any": table | {"x-match": "any"}, "default": table},
                         {"both": table, "one": {"a": "1", "b": "9"}, "extra": table | {"c": "3"}, "none": None})


@case()
def headers_that_begin_with_x(t):
    """Only the modes that end in "-with-x" compare keys that begin with "x-"."""
    modes = ("all", "any", "all-with-x", "any-with-x")
    return route_headers(t, {mode: {"x-match": mode, "x-a": 1, "b": 2} for mode in modes},
                         {"x-a": {"x-a": 1}, "b": {"b": 2}, "both": {"x-a": 1, "b": 2}})


@case()
def headers_void_value(t):
    """A void value in a binding asks only for the presence of the header."""
    return route_headers(t, {"all": {"x-match": "all", "a": None}, "any": {"x-match": "any", "a": None}},
                         {"string": {"a": "text"}, "void": {"a": None}, "other header": {"b": 1}})


@case()
def headers_of_different_types(t):
    """Integers of any width are equal, and so are a string and a byte array. Other types are distinct."""
    values = {"int8": Field("b", 1), "int64": Field("l", 1), "double": 1.0, "string": "1", "bytes": b"1", "bool": True}
    tables = {label: {"a": value} for label, value in values.items()}
    return route_headers(t, tables, tables)


@case()
def headers_invalid_x_match(t):
    """The binding is refused, and the mode is case-sensitive."""
    exchange, queue = t.exchange(type="headers"), t.queue()
    return {repr(mode): t.attempt("queue.bind", queue=queue, exchange=exchange, arguments={"x-match": mode})
            for mode in ("some", "ALL", 1)}


@case()
def exchange_binding_keeps_the_original_exchange(t):
    """Each exchange on the path applies its own type. The delivery names the exchange of the publish."""
    source, destination = t.exchange("source", "topic"), t.exchange("destination", "direct")
    t.bind_exchange(destination, source, "a.*")
    queue = t.queue()
    for key in ("a.b", "z.b"):
        t.bind(queue, destination, key)
    for key in ("a.b", "a.c", "z.b"):
        t.publish(source, key)
    t.ch.call("exchange.unbind", destination=destination, source=source, routing_key="a.*")
    t.publish(source, "a.b")
    return {"received": [[message.exchange, message.routing_key] for message in t.drain(queue)]}


@case()
def exchange_cycle(t):
    """RabbitMQ allows cycles and visits each exchange once."""
    first, second = t.exchange("first", "fanout"), t.exchange("second", "fanout")
    queue = t.bind(t.queue(), second)
    t.bind_exchange(second, first)
    seen = {"bind back": t.attempt("exchange.bind", destination=first, source=second),
            "bind to itself": t.attempt("exchange.bind", destination=first, source=first)}
    t.publish(first, "")
    return seen | {"bodies": bodies(t.drain(queue))}


@case()
def alternate_exchange_receives_unroutable_messages(t):
    """The alternate exchange may be declared later. A message that it routes is not returned."""
    exchange = t.exchange(arguments={"alternate-exchange": t.name("alternate")})
    routed = t.bind(t.queue("routed"), exchange, "known")
    channel = t.channel()
    channel.publish(exchange, "unknown", "no alternate yet", mandatory=True)
    returned = channel.wait("basic.return")
    spare = t.bind(t.queue("spare"), t.exchange("alternate", "fanout"))
    channel.publish(exchange, "known", "known", mandatory=True)
    channel.publish(exchange, "unknown", "unknown", mandatory=True)
    channel.status()
    return {"returned": returned.body, "received": channel.names_received(), "routed": bodies(t.drain(routed, 1)),
            "spare": [[message.exchange, message.routing_key] for message in t.drain(spare, 1)]}


@case()
def alternate_exchanges_form_a_cycle(t):
    """An unroutable message visits each exchange once, and is then returned."""
    first = t.exchange("first", arguments={"alternate-exchange": t.name("second")})
    declared = t.try_exchange("second", arguments={"alternate-exchange": first})
    t.ch.publish(first, "unknown", mandatory=True)
    return {"declare": declared, "returned": t.ch.wait("basic.return").routing_key}


@case()
def alternate_exchange_is_skipped_if_an_exchange_binding_matches(t):
    """A matching binding to another exchange counts as routed, even if that exchange reaches no queue."""
    spare = t.bind(t.queue("spare"), t.exchange("alternate", "fanout"))
    exchange = t.exchange(type="fanout", arguments={"alternate-exchange": t.name("alternate")})
    t.bind_exchange(t.exchange("empty", "fanout"), exchange)
    channel = t.channel()
    channel.call("confirm.select")
    channel.publish(exchange, "", mandatory=True)
    channel.confirms(1)
    return {"received": channel.names_received(), "spare": bodies(t.drain(spare))}


@case(BOTH)
def cc_and_bcc_add_routing_keys(t):
    """Each queue gets one copy with the original key. BCC is removed from the headers, and CC stays."""
    exchange = t.exchange()
    queues = [t.bind(t.queue(key), exchange, key) for key in ("to", "cc", "bcc")]
    t.publish(exchange, "to", headers={"CC": ["cc"], "BCC": ["bcc"]})
    return {queue: [[message.routing_key, message.headers.get("CC"), "BCC" in message.headers]
                    for message in t.drain(queue)] for queue in queues}


@case()
def cc_keys_that_match_the_same_queue(t):
    """RabbitMQ delivers one copy."""
    exchange = t.exchange(type="topic")
    queue = t.bind(t.queue(), exchange, "#")
    t.publish(exchange, "to", headers={"CC": ["cc"]})
    return {"copies": len(t.drain(queue))}


@case()
def cc_on_the_default_and_topic_exchanges(t):
    """CC names queues on the default exchange, and is matched against patterns on a topic exchange."""
    exchange = t.exchange(type="topic")
    queue = t.bind(t.queue(), exchange, "a.*")
    t.publish("", t.name("missing"), "default", headers={"CC": [queue]})
    t.publish(exchange, "other", "topic", headers={"CC": ["a.b"]})
    t.publish(exchange, "other", "lower case", headers={"cc": ["a.b"]})
    return {"bodies": bodies(t.drain(queue))}
