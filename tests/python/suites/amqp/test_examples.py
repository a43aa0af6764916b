"""Runs the programs of `examples/amqp` while leaders are killed, and checks that every confirmed message arrives."""

import contextlib
import subprocess
from pathlib import Path

from cluster import Failure, eventually

EXAMPLES = Path(__file__).resolve().parents[2] / "examples" / "amqp"
COMMANDS = {
    "go": [EXAMPLES / "go/example"],
    "python": [EXAMPLES / "python/.venv/bin/python", EXAMPLES / "python/example.py"],
    "node": ["node", EXAMPLES / "node/example.mjs"],
    "java": ["java", "-jar", EXAMPLES / "java/target/example.jar"],
}

# More messages than a publisher can send, so that each kill hits it in mid-run.
ENDLESS = 1_000_000_000
# The messages that each example must publish and consume before and after each kill.
PROGRESS = 200


def check_failover(cluster, languages):
    own_node, other_node, _ = cluster.nodes
    # The programs connect to the first URL.
    urls = [node.url for node in cluster.nodes]

    with contextlib.ExitStack() as stack:
        examples = [Example(language, urls, cluster.directory, stack) for language in languages]
        wait_for_progress(examples)

        print("Killing the leader while the examples are connected to another node", flush=True)
        kill_as_leader(cluster, other_node)
        wait_for_progress(examples)
        for example in examples:
            example.check_undisturbed()

        other_node.start()
        cluster.wait_until_healthy()

        print("Killing the leader while the examples are connected to it", flush=True)
        kill_as_leader(cluster, own_node)
        wait_for_progress(examples)
        for example in examples:
            example.publisher.stop()
        for example in examples:
            example.check_recovered()


def kill_as_leader(cluster, node, namespace="default"):
    eventually(lambda: cluster.make_leader(node, namespace))
    node.kill()


def wait_for_progress(examples):
    """Waits until each consumer has received a message that is PROGRESS messages newer than the last confirmed one."""
    targets = {example: len(example.publisher.numbers()) + PROGRESS for example in examples}
    for example, target in targets.items():
        eventually(lambda: example.check_reached(target))


class Example:
    """The publisher and the consumer of one language, with a queue of their own."""

    def __init__(self, language, urls, directory, stack):
        self.language = language
        command = COMMANDS[language]
        queue = f"numbers.{language}"

        self.consumer = Program([*command, "consume", queue, *urls], directory / f"{language}-consumer")
        stack.callback(self.consumer.stop)
        self.publisher = Program([*command, "publish", queue, str(ENDLESS), *urls], directory / f"{language}-publisher")
        stack.callback(self.publisher.stop)

    def check_reached(self, target):
        highest = max(self.consumer.numbers(), default=0)
        if highest < target:
            confirmed = len(self.publisher.numbers())
            raise Failure(f"{self.language} is stuck before message {target}: {confirmed} confirmed, {highest} received")

    def check_undisturbed(self):
        """Checks that the programs kept their connections, and that each message arrived once and in order."""
        for program in (self.publisher, self.consumer):
            if program.has_reconnected():
                raise Failure(f"{program.name} lost its connection, although its node was not killed")

        for expected, received in enumerate(self.consumer.numbers(), start=1):
            if received != expected:
                raise Failure(f"{self.consumer.name} received message {received} instead of {expected}")

    def check_recovered(self):
        """Checks that the programs reconnected, and that every confirmed message arrives."""
        for program in (self.publisher, self.consumer):
            if not program.has_reconnected():
                raise Failure(f"{program.name} did not reconnect, so it was not connected to the killed node")

        confirmed = self.publisher.numbers()
        if confirmed != list(range(1, len(confirmed) + 1)):
            raise Failure(f"{self.publisher.name} skipped or repeated a number")
        eventually(lambda: self._check_received(confirmed))

        received = self.consumer.numbers()
        duplicates = len(received) - len(set(received))
        print(f"{self.language}: all {len(confirmed)} confirmed messages arrived, with {duplicates} duplicates")

    def _check_received(self, numbers):
        missing = set(numbers) - set(self.consumer.numbers())
        if missing:
            raise Failure(f"{self.language} lost {len(missing)} confirmed messages; the first is {min(missing)}")


class Program:
    """A running example. Its output goes to PATH.out, and its errors go to PATH.log."""

    def __init__(self, command, path):
        self.name = path.name
        self._output = path.with_suffix(".out")
        self._log = path.with_suffix(".log")

        with open(self._output, "w") as output, open(self._log, "w") as log:
            self._process = subprocess.Popen(command, stdout=output, stderr=log)

    def numbers(self):
        """Returns the numbers in lines such as "confirmed 7"."""
        # The last line may be incomplete.
        *lines, _ = self._output.read_text().split("\n")
        return [int(line.split()[1]) for line in lines]

    def has_reconnected(self):
        return "reconnecting" in self._log.read_text()

    def stop(self):
        self._process.kill()
        self._process.wait()
