"""Runs three client libraries while each node is killed in turn.

Each client subscribes once, in a persistent session, and publishes numbers to itself with QoS 1. It prints "confirmed N" and
"received N". Every confirmed number must arrive.
"""

import signal
import sys
from pathlib import Path

import pytest

from support import tools
from support.program import Program
from support.waiting import eventually

HERE = Path(__file__).resolve().parent
COMMANDS = {
    "paho-mqtt": [sys.executable, "-u", HERE / "clients/client.py"],
    "paho-go": [HERE / "clients/client"],
    "mqtt.js": ["node", HERE / "clients/client.mjs"],
}

# The messages that each client must publish after each kill.
PROGRESS = 50

pytestmark = [pytest.mark.slow, pytest.mark.needs("go", "node", "chromium")]


@pytest.fixture
def clients(cluster, tmp_path, cleanup):
    tools.build("go", HERE / "clients")
    arguments = [cluster.password, *(node.addresses["mqtt"] for node in cluster.nodes)]

    return [
        cleanup.enter_context(Program([*command, *arguments], tmp_path / name, stop_signal=signal.SIGTERM))
        for name, command in COMMANDS.items()
    ]


def test_libraries_lose_no_message_while_each_node_is_killed(cluster, clients):
    wait_for_progress(clients)
    for node in cluster.nodes:
        node.kill()
        wait_for_progress(clients)
        node.start()
        cluster.wait_until_healthy()

    for client in clients:
        confirmed = confirmed_by(client)
        eventually(lambda: check_received(client, confirmed))
        print(f"{client.name} received all {len(confirmed)} confirmed messages")


def confirmed_by(client):
    return set(client.numbers("confirmed"))


def wait_for_progress(clients):
    targets = {client: len(confirmed_by(client)) + PROGRESS for client in clients}

    def check():
        for client, target in targets.items():
            assert len(confirmed_by(client)) >= target, f"{client.name} does not continue"

    eventually(check)


def check_received(client, confirmed):
    missing = confirmed - set(client.numbers("received"))
    assert not missing, f"{client.name} lost {len(missing)} confirmed messages; the first is {min(missing)}"
