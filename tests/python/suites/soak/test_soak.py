"""Runs all protocols and a shovel together against three nodes, while one node at a time is killed or frozen.

- After each fault, every stream must continue, and all its earlier messages must arrive before the next fault.
- At the end, every confirmed message has arrived unchanged, and the queues are empty.
- The shovel stores each message exactly once and in order.
- Memory and disk use stay level, as usage.py defines it.
"""

import contextlib
import itertools
import json
import logging
import time

import pytest

from support.cluster import ALLOW_LOCAL_LINKS
from support.user import EVERYTHING, User
from support.waiting import eventually

from . import clients
from .clients import TOPIC, Client
from .stream import Stream
from .usage import DISK_TOLERANCE_BYTES, MEMORY_TOLERANCE_BYTES, MIB, WARM_UP_BYTES, Sample, Usage, disk_bytes, mebibytes

# The name of the shovel, of its stream, and of the queues at both of its ends.
SHOVEL = "shovel"
# The virtual host at the shovel's destination.
ARCHIVE = "archive"

# The publisher and the consumer of each stream. Only HTTP and gRPC can tell the shovel's duplicates from their own.
ROUTES = {
    "amqp-to-amqp": (clients.publish_amqp, clients.consume_amqp),
    "amqp-to-mqtt": (clients.publish_amqp, clients.consume_mqtt),
    "mqtt-to-grpc": (clients.publish_mqtt, clients.consume_grpc),
    "grpc-to-http": (clients.publish_grpc, clients.consume_http),
    SHOVEL: (clients.publish_http, clients.consume_grpc),
}
# An MQTT consumer has a session instead of a queue.
QUEUES = [name for name, (_publish, consume) in ROUTES.items() if consume is not clients.consume_mqtt]

# Longer than the timeouts of all clients and of the nodes' sessions.
OUTAGE_S_MAX = 30
# Longer than an outage, after which a frozen node can still store an old request. The IDs stop growing within the warm-up.
MESSAGE_ID_WINDOW = "3m"
SAMPLE_INTERVAL_S = 1

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(ALLOW_LOCAL_LINKS, has_tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def soak(cluster, pytestconfig):
    """A finished run, in which every stream has continued after each fault."""
    handler = logging.FileHandler(cluster.directory / "clients.log")
    handler.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
    clients.log.addHandler(handler)
    logging.getLogger("pika").setLevel(logging.CRITICAL)

    soak = Soak(cluster, pytestconfig.option)
    soak.run()
    return soak


@pytest.mark.parametrize("name", ROUTES)
def test_every_confirmed_message_arrives(soak, name):
    stream = soak.streams[name]

    soak.wait_for(lambda: stream.check_arrived(stream.confirmed))
    print(stream.summary())


def test_queues_drain_and_the_shovel_stores_each_message_once_and_in_order(cluster, soak):
    # A late duplicate from the shovel would still be in a queue.
    soak.wait_for(lambda: check_settled(cluster))
    soak.streams[SHOVEL].check_stored_once_in_order()


def test_memory_and_disk_use_stay_level(soak):
    print(soak.memory.summary())
    print(soak.disk.summary())

    if soak.warm_up_bytes < WARM_UP_BYTES:
        pytest.skip(
            f"the first third published {soak.warm_up_bytes // MIB} MiB, and the warm-up needs "
            f"{WARM_UP_BYTES // MIB} MiB; memory and disk use were not judged"
        )

    soak.memory.check_level()
    soak.disk.check_level()


class Soak:
    def __init__(self, cluster, options):
        self.cluster = cluster
        self.options = options
        self.streams = {name: Stream(name, options.payload_bytes, ARCHIVE if name == SHOVEL else "/") for name in ROUTES}
        self.publishers = []
        self.consumers = []
        self.memory = Usage("memory", MEMORY_TOLERANCE_BYTES)
        self.disk = Usage("disk use", DISK_TOLERANCE_BYTES)
        self.warm_up_bytes = 0
        self.started_at = None

    def run(self):
        create_topology(self.cluster)
        self.start_clients()
        self.started_at = time.monotonic()

        interval_s = self.options.fault_interval
        for due_s, fault in zip(range(interval_s, self.options.duration, interval_s), faults(self.cluster)):
            counts = self.next_counts()
            self.watch(until_s=due_s)
            self.check_progress(counts)
            self.inject(*fault)

        counts = self.next_counts()
        self.watch(until_s=self.options.duration)
        self.check_progress(counts)

        self.stop_publishers()

    def start_clients(self):
        """Starts the consumer and the publisher of each stream on different nodes."""
        nodes = self.cluster.nodes

        for index, (name, (publish, consume)) in enumerate(ROUTES.items()):
            stream = self.streams[name]
            self.consumers.append(Client(consume, stream, rotated(nodes, index)))
            self.consumers[-1].start()
            if consume is clients.consume_mqtt:
                eventually(stream.check_subscribed)

            self.publishers.append(Client(publish, stream, rotated(nodes, index + 1)))
            self.publishers[-1].start()

    def elapsed_s(self):
        return time.monotonic() - self.started_at

    def watch(self, until_s, absent=None):
        """Lets the clients work, and measures all nodes except the absent one."""
        while (now_s := self.elapsed_s()) < min(until_s, self.options.duration):
            self.check_clients()

            third = int(3 * now_s / self.options.duration)
            if third == 0:
                self.warm_up_bytes = sum(stream.confirmed for stream in self.streams.values()) * self.options.payload_bytes

            for node in self.cluster.nodes:
                if node is not absent:
                    self.memory.samples.append(Sample(third, node.number, node.memory_bytes()))
                    self.disk.samples.append(Sample(third, node.number, disk_bytes(node.data_directory)))
            time.sleep(SAMPLE_INTERVAL_S)

    def inject(self, outage, node, vhost):
        if vhost:
            eventually(lambda: self.cluster.make_leader(node, vhost))
        role = f", the leader of {vhost}," if vhost else ""
        print(f"{self.elapsed_s():5.0f} s: node {node.number}{role} is {outage.__name__}")

        with outage(node):
            self.watch(self.elapsed_s() + min(OUTAGE_S_MAX, self.options.fault_interval / 2), absent=node)

    def next_counts(self):
        """Returns a number of messages for each stream that includes one which is not published yet."""
        return {stream: stream.confirmed + 2 for stream in self.streams.values()}

    def check_progress(self, counts):
        self.cluster.wait_until_healthy()
        for stream, count in counts.items():
            self.wait_for(lambda: stream.check_arrived(count))

        nodes = self.cluster.nodes
        confirmed = sum(stream.confirmed for stream in counts)
        memory = mebibytes(node.memory_bytes() for node in nodes)
        disk = mebibytes(disk_bytes(node.data_directory) for node in nodes)
        print(f"{self.elapsed_s():5.0f} s: {confirmed} messages, memory {memory}, disk {disk}")

    def check_clients(self):
        for client in self.publishers + self.consumers:
            client.check()

    def wait_for(self, check):
        """Like `eventually`, but prefers to report the failure of a client, which is the likely cause."""
        try:
            eventually(check)
        finally:
            self.check_clients()

    def stop_publishers(self):
        for stream in self.streams.values():
            stream.is_publishing = False
        for publisher in self.publishers:
            publisher.wait()


def create_topology(cluster):
    admin = User(cluster)
    admin.put(f"vhosts/{ARCHIVE}")
    admin.put(f"permissions/{ARCHIVE}/admin", EVERYTHING)

    for name in QUEUES:
        cluster.run(f"queue create {name} {TOPIC} {name}")
    cluster.run(f"topic configure {TOPIC} --deduplication-window {MESSAGE_ID_WINDOW}")
    admin.put(f"queues/{ARCHIVE}/{SHOVEL}", {"durable": True})

    # The shovel connects to its destination over the network, as it would to another cluster.
    destinations = [f"{node.url}/{ARCHIVE}" for node in cluster.nodes]
    shovel = {"src-uri": "amqp://", "src-queue": SHOVEL, "dest-uri": destinations, "dest-queue": SHOVEL}
    admin.put(f"parameters/shovel/%2F/{SHOVEL}", {"value": shovel})


def check_settled(cluster):
    """Checks that the consumers have acked all messages, and that the cluster reports no problem."""
    queues = [("/", name) for name in QUEUES]

    for vhost, name in [*queues, (ARCHIVE, SHOVEL)]:
        counters = json.loads(cluster.run(f"queue describe {name} --vhost {vhost}"))["stats"]["counters"]
        backlog = counters["ready"] + counters["leased"] + counters["delayed"]
        assert not backlog, f"the queue {name} in {vhost} still has {backlog} messages"

    problems = json.loads(cluster.run("cluster status"))["problems"]
    assert not problems, f"the cluster reports problems: {problems}"


def faults(cluster):
    """Yields an outage, its node, and the virtual host that the node must lead at that moment, if any."""
    first, second, third = cluster.nodes
    # The third node is never killed, because a restart would hide a leak of memory.
    return itertools.cycle(
        [
            (killed, first, "/"),
            (frozen, third, "/"),
            (killed, second, ARCHIVE),
            (frozen, first, ARCHIVE),
            (killed, second, "/"),
            (frozen, third, None),
            (killed, first, None),
            (frozen, second, "/"),
        ]
    )


@contextlib.contextmanager
def killed(node):
    node.kill()
    yield
    node.start()


def frozen(node):
    return node.frozen()


def rotated(nodes, steps):
    steps %= len(nodes)
    return nodes[steps:] + nodes[:steps]
