"""Runs the programs of `examples/amqp` while leaders are killed, and checks that every confirmed message arrives."""

import sys

import pytest

from support import tools
from support.environment import ROOT
from support.program import Program
from support.waiting import eventually

EXAMPLES = ROOT / "examples/amqp"
COMMANDS = {
    "go": [EXAMPLES / "go/example"],
    "python": [sys.executable, EXAMPLES / "python/example.py"],
    "node": ["node", EXAMPLES / "node/example.mjs"],
    "java": ["java", "-jar", EXAMPLES / "java/target/example.jar"],
}

# More messages than a publisher can send, so that each kill hits it in mid-run.
ENDLESS = 1_000_000_000
# The messages that each example must publish and consume before and after each kill.
PROGRESS = 200


@pytest.fixture
def languages(pytestconfig):
    """Builds the selected examples whose tools are available, and returns their languages."""
    selected = pytestconfig.getoption("language") or COMMANDS
    available = [language for language in selected if tools.is_available(language)]
    if not available:
        tools.require(*selected)

    for language in available:
        # The Python example runs in the environment of the tests.
        if language != "python":
            tools.build(language, EXAMPLES / language)
    return available


@pytest.mark.parametrize("language", [pytest.param(name, marks=pytest.mark.needs(name)) for name in ("go", "node", "java")])
def test_example_builds(language):
    tools.build(language, EXAMPLES / language)


def test_examples_lose_no_message_while_leaders_are_killed(cluster, languages, cleanup):
    """All languages share one test, so that they wait for the same two failovers."""
    own_node, other_node, _ = cluster.nodes
    # The programs connect to the first URL.
    urls = [node.url for node in cluster.nodes]

    examples = [Example(language, urls, cluster.directory, cleanup) for language in languages]
    wait_for_progress(examples)

    print("Killing the leader while the examples are connected to another node", flush=True)
    cluster.kill_as_leader(other_node)
    wait_for_progress(examples)
    for example in examples:
        example.check_undisturbed()

    other_node.start()
    cluster.wait_until_healthy()

    print("Killing the leader while the examples are connected to it", flush=True)
    cluster.kill_as_leader(own_node)
    wait_for_progress(examples)
    for example in examples:
        example.publisher.stop()
    for example in examples:
        example.check_recovered()


def wait_for_progress(examples):
    """Waits until each consumer has received a message that is PROGRESS messages newer than the last confirmed one."""
    targets = {example: len(example.publisher.numbers("confirmed")) + PROGRESS for example in examples}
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
        highest = max(self.consumer.numbers("received"), default=0)
        if highest < target:
            confirmed = len(self.publisher.numbers("confirmed"))
            raise AssertionError(f"{self.language} is stuck before message {target}: {confirmed} confirmed, {highest} received")

    def check_undisturbed(self):
        """Checks that the programs kept their connections, and that each message arrived once and in order."""
        for program in (self.publisher, self.consumer):
            assert not has_reconnected(program), f"{program.name} lost its connection, although its node was not killed"

        for expected, received in enumerate(self.consumer.numbers("received"), start=1):
            assert received == expected, f"{self.consumer.name} received message {received} instead of {expected}"

    def check_recovered(self):
        """Checks that the programs reconnected, and that every confirmed message arrives."""
        for program in (self.publisher, self.consumer):
            assert has_reconnected(program), f"{program.name} did not reconnect, so it was not connected to the killed node"

        confirmed = self.publisher.numbers("confirmed")
        assert confirmed == list(range(1, len(confirmed) + 1)), f"{self.publisher.name} skipped or repeated a number"
        eventually(lambda: self._check_received(confirmed))

        received = self.consumer.numbers("received")
        duplicates = len(received) - len(set(received))
        print(f"{self.language}: all {len(confirmed)} confirmed messages arrived, with {duplicates} duplicates")

    def _check_received(self, numbers):
        missing = set(numbers) - set(self.consumer.numbers("received"))
        assert not missing, f"{self.language} lost {len(missing)} confirmed messages; the first is {min(missing)}"


def has_reconnected(program):
    return "reconnecting" in program.log.read_text()
