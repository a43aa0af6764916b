"""Runs RabbitMQ's Go and Java clients while leaders are killed.

The arguments of a program are a queue and the URLs of the nodes. It publishes each number once, and prints "accepted N",
"rejected N", "released N" or "unknown N". It also consumes the queue, and prints "received N". The consumer is slow and the queue
is short, so many messages are rejected.
"""

import pika
import pytest

from support.program import Program
from support.waiting import eventually

from . import programs

QUEUE_ARGUMENTS = {"x-queue-type": "quorum", "x-max-length": 50, "x-overflow": "reject-publish"}
# Each node is killed twice, so each client loses its own node as well as others.
ROUNDS = 2
# The messages of each client that must be accepted, and that must be rejected, after each kill.
PROGRESS = 100

pytestmark = [pytest.mark.slow, pytest.mark.needs("go", "java")]


@pytest.fixture
def clients(cluster, tmp_path, cleanup):
    commands = {"go": programs.go("failover"), "java": programs.java("Failover")}
    urls = [node.url for node in cluster.nodes]

    with pika.BlockingConnection(pika.URLParameters(urls[0])) as connection:
        for name in commands:
            connection.channel().queue_declare(name, durable=True, arguments=QUEUE_ARGUMENTS)

    return [cleanup.enter_context(Program([*command, name, *urls], tmp_path / name)) for name, command in commands.items()]


def test_outcomes_stay_true_while_leaders_are_killed(cluster, clients):
    wait_for_progress(clients)
    for node in cluster.nodes * ROUNDS:
        cluster.kill_as_leader(node)
        wait_for_progress(clients)
        node.start()
        cluster.wait_until_healthy()

    for client in clients:
        check_outcomes(client)


def wait_for_progress(clients):
    targets = {(client, word): len(client.numbers(word)) + PROGRESS for client in clients for word in ("accepted", "rejected")}

    def check():
        for (client, word), target in targets.items():
            assert len(client.numbers(word)) >= target, f"{client.name} has too few new messages that are {word}"

    eventually(check)


def check_outcomes(client):
    accepted = set(client.numbers("accepted"))

    def check_received():
        missing = accepted - set(client.numbers("received"))
        assert not missing, f"{client.name} lost {len(missing)} accepted messages; the first is {min(missing)}"

    eventually(check_received)

    rejected = set(client.numbers("rejected"))
    delivered = rejected.intersection(client.numbers("received"))
    assert not delivered, f"{client.name} received {len(delivered)} rejected messages; the first is {min(delivered)}"
    assert not client.numbers("released"), f"{client.name} had unroutable messages, although its queue exists"

    unknown = len(client.numbers("unknown"))
    print(f"{client.name} received all {len(accepted)} accepted and none of {len(rejected)} rejected; {unknown} had no outcome")
