"""Ways to harm other clients. Each function checks what happens to its own clients, and returns a description of that."""

import contextlib
import itertools
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pika
from pika import spec

from suites.amqp.clients import length, wait_for_lengths
from support.waiting import DEADLINE_S

from .tenant import OPEN_OK, flood, message, methods, read_until

FLOOD_S = 10

# Nearly the slowest expression that is accepted.
SLOW_PATTERN = r"(?:(?=.{0,30}).|(?=.?).)*(?=!)"

# Every combination of these matches the key a.b.c.d.e.f.g.h.i.j.
WILDCARD_WORDS = [(word, "*", f"#.{word}") for word in "abcdefghij"]

# A node closes a connection that has read nothing for this long.
STALL_TIMEOUT_S = 180

ABUSES = {}


def abuse(function):
    ABUSES[function.__name__.replace("_", "-")] = function
    return function


def fill(tenant, queue, count, body):
    channel = tenant.channel()
    channel.queue_declare(queue, durable=True)
    tenant.raw_channel().sendall(message("", queue, body) * count)
    wait_for_lengths(channel, {queue: count})
    return channel


def receive(channel, queue, count, timeout_s=DEADLINE_S, **options):
    for method, _, _ in itertools.islice(channel.consume(queue, inactivity_timeout=timeout_s, **options), count):
        assert method, "a message did not arrive"


def bind_queues(channel, count, exchange, key="", arguments=None):
    queues = [f"q{number}" for number in range(count)]
    for queue in queues:
        channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.queue_bind(queue, exchange, key)
    return queues


def count_until_refused(action, items):
    for count, item in enumerate(items):
        try:
            action(item)
        except pika.exceptions.ChannelClosedByBroker as error:
            assert error.reply_code == 406, error
            return count
    raise AssertionError("nothing was refused")


@abuse
def stuck_consumer(tenant):
    # The stuck consumer keeps its send window of 12 MiB, which is about 1,250 of these messages.
    channel = fill(tenant, "work", 4_000, bytes(10_000))
    stuck = tenant.raw_channel(spec.Basic.Consume(0, "work", "stuck"))
    read_until(stuck, b"stuck")
    started_at = time.monotonic()

    receive(channel, "work", 2_000, auto_ack=True)
    assert time.monotonic() - started_at < 20, "the stuck consumer has kept its messages"
    return "another consumer has most messages at once"


@abuse
def frozen_consumer(tenant):
    channel = fill(tenant, "work", 3_000, bytes(10_000))
    frozen = tenant.raw_channel(spec.Basic.Consume(0, "work", "frozen"))
    read_until(frozen, b"frozen")

    receive(channel, "work", 3_000, timeout_s=STALL_TIMEOUT_S + DEADLINE_S, auto_ack=True)
    return "it is closed, and another consumer has all messages"


@abuse
def no_acks(tenant):
    receive(fill(tenant, "work", 70_000, b"x"), "work", 70_000)
    return "one consumer holds 70,000 messages"


@abuse
def many_leases(tenant):
    channel = tenant.channel()
    queues = bind_queues(channel, 30, "amq.direct", "a")
    channel.queue_declare("other", durable=True)
    channel.queue_bind("other", "amq.direct", "b")
    # With gaps between them, each message needs a lease of its own.
    tenant.raw_channel().sendall((message("amq.direct", "a") + message("amq.direct", "b")) * 60_000)
    wait_for_lengths(channel, {"other": 60_000})

    reader = tenant.raw_channel(*(spec.Basic.Consume(0, queue) for queue in queues))
    reader.settimeout(2)
    deadline = time.monotonic() + 2 * FLOOD_S
    with contextlib.suppress(TimeoutError):
        while time.monotonic() < deadline:
            assert reader.recv(1 << 20), "the consumer was closed"

    receive(tenant.channel(), "other", 1_000, auto_ack=True)
    return f"without acks, {sum(length(channel, queue) for queue in queues):,} of 1,800,000 messages stay in their queues"


@abuse
def full_buffers(tenant):
    for number in range(4):
        fill(tenant, f"large{number}", 1, bytes(15_000_000))
        tenant.raw_channel(spec.Basic.Consume(0, f"large{number}"))
    channel = fill(tenant, "work", 300, bytes(32_000))

    read_until(tenant.raw_channel(spec.Basic.Consume(0, "work", "stuck")), b"stuck")
    time.sleep(5)
    assert length(channel, "work") > 200, "the consumer has kept messages for which the node has no room"
    return "a consumer that waits for buffers releases its messages"


@abuse
def large_fanout(tenant):
    channel = tenant.channel()
    channel.confirm_delivery()
    consumers = [
        tenant.raw_channel(spec.Basic.Consume(0, queue, no_ack=True)) for queue in bind_queues(channel, 50, "amq.fanout")
    ]

    channel.basic_publish("amq.fanout", "", bytes(15 << 20) + b"the end")
    time.sleep(2)
    with ThreadPoolExecutor(len(consumers)) as threads:
        assert all(threads.map(lambda consumer: read_until(consumer, b"the end"), consumers)), "a consumer was closed"
    return "50 busy consumers receive 15 MiB each"


@abuse
def long_bindings(tenant):
    channel = fill(tenant, "work", 1, b"x")
    queues = bind_queues(channel, 10, "amq.direct")
    count = count_until_refused(lambda n: channel.queue_bind(queues[n % 10], "amq.topic", f"{n}.*" + "." * 245), range(50_000))

    channel = tenant.channel()
    channel.queue_declare("work", durable=True)
    receive(channel, "work", 1)
    channel.basic_consume("amq.rabbitmq.reply-to", print, auto_ack=True)
    return f"refused after {count:,}, and a consumer can still declare and drain"


@abuse
def many_queues(tenant):
    def declare(thread):
        channel = tenant.channel()
        return count_until_refused(lambda n: channel.queue_declare(f"{thread}-{n}", durable=True), range(100_000))

    with ThreadPoolExecutor(16) as threads:
        return f"refused after {sum(threads.map(declare, range(16))):,}"


@abuse
def dead_letter_storm(tenant):
    channel = tenant.channel()
    queues = bind_queues(channel, 12, "amq.fanout", arguments={"x-message-ttl": 10, "x-dead-letter-exchange": "amq.fanout"})
    channel.basic_publish("amq.fanout", "", b"one message")
    time.sleep(2 * FLOOD_S)

    for queue in queues:
        channel.queue_delete(queue)
    fill(tenant, "work", 1, b"x")
    return "it ends when its queues are deleted"


@abuse
def wildcards(tenant):
    channel = tenant.channel()
    channel.queue_declare("noise", durable=True)
    count = count_until_refused(
        lambda key: channel.queue_bind("noise", "amq.topic", ".".join(key) + ".#.z"), itertools.product(*WILDCARD_WORDS)
    )

    channel = tenant.channel()
    bind_queues(channel, 1, "amq.topic", "#")
    tenant.raw_channel().sendall(b"".join(message("amq.topic", f"a.b.c.d.e.f.g.h.i.j.{n}") for n in range(1_000)))
    wait_for_lengths(channel, {"q0": 1_000})
    return f"refused after {count:,}, and no publish fails"


@abuse
def sudden_bindings(tenant):
    channel = tenant.channel()
    channel.queue_declare("noise", durable=True)
    channel.exchange_declare("hub", "fanout")
    for number, key in enumerate(itertools.islice(itertools.product(*WILDCARD_WORDS), 0, None, 30)):
        exchange = f"expensive{number % 10}"
        channel.exchange_declare(exchange, "topic")
        channel.exchange_bind(exchange, "hub")
        channel.queue_bind("noise", exchange, ".".join(key) + ".#.z")
    bind_queues(channel, 1, "amq.topic", "#")

    # The binding and the messages are sent at the same moment, so the node sizes its batches before it knows the binding.
    binder = tenant.raw_channel()
    publisher = tenant.raw_channel()
    messages = b"".join(message("amq.topic", f"a.b.c.d.e.f.g.h.i.j.{n}") for n in range(1_000))
    for round in range(1, 4):
        binder.sendall(methods([spec.Exchange.Bind(0, "hub", "amq.topic", "#")]))
        publisher.sendall(messages)

        wait_for_lengths(channel, {"q0": round * 1_000})
        channel.exchange_unbind("hub", "amq.topic", "#")

    return "exchanges with 2,000 complex patterns come and go, and no publish fails"


@abuse
def slow_searches(tenant):
    channel = tenant.channel()
    for number in range(1_000):
        channel.queue_declare(f"{number:0250}", durable=True)

    path = f"queues/{tenant.name}?use_regex=true&name={urllib.parse.quote(SLOW_PATTERN)}"
    with ThreadPoolExecutor(8) as threads:
        statuses = set(threads.map(lambda _: tenant.request("GET", path).status, range(16)))
    return f"16 searches end with {sorted(statuses)}"


@abuse
def slow_policies(tenant):
    policy = {"pattern": SLOW_PATTERN, "definition": {"max-length": 1}}
    count = sum(tenant.request("PUT", f"policies/{tenant.name}/{n}", policy).status < 300 for n in range(100))
    assert 0 < count < 100, f"{count} policies were accepted"

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda n: tenant.channel().queue_declare(f"{n:0250}", durable=True), range(40)))
    return f"refused after {count}"


@abuse
def login_storm(tenant):
    time.sleep(1)  # All nodes must know the new user.
    started_at = time.monotonic()
    clients = [tenant.start_login(f"127.1.{n // 250}.{1 + n % 250}", node=n % 3) for n in range(5_000)]
    assert all(read_until(client, OPEN_OK) for client in clients), "a login has failed"

    seconds = time.monotonic() - started_at
    assert seconds < 10 or not tenant.judges_time, f"the logins took {seconds:.1f} s"
    return f"5,000 addresses log in within {seconds:.1f} s"


@abuse
def old_passwords(tenant):
    for _ in range(5):
        old = [tenant.start_login(password="old") for _ in range(300)]
        tenant.raw_channel()
        assert not any(read_until(client, OPEN_OK) for client in old), "a wrong password was accepted"
    return "the right password works among 1,500 wrong logins"


@abuse
def large_publishes(tenant):
    tenant.channel().queue_declare("work", durable=True, arguments={"x-max-length": 1_000})
    flood([tenant.raw_channel() for _ in range(50)], message("", "work", bytes(100_000)), FLOOD_S)
    return "50 connections publish 100 kB without confirms"


@abuse
def wide_backlog(tenant):
    channel = tenant.channel()
    bind_queues(channel, 500, "amq.fanout", arguments={"x-max-priority": 9})
    flood(
        [tenant.raw_channel() for _ in range(4)], b"".join(message("amq.fanout", "", priority=n % 9) for n in range(999)), FLOOD_S
    )
    return f"500 priority queues have {length(channel, 'q0'):,} messages each"


@abuse
def large_lists(tenant):
    channel = tenant.channel()
    channel.queue_declare("work", durable=True)
    with contextlib.suppress(pika.exceptions.ChannelClosedByBroker):
        for count in range(1, 5_001):
            channel.queue_bind("work", "amq.headers", arguments={f"{count}-{header}": "x" * 200 for header in range(10)})

    with ThreadPoolExecutor(16) as threads:
        statuses = set(threads.map(lambda _: tenant.request("GET", f"bindings/{tenant.name}").status, range(16)))
    return f"16 lists of {count:,} large bindings end with {sorted(statuses)}"


@abuse
def many_consumers(tenant):
    queues = bind_queues(tenant.channel(), 50, "amq.direct")
    consumes = methods(spec.Basic.Consume(0, queue, nowait=True) for queue in queues)
    flood([tenant.raw_channel() for _ in range(200)], consumes, FLOOD_S)
    return "200 connections add consumers"
