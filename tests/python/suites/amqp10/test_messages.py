"""A message stays itself in Quorate's own operations, is converted for MQTT as in RabbitMQ, and has no forged user-id."""

import contextlib
import json
from types import SimpleNamespace

import grpc
import pytest

from conformance.amqp.kit import Field
from conformance.amqp10.kit import REJECTED, Context, Symbol, Typed, address, encode_message, encode_section, modified, show
from conformance.amqp10.kit.messages import Message
from conformance.amqp10.samples import BODIES, TIMESTAMP, UUID, bare_message
from conformance.mqtt.kit.context import Context as MqttContext
from conformance.mqtt.kit.wire import MQTT_5
from suites.http.api import Api
from support.cluster import ALLOW_LOCAL_LINKS, CommandFailed
from support.user import EVERYTHING, basic_login
from support.waiting import DEADLINE_S, eventually

MESSAGES = [bare_message(body) for body in BODIES.values()]

VICTIM = "admin"
FORGER = "mallory"
FORGED_PROPERTIES = encode_section("properties", {"user_id": VICTIM.encode()})
FORGED_MESSAGE = FORGED_PROPERTIES + encode_message("forged")


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(ALLOW_LOCAL_LINKS) as cluster:
        yield cluster


@pytest.fixture
def t(cluster, cleanup):
    """The shortcuts of the conformance cases, for the administrator."""
    first, second, _ = cluster.nodes
    context = Context(first.url, second.url, f"http://{first.addresses['management']}", "quorum")
    cleanup.callback(context.clean_up)
    return context


def fill(t, queue):
    sender = t.sender(address("queues", queue))
    assert {sender.outcome(sender.transfer(message)) for message in MESSAGES} == {"accepted"}
    return queue


def receive_all(receiver):
    receiver.flow(len(MESSAGES))
    return receiver.take(len(MESSAGES))


def assert_unchanged(receiver):
    assert [message.bare for message in receive_all(receiver)] == MESSAGES


def fail_all(t, queue, outcome):
    receiver = t.receiver(queue)
    for message in receive_all(receiver):
        receiver.settle(message, outcome)


def redrive(cluster, queue, state):
    """First waits until all messages of the queue have this state."""

    def check():
        dead = cluster.run(f"queue peek {queue} --state={state} --linearizable")
        assert len(dead.splitlines()) == len(MESSAGES), dead

    eventually(check)
    cluster.run(f"redrive {queue} --yes")


# Quorate's own operations


def test_redrive_within_a_queue_keeps_the_bare_message(cluster, t):
    queue = fill(t, t.queue(x_delivery_limit=0))
    fail_all(t, queue, modified(delivery_failed=True))

    redrive(cluster, queue, "dead")
    assert_unchanged(t.receiver(queue))


def test_redrive_from_a_dead_letter_queue_keeps_the_bare_message(cluster, t):
    queue, dead = t.queue_with_dead_letters()
    fail_all(t, fill(t, queue), REJECTED)

    redrive(cluster, dead, "ready")
    assert_unchanged(t.receiver(queue))


def test_move_keeps_the_bare_message(cluster, t):
    cluster.run(f"move {fill(t, t.queue('from'))} {t.queue('to')} --yes")

    assert_unchanged(t.receiver(t.name("to")))


def test_shovel_keeps_the_bare_message(t):
    shovel = {"src-uri": "amqp://", "src-queue": fill(t, t.queue("from")), "dest-uri": "amqp://", "dest-queue": t.queue("to")}
    assert t.api.status("PUT", f"parameters/shovel/{{vhost}}/{t.name('shovel')}", {"value": shovel}) == 201

    assert_unchanged(t.receiver(t.name("to")))


def test_export_and_import_convert_the_message(cluster, t):
    """The subject is among the fields that AMQP 0-9-1 lacks."""
    source = t.queue("from")
    assert t.send(source, "a lamp", properties={"message_id": "order-17", "subject": "new"}) == "accepted"
    exported = cluster.run(f"export --queue {source}")
    queue = t.bind(t.queue("to"), t.exchange(type="fanout"))
    cluster.run(f"import {t.name('x')} --producer {t.name('import')}", stdin=exported)

    receiver = t.receiver(queue)
    receiver.flow(1)
    [message] = receiver.take(1)
    assert (message.text, message.properties.message_id, message.properties.subject) == ("a lamp", "order-17", None)


def test_backup_and_restore_keep_the_bare_message(cluster, t, tmp_path):
    queue = fill(t, t.queue())
    cluster.run(f"backup / --file {tmp_path}/backup")
    cluster.run(f"restore /=restored --file {tmp_path}/backup")

    assert_unchanged(t.session(f"{t.url}/restored").receiver(address("queues", queue)))


# MQTT. The expectations come from RabbitMQ's plugin.


@pytest.fixture
def mqtt(cluster, cleanup):
    url = f"mqtt://admin:{cluster.password}@{cluster.nodes[2].addresses['mqtt']}"
    context = MqttContext(SimpleNamespace(url=url, url2=None), MQTT_5)
    cleanup.callback(context.clean_up)
    return context


@pytest.fixture
def to_mqtt(t, mqtt):
    """Sends a 1.0 message, and returns the packet that a subscriber receives."""
    subscriber = mqtt.subscriber("~/lamp/set")
    sender = t.sender(address("exchanges", "amq.topic", f"{mqtt.root}.lamp.set"))

    def convert(text=None, **sections):
        assert sender.send(text, header={"durable": True}, **sections) == "accepted"
        subscriber.ack(packet := subscriber.message())
        return packet

    return convert


@pytest.fixture
def from_mqtt(t, mqtt):
    """Publishes an MQTT message, and returns it as a 1.0 receiver gets it."""
    receiver = t.receiver(t.bind(t.queue(), "amq.topic", f"{mqtt.root}.#"))

    def convert(**options):
        mqtt.publish("~/hall/temperature", "21", **options)
        return receiver.receive()

    return convert


def test_properties_reach_mqtt(to_mqtt):
    properties = {"content_type": "text/plain", "correlation_id": b"\xff", "reply_to": "/exchanges/amq.topic/reply.my%20lamp"}
    packet = to_mqtt("on", properties=properties | {"message_id": "dropped", "subject": "dropped"})

    assert (packet.topic, packet.payload, packet.qos) == ("~/lamp/set", b"on", 1)
    assert packet.properties == {"content_type": "text/plain", "correlation_data": b"\xff", "response_topic": "reply/my lamp"}


@pytest.mark.parametrize("reply_to", ["/queues/replies", "/exchanges/amq.direct/key"])
def test_reply_address_outside_the_mqtt_exchange_is_dropped(to_mqtt, reply_to):
    assert to_mqtt("on", properties={"reply_to": reply_to}).properties == {}


@pytest.mark.parametrize(
    ("value", "data"),
    [("id", b"id"), (Typed("ulong", 7), b"7"), (UUID, b"urn:uuid:00010203-0405-0607-0809-0a0b0c0d0e0f")],
    ids=["string", "ulong", "uuid"],
)
def test_correlation_id_becomes_correlation_data(to_mqtt, value, data):
    assert to_mqtt("on", properties={"correlation_id": value}).properties == {"correlation_data": data}


def test_simple_values_become_user_properties(to_mqtt):
    values = {"text": "a", "symbol": Symbol("b"), "number": Typed("int", -1), "time": TIMESTAMP, "null": None, "binary": b"\xff"}
    packet = to_mqtt("on", annotations={"x-note": "c", "x-list": ["dropped"]}, application_properties=values)

    expected = {"x-note": "c", "text": "a", "symbol": "b", "number": "-1", "time": "1700000000", "null": ""}
    assert dict(packet.properties["user_properties"]) == expected


def test_body_that_is_no_data_reaches_mqtt_encoded(to_mqtt):
    packet = to_mqtt(value="on", properties={"content_type": "text/plain"})

    assert packet.properties == {"content_type": "message/vnd.rabbitmq.amqp"}
    assert Message(packet.payload).sections == [("value", "on")]


def test_properties_arrive_from_mqtt(from_mqtt, mqtt):
    user_properties = [("unit", "K"), ("x-sensor", "7"), ("unit", "only the first counts")]
    message = from_mqtt(
        content_type="text/plain", correlation_data=b"42", response_topic="reply/my lamp", user_properties=user_properties
    )

    assert message.data == b"21"
    assert message.application_properties == {"unit": "K"}
    assert message.annotations == {"x-sensor": "7", "x-exchange": "amq.topic", "x-routing-key": f"{mqtt.root}.hall.temperature"}
    assert show(message.properties) == {
        "content_type": "symbol:text/plain",
        "correlation_id": "binary:42",
        "reply_to": "/exchanges/amq.topic/reply.my%20lamp",
    }


def test_correlation_data_that_is_a_urn_becomes_a_uuid(from_mqtt):
    assert from_mqtt(correlation_data=b"urn:uuid:00010203-0405-0607-0809-0a0b0c0d0e0f").properties.correlation_id == UUID


@pytest.mark.parametrize("qos", [0, 1])
def test_qos_becomes_durability(from_mqtt, qos):
    assert bool(from_mqtt(qos=qos).header.durable) == bool(qos)


# Forgeries. The server may refuse each of them, or deliver it without the user-id.


@pytest.fixture
def forger(cluster, t, cleanup):
    """A user who may publish but not impersonate. Its messages to `exchange` reach `queue`."""
    cleanup.callback(t.api.request, "DELETE", f"users/{FORGER}")
    t.api.request("PUT", f"users/{FORGER}", {"password": cluster.password, "tags": "management"})
    t.api.request("PUT", f"permissions/{{vhost}}/{FORGER}", EVERYTHING)

    exchange = t.exchange(type="fanout")
    return SimpleNamespace(url=t.url.replace(VICTIM, FORGER, 1), exchange=exchange, queue=t.bind(t.queue(), exchange))


def assert_nothing_forged(t, forger):
    """Each test also sends an honest message, which shows that its other messages had a way to the queue."""
    messages = t.receiver(forger.queue).drain()
    user_ids = [content.user_id for message in messages for name, content in message.sections if name == "properties"]

    assert b"honest" in [message.data for message in messages]
    assert not any(user_ids)


def test_amqp_10_client_cannot_forge_a_user_id(t, forger):
    payloads = [
        FORGED_MESSAGE,
        # The conversion to 0-9-1 drops a user-id that is no short string, so a check of its result would miss these.
        *(encode_message("forged", properties={"user_id": VICTIM.encode() + end}) for end in (b"\0", b"\xff", b" " * 256)),
        # Receivers differ in which of two sections they read.
        encode_section("properties", {}) + FORGED_MESSAGE,
        FORGED_PROPERTIES + encode_message("forged", properties={}),
        encode_message("forged") + FORGED_PROPERTIES,
        encode_message("honest"),
    ]
    for payload in payloads:
        sender = t.session(forger.url).sender(address("exchanges", forger.exchange))
        t.outcome(sender.outcome, sender.transfer(payload))

    assert_nothing_forged(t, forger)


def test_amqp_091_client_cannot_forge_a_user_id(t, forger):
    attempts = [
        ("forged", {"user_id": VICTIM}),
        (FORGED_MESSAGE, {"type": "amqp-1.0"}),
        (encode_message("forged") + FORGED_PROPERTIES, {"type": "amqp-1.0"}),
        # RabbitMQ 3 kept the section in this header.
        ("forged", {"headers": {"x-amqp-1.0-properties": Field("S", FORGED_PROPERTIES)}}),
        ("honest", {}),
    ]
    for body, properties in attempts:
        channel = t.socket(forger.url).handshake().channel()
        channel.call("confirm.select")
        channel.publish(forger.exchange, "", body, **properties)
        t.outcome(channel.confirms, 1)

    assert_nothing_forged(t, forger)


def test_http_client_cannot_forge_a_user_id(cluster, t, forger):
    login = {"Authorization": basic_login(FORGER, cluster.password)}
    attempts = [(b"forged", {"Quorate-User-Id": VICTIM}), (FORGED_MESSAGE, {"Quorate-Type": "amqp-1.0"}), (b"honest", {})]
    for body, headers in attempts:
        Api(cluster, forger.exchange).post(f"topics/{forger.exchange}/messages", body, login | headers)

    assert_nothing_forged(t, forger)


def test_import_cannot_forge_a_user_id(cluster, t, forger):
    """Only the 0-9-1 properties are removed from the exported message. The original sections still name the victim."""
    original = t.queue("original")
    assert t.send(original, "forged", properties={"user_id": VICTIM.encode()}) == "accepted"
    exported = json.loads(cluster.run(f"export --queue {original}"))
    del exported["amqp_properties_base64"]

    for number, line in enumerate([exported, {"payload": "honest"}]):
        with contextlib.suppress(CommandFailed):
            cluster.run(f"import {forger.exchange} --producer {t.name(str(number))}", stdin=json.dumps(line), user=FORGER)

    assert_nothing_forged(t, forger)


@pytest.fixture
def call_grpc(cluster, cleanup):
    """Calls a method with the encoded request, and returns the encoded response. Stubs would hide unknown fields."""
    channel = cleanup.enter_context(grpc.insecure_channel(cluster.nodes[0].addresses["client"]))

    def call(method, request, user):
        login = [("authorization", basic_login(user, cluster.password))]
        return channel.unary_unary(f"/quorate.v1.{method}")(request, metadata=login, timeout=DEADLINE_S)

    return call


def field(number, content):
    """Encodes a short Protocol Buffers field of the type bytes, string or message."""
    assert len(content) < 128
    return bytes([number << 3 | 2, len(content)]) + content


def test_grpc_client_cannot_store_the_sections_of_a_message(t, forger, call_grpc):
    """Field 12 of `Message` holds the sections around the payload. Whatever a client puts there must have no effect."""

    def publish(message):
        request = field(1, b"/") + field(4, forger.exchange.encode()) + field(5, message)
        call_grpc("Publisher/Publish", request, FORGER)

    publish(field(4, b"honest"))
    for sections in (FORGED_PROPERTIES, field(1, FORGED_PROPERTIES), len(FORGED_PROPERTIES).to_bytes(4) + FORGED_PROPERTIES):
        with contextlib.suppress(grpc.RpcError):
            publish(field(4, b"honest") + field(12, sections))

    first, *others = [message.bare for message in t.receiver(forger.queue).drain()]
    assert all(other == first for other in others)


def test_grpc_client_does_not_receive_the_sections_of_a_message(t, call_grpc):
    queue = t.queue()
    assert t.send(queue, "the payload", properties={"reply_to_group_id": "only in 1.0"}) == "accepted"

    response = call_grpc("Reader/Peek", field(1, b"/") + field(2, queue.encode()), VICTIM)
    assert b"the payload" in response
    assert b"only in 1.0" not in response
