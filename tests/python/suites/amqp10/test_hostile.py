"""Hostile input gets an error, costs the node bounded memory, and does not disturb another client."""

import itertools
import random

import pytest

from conformance.amqp.kit.client import Closed
from conformance.amqp10.kit import ACCEPTED, SETTLED, Composite, Connection, Context, Symbol, Typed, address, encode_message
from conformance.amqp10.kit.client import AMQP_FRAME, FRAME_HEADER, SASL_FRAME, encode_frame
from conformance.amqp10.kit.codec import COMPOSITES, encode
from conformance.amqp10.kit.messages import SECTIONS
from support.environment import raise_file_limit
from support.waiting import eventually

pytestmark = pytest.mark.needs("linux")

# A connection may hold 64 MiB of incomplete messages. Buffers that grow by doubling can need twice as much.
GROWTH_BYTES_MAX = 192 << 20
IDLE_CONNECTION_BYTES_MAX = 64 << 10
# Shorter than the time for the handshake, so that a node cannot pass by waiting for that to expire.
CLOSE_TIMEOUT_S = 5

SESSIONS_MAX = 64
LINKS_MAX = 256
FRAME_BYTES_MAX = 128 << 10
CHUNK = bytes(100_000)

QUEUE = address("queues", "target")


def encode_list(count, content):
    return b"\xd0" + (4 + len(content)).to_bytes(4) + count.to_bytes(4) + content


def nested_lists(depth):
    value = b"\x45"
    for _ in range(depth):
        value = encode_list(1, value)
    return value


def array_of_nulls(count):
    return b"\xf0" + (5).to_bytes(4) + count.to_bytes(4) + b"\x40"


# Each is small enough for a frame before the login.
VALUES = {
    "nested lists": nested_lists(100),
    "nested descriptors": b"\0" * 200 + b"\x40" * 201,
    "array of nulls": array_of_nulls(2**32 - 1),
    "list with a false count": encode_list(2**32 - 1, b"\x40"),
    "string with a false size": b"\xb1\xff\xff\xff\xff",
    "unknown type": b"\xff",
}
# These fit into one frame after the login. A recursive decoder would overflow its stack, or multiply its limit for one array.
LARGE_VALUES = {
    "deeply nested lists": nested_lists(10_000),
    "deeply nested descriptors": b"\0" * 50_000 + b"\x40" * 50_001,
    "many arrays of nulls": encode_list(10_000, array_of_nulls(10_000) * 10_000),
}
FRAMES = {
    "garbage": random.Random(1).randbytes(4096),
    "garbage in a frame": encode_frame(random.Random(2).randbytes(256)),
    "size of 4 GiB": FRAME_HEADER.pack(2**32 - 1, 2, AMQP_FRAME, 0),
    "size above the limit": FRAME_HEADER.pack(2 * FRAME_BYTES_MAX, 2, AMQP_FRAME, 0),
    "size below the header": FRAME_HEADER.pack(4, 2, AMQP_FRAME, 0) + bytes(8),
    "body beyond the frame": FRAME_HEADER.pack(16, 255, AMQP_FRAME, 0) + bytes(8),
    "unknown frame type": encode_frame(encode(Composite("close")), frame_type=7),
}


def map_with(value):
    return b"\xd1" + encode_list(2, encode(Symbol("x-value")) + value)[1:]


def with_last_field(kind, fields, value):
    """Encodes a composite whose field after `fields` has an encoded value."""
    return bytes([0, 0x53, COMPOSITES[kind][0]]) + encode_list(len(fields) + 1, b"".join(map(encode, fields)) + value)


def assert_socket_closes(connection):
    connection.socket.settimeout(CLOSE_TIMEOUT_S)
    with pytest.raises(Closed):
        connection.read(1 << 20)


@pytest.fixture(scope="module")
def cluster(start_cluster):
    raise_file_limit()
    with start_cluster() as cluster:
        # With one node as the leader of the queues, the memory of that node covers all costs.
        eventually(lambda: cluster.make_leader(cluster.nodes[0]))
        yield cluster


@pytest.fixture(scope="module")
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def dial(node, cleanup):
    return lambda: cleanup.enter_context(Connection(node.url))


@pytest.fixture
def session(dial):
    return dial().open().session()


@pytest.fixture(autouse=True)
def bystander(node, dial):
    """Connects before each test, and must still work after it, while the hostile sockets are open."""
    session = dial().open().session()
    for path in (QUEUE, "/queues/bystander"):
        session.management.call("PUT", path, {})
    sender, receiver = session.sender("/queues/bystander"), session.receiver("/queues/bystander", snd_settle_mode=SETTLED)
    memory = node.memory_bytes()

    yield

    assert node.memory_bytes() - memory < GROWTH_BYTES_MAX
    assert sender.send("still here") == "accepted"
    assert receiver.receive().text == "still here"
    session.management.call("DELETE", QUEUE)


@pytest.mark.parametrize("name", FRAMES)
def test_malformed_frame_before_the_login_closes_the_socket(dial, name):
    connection = dial()
    connection.start()
    connection.write(FRAMES[name])

    assert_socket_closes(connection)


@pytest.mark.parametrize("name", FRAMES)
def test_malformed_frame_after_the_login_closes_the_connection(session, name):
    session.connection.write(FRAMES[name])

    assert session.wait_for_error().startswith("connection amqp:")


def test_large_frame_before_the_login_is_refused_by_its_header(dial):
    connection = dial()
    connection.start()
    connection.write(FRAME_HEADER.pack(FRAME_BYTES_MAX, 2, SASL_FRAME, 0))

    assert_socket_closes(connection)


@pytest.mark.parametrize("name", VALUES)
def test_hostile_value_in_the_login_closes_the_socket(dial, name):
    connection = dial()
    connection.start()
    connection.write(encode_frame(with_last_field("sasl-init", [Symbol("PLAIN")], VALUES[name]), frame_type=SASL_FRAME))

    assert_socket_closes(connection)


@pytest.mark.parametrize("name", VALUES | LARGE_VALUES)
def test_hostile_value_in_a_performative_gets_an_error(session, name):
    fields = [None, *[Typed("uint", 0)] * 3, None, None, None]
    begin = with_last_field("begin", fields, map_with((VALUES | LARGE_VALUES)[name]))
    session.connection.write(encode_frame(begin, channel=1))

    assert session.wait_for_error() in ("connection amqp:decode-error", "connection amqp:resource-limit-exceeded")


@pytest.mark.parametrize("name", VALUES | LARGE_VALUES)
@pytest.mark.parametrize("section", ["annotations", "application_properties"])
def test_hostile_value_in_a_message_gets_an_error(session, section, name):
    sender = session.sender(QUEUE)
    message = bytes([0, 0x53, SECTIONS[section]]) + map_with((VALUES | LARGE_VALUES)[name]) + encode_message("m")

    result = Context.result(sender.outcome, sender.transfer(message))
    assert result.endswith(("amqp:decode-error", "amqp:resource-limit-exceeded"))


@pytest.mark.parametrize("name", VALUES | LARGE_VALUES)
def test_hostile_value_in_a_management_request_gets_an_error(session, name):
    """The node skips the body of a message, but must decode the body of a request."""
    management = session.management
    properties = {"message_id": "1", "to": "/queues/hostile", "subject": "PUT", "reply_to": "$me"}
    arguments = b"\xd1" + encode_list(2, encode("arguments") + map_with((VALUES | LARGE_VALUES)[name]))[1:]
    request = encode_message(properties=properties) + bytes([0, 0x53, SECTIONS["value"]]) + arguments

    management.receiver.flow(1)
    management.sender.transfer(request, settled=True, frame_bytes=len(request))
    result = Context.result(lambda: management.sender.wait(lambda: management.receiver.inbox)[0].properties.subject)
    assert result == "400" or "amqp:" in result


@pytest.mark.parametrize("last", [2**31 - 1, 2**32 - 1])
def test_disposition_for_all_ids_takes_no_time(session, last):
    """The node may settle the delivery or refuse the range. Walking the range would exceed the client's deadline."""
    session.sender(QUEUE).send("m")
    receiver = session.receiver(QUEUE)
    receiver.receive()

    for _ in range(1000):
        session.settle(0, last, ACCEPTED)
    assert Context.outcome(receiver.drain) != "socket closed"


def test_sessions_are_limited(dial):
    connection = dial().open()
    for _ in range(SESSIONS_MAX):
        connection.session()

    with pytest.raises(Closed, match="amqp:"):
        connection.session()


def test_links_are_limited(session):
    for _ in range(LINKS_MAX):
        session.sender(None)

    with pytest.raises(Closed, match="amqp:"):
        session.sender(None)


def test_transfers_beyond_the_credit_get_an_error(cluster, session, monkeypatch):
    sender = session.sender(QUEUE)
    assert sender.send("the exchange is known now") == "accepted"

    # The frames are encoded in advance, because the node waits only a few seconds for a majority.
    frames = []
    with monkeypatch.context() as patch:
        patch.setattr(session.connection, "write", frames.append)
        for _ in range(13_000):
            sender.credit += 1
            sender.transfer(encode_message("m"))

    # Without a majority, no outcome arrives, so the server stops renewing the credit.
    with cluster.nodes[1].frozen(), cluster.nodes[2].frozen():
        session.connection.write(b"".join(frames))
        assert sender.wait_for_error().endswith("amqp:link:transfer-limit-exceeded")


def test_transfer_on_a_receiving_link_gets_an_error(session):
    receiver = session.receiver(QUEUE)
    session.send("transfer", encode_message("m"), handle=receiver.handle, delivery_id=0, delivery_tag=b"0", message_format=0)

    assert "amqp:" in receiver.wait_for_error()


@pytest.mark.parametrize("links", [1, 100])
def test_endless_split_transfers_get_an_error(session, links):
    """One link exceeds the size of a message. Many links stay below it, but exceed the bound of the connection."""
    senders = [session.sender(QUEUE) for _ in range(links)]
    for delivery_id, sender in enumerate(senders):
        sender.wait_for_credit()
        sender.send_part(b"", delivery_id=delivery_id, delivery_tag=b"0", message_format=0, more=True)

    def send_too_much():
        for sender in itertools.islice(itertools.cycle(senders), 2 * GROWTH_BYTES_MAX // len(CHUNK)):
            sender.send_part(CHUNK, more=True)
        session.wait(lambda: any(sender.ending for sender in senders))
        raise next(sender for sender in senders if sender.ending).closed()

    with pytest.raises(Closed, match="amqp:(link:message-size|resource-limit)-exceeded"):
        send_too_much()


def test_aborted_transfers_are_discarded(session):
    """Together they exceed the bound of the connection."""
    sender = session.sender(QUEUE)
    for _ in range(100):
        sender.transfer(CHUNK * 10, aborted=True)

    assert sender.send("complete") == "accepted"
    assert [message.text for message in session.receiver(QUEUE).drain()] == ["complete"]


@pytest.mark.slow
def test_idle_connections_take_little_memory(node, dial):
    def connect(count):
        for _ in range(count):
            session = dial().open().session()
            session.sender(QUEUE)
            receiver = session.receiver(QUEUE)
            receiver.flow(100, echo=True)
            receiver.answer()
        return node.memory_bytes()

    # The first connections also pay for what the node allocates only once.
    before = connect(100)
    bytes_each = (connect(1000) - before) / 1000

    print(f"{bytes_each / 1024:.1f} KiB for each idle connection")
    assert bytes_each <= IDLE_CONNECTION_BYTES_MAX
