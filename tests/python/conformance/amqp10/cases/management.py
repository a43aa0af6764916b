"""The management link. Clients cast the numbers in its responses, so their types matter."""

from urllib.parse import quote, urlencode

from conformance.amqp10.kit import BOTH, Array, Symbol, Typed, address, bodies, case, show


def describe(t, method, path, body=None):
    """Like `t.manage` for the description of a queue, with one entry for each field. The names of nodes differ."""
    response = t.management.request(method, path, body)
    queue = response.value
    replicas = queue.pop("replicas")

    fields = show(queue) | {"leader": isinstance(replicas, Array) and queue["leader"] in replicas.items}
    return {f"{method} {name}": value for name, value in (fields | {"status": response.properties.subject}).items()}


def status(t, method, path, body=None):
    return t.manage(method, path, body)[0]


def binding(source, key="key", arguments=None, **destination):
    return {"source": source, "binding_key": key, "arguments": arguments or {}, **destination}


def list_bindings(t, **query):
    return t.management.call("GET", f"/bindings?{urlencode(query)}")


@case()
def links_and_response(t):
    """Both links confirm that they are paired."""
    response = t.management.request("DELETE", t.reserve("exchange", "x"))
    links = {"sender": t.management.sender.remote, "receiver": t.management.receiver.remote}

    fields = {
        name: show([link.properties, link.snd_settle_mode, link.source.address, link.target.address])
        for name, link in links.items()
    }
    return fields | response.show() | {"settled": response.is_settled}


@case()
def credit_is_renewed(t):
    """A client can send any number of requests."""
    path = address("queues", t.name("missing"))
    return {"statuses": sorted({status(t, "GET", path) for _ in range(300)})}


@case(BOTH)
def declare_and_describe_a_queue(t):
    """A new queue gives 201, and an equal one 200."""
    path = t.reserve("queue", "q ü/1")
    body = {"durable": True, "arguments": {"x-queue-type": t.queue_type, "x-max-length": Typed("long", 10)}}
    created = describe(t, "PUT", path, body)

    t.fill(t.name("q ü/1"), 3)
    t.session().receiver(path).receive()
    return created | describe(t, "GET", path) | {"again": status(t, "PUT", path, body)}


@case()
def defaults_of_a_queue(t):
    """A queue is durable unless the request says otherwise."""
    return describe(t, "PUT", t.reserve("queue", "q"), {})


@case()
def declare_a_stream(t):
    """Its type is in its description."""
    return describe(t, "PUT", t.reserve("queue", "q"), {"arguments": {"x-queue-type": "stream", "x-max-age": "1h"}})


@case()
def arguments_are_those_of_091(t):
    """Keys may be symbols, and numbers may have any type."""
    path = t.reserve("queue", "q")
    arguments = {Symbol("x-message-ttl"): Typed("uint", 60_000), "x-max-length": Typed("ulong", 5)}
    return {
        "declare": status(t, "PUT", path, {"arguments": arguments}),
        "equal in 0-9-1": t.try_queue(x_message_ttl=60_000, x_max_length=5),
        "different in 0-9-1": t.try_queue(x_message_ttl=60_000, x_max_length=6),
    }


@case()
def errors_of_queues(t):
    """An error is a response, and the link stays usable."""
    existing, new = address("queues", t.queue(x_max_length=1)), t.reserve("queue", "new")
    requests = {
        "get missing": ("GET", new),
        "purge missing": ("DELETE", f"{new}/messages"),
        "delete missing": ("DELETE", new),
        "other arguments": ("PUT", existing, {"arguments": {"x-max-length": Typed("int", 2)}}),
        "empty name": ("PUT", "/queues/", {}),
        "reserved name": ("PUT", "/queues/amq.mine", {}),
        "line feed": ("PUT", f"{new}%0A", {}),
        "unknown field": ("PUT", new, {"colour": "red"}),
        "field of another type": ("PUT", new, {"durable": "yes"}),
        "invalid argument": ("PUT", new, {"arguments": {"x-message-ttl": Typed("int", -1)}}),
        "unknown type": ("PUT", new, {"arguments": {"x-queue-type": "unknown"}}),
    }
    return {name: t.manage(*request) for name, request in requests.items()}


@case(BOTH)
def purge_and_delete_a_queue(t):
    """Both report the number of messages."""
    path = address("queues", t.fill(t.queue(), 3))
    purged = t.manage("DELETE", f"{path}/messages")
    t.fill(t.name("q"), 2)
    return {"purge": purged, "delete": t.manage("DELETE", path), "get": t.manage("GET", path)}


@case()
def stream_cannot_be_purged(t):
    """Only retention removes its messages."""
    return {"purge": t.manage("DELETE", address("queues", t.queue(x_queue_type="stream"), "messages"))}


@case()
def exclusive_queue_belongs_to_its_connection(t):
    """It ends with that connection."""
    path = t.reserve("queue", "q")
    owner = t.session()
    queue = owner.management.call("PUT", path, {"exclusive": True, "durable": False})

    results = {
        "exclusive": queue["exclusive"],
        "owner receives": owner.receiver(path).drain(),
        "other receives": t.outcome(t.session().receiver, path),
        "other sends": t.send(t.name("q"), "m"),
        "other gets": status(t, "GET", path),
        "other declares": status(t, "PUT", path, {"exclusive": True, "durable": False}),
        "other purges": status(t, "DELETE", f"{path}/messages"),
        "other deletes": status(t, "DELETE", path),
    }
    owner.connection.close()
    return results | {"after close": t.eventually(lambda: status(t, "GET", path), "404")}


@case()
def auto_delete_queue_ends_with_its_last_receiver(t):
    """A link counts as a consumer even without credit."""
    path = t.reserve("queue", "q")
    t.management.call("PUT", path, {"auto_delete": True})
    t.session().receiver(path).detach()
    return {"get": t.eventually(lambda: status(t, "GET", path), "404")}


@case()
def declare_and_delete_an_exchange(t):
    """An exchange is direct and durable unless the request says otherwise."""
    path = t.reserve("exchange", "x")
    return {
        "declare": t.manage("PUT", path, {}),
        "again": t.manage(
            "PUT", path, {"type": "direct", "durable": True, "auto_delete": False, "internal": False, "arguments": {}}
        ),
        "in 0-9-1": t.try_exchange(),
        "other type": t.manage("PUT", path, {"type": "topic"}),
        "delete": t.manage("DELETE", path),
        "exists": t.exchange_exists(t.name("x")),
        "delete missing": t.manage("DELETE", path),
    }


@case()
def errors_of_exchanges(t):
    """A predeclared exchange can be declared again, but not deleted."""
    new = t.reserve("exchange", "x")
    requests = {
        "unknown type": ("PUT", new, {"type": "unknown"}),
        "unknown field": ("PUT", new, {"colour": "red"}),
        "declare default": ("PUT", "/exchanges/", {}),
        "declare reserved": ("PUT", "/exchanges/amq.mine", {}),
        "declare predeclared": ("PUT", "/exchanges/amq.topic", {"type": "topic"}),
        "delete default": ("DELETE", "/exchanges/"),
        "delete predeclared": ("DELETE", "/exchanges/amq.topic"),
    }
    return {name: t.manage(*request) for name, request in requests.items()}


@case()
def bind_and_unbind(t):
    """A client builds the path of a binding without arguments itself."""
    source, inner, queue, key = t.exchange("source"), t.exchange("inner", "fanout"), t.queue(), "a b/c;d=ü"
    sender = t.sender(address("exchanges", source, key))
    path = f"/bindings/src={source};dste={inner};key={quote(key, safe='')};args="
    return {
        "bind exchange": t.manage("POST", "/bindings", binding(source, key, destination_exchange=inner)),
        "bind queue": t.manage("POST", "/bindings", binding(inner, "", destination_queue=queue)),
        "list exchange": show(list_bindings(t, src=source, dste=inner, key=key)),
        "list queue": show(list_bindings(t, src=inner, dstq=queue, key="")),
        "list other key": list_bindings(t, src=source, dste=inner, key="other"),
        "while bound": sender.send("bound"),
        "unbind": t.manage("DELETE", path),
        "unbind again": t.manage("DELETE", path),
        "while unbound": sender.send("unbound"),
        "received": bodies(t.receiver(queue).drain()),
    }


@case()
def binding_with_arguments_is_deleted_by_its_location(t):
    """The location has a hash of the arguments, which only the server can compute."""
    exchange, queue = t.exchange(type="headers"), t.queue()
    for size in (1, 2):
        t.management.call(
            "POST", "/bindings", binding(exchange, arguments={"size": Typed("long", size)}, destination_queue=queue)
        )

    def locations():
        return {
            each["arguments"]["size"].value: each["location"] for each in list_bindings(t, src=exchange, dstq=queue, key="key")
        }

    without_hash = locations()[1].rpartition("=")[0] + "="
    return {
        "location": without_hash,
        "delete without hash": [status(t, "DELETE", without_hash), sorted(locations())],
        "delete": [status(t, "DELETE", locations()[1]), sorted(locations())],
    }


@case()
def errors_of_bindings(t):
    """A missing end gives 400, not 404."""
    exchange, queue, missing = t.exchange(), t.queue(), t.name("missing")
    requests = {
        "missing source": ("POST", "/bindings", binding(missing, destination_queue=queue)),
        "missing queue": ("POST", "/bindings", binding(exchange, destination_queue=missing)),
        "missing exchange": ("POST", "/bindings", binding(exchange, destination_exchange=missing)),
        "default exchange": ("POST", "/bindings", binding("", destination_queue=queue)),
        "unknown field": ("POST", "/bindings", binding(exchange, destination_queue=queue, colour="red")),
        "malformed path": ("DELETE", "/bindings/nonsense"),
        "unbind missing ends": ("DELETE", f"/bindings/src={missing};dstq={missing};key=;args="),
        "list missing ends": ("GET", f"/bindings?src={missing}&dstq={missing}&key="),
    }
    return {name: t.manage(*request) for name, request in requests.items()}
