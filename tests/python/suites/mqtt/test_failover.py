"""Runs three client libraries while each node is killed in turn.

Each client subscribes once, in a persistent session, and publishes numbers to itself with QoS 1. It prints "confirmed N" and
"received N". Every confirmed number must arrive.
"""

import contextlib
from pathlib import Path

from cluster import Failure, eventually
from dev import running

HERE = Path(__file__).resolve().parent
COMMANDS = {
    "paho-mqtt": [HERE / "../../examples/mqtt/.venv/bin/python", "-u", HERE / "clients/client.py"],
    "paho-go": [HERE / "clients/client"],
    "mqtt.js": ["node", HERE / "clients/client.mjs"],
}

# The messages that each client must publish after each kill.
PROGRESS = 50


def check_failover(cluster):
    addresses = [node.addresses["mqtt"] for node in cluster.nodes]

    with contextlib.ExitStack() as stack:
        outputs = {name: cluster.directory / f"{name}.out" for name in COMMANDS}
        for name, command in COMMANDS.items():
            output = stack.enter_context(open(outputs[name], "w"))
            stack.enter_context(running([*command, cluster.password, *addresses], cluster.directory / f"{name}.log", stdout=output))

        wait_for_progress(outputs)
        for node in cluster.nodes:
            node.kill()
            wait_for_progress(outputs)
            node.start()
            cluster.wait_until_healthy()

        for name, output in outputs.items():
            confirmed = numbers(output, "confirmed")
            eventually(lambda: expect_received(name, confirmed, output))
            print(f"{name} received all {len(confirmed)} confirmed messages while each node was killed")


def numbers(output, word):
    # The last line may be incomplete.
    *lines, _ = output.read_text().split("\n")
    return {int(line.split()[1]) for line in lines if line.startswith(word)}


def wait_for_progress(outputs):
    wanted = {name: len(numbers(output, "confirmed")) + PROGRESS for name, output in outputs.items()}

    def check():
        for name, output in outputs.items():
            if len(numbers(output, "confirmed")) < wanted[name]:
                raise Failure(f"{name} does not continue")

    eventually(check)


def expect_received(name, confirmed, output):
    if missing := confirmed - numbers(output, "received"):
        raise Failure(f"{name} lost {len(missing)} confirmed messages; the first is {min(missing)}")
