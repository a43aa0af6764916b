"""Runs the application of one framework while nodes are killed and restarted, and checks that every confirmed task runs.

An application has a worker and a publisher, which find the nodes in the variable AMQP_URLS, separated by commas.
The worker prints "ready" when it consumes, and "ran N" for each task. The publisher sends the tasks 1, 2, 3 and so on until it
is killed. For each task it prints "confirmed N", or "failed N" if the framework reported an error.
"""

import contextlib
import os
import signal
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from cluster import ENVIRONMENT, Failure, eventually
from failover import kill_as_leader

HERE = Path(__file__).resolve().parent

# The tasks that must be confirmed and run after each fault. They take about a second.
PROGRESS = 50
# The time limit for all further checks of an application. They take about 20 seconds.
CHECKS_DEADLINE_S = 180


@dataclass
class Framework:
    """The commands of an application. They run in its directory."""

    directory: str
    worker: str
    publisher: str
    # Further checks, which run before and after the faults.
    checks: str = ""
    variables: dict = field(default_factory=dict)
    # Such an application can resume only when the first node has restarted.
    uses_one_address: bool = False


FRAMEWORKS = {
    "celery": Framework(
        directory="celery",
        worker=".venv/bin/celery --app=tasks worker --autoscale=4,1",
        publisher=".venv/bin/python publisher.py",
        checks=".venv/bin/python checks.py",
        variables={"QUEUE_TYPE": "classic"},
    ),
    "celery-quorum": Framework(
        directory="celery",
        # Celery does not support --autoscale with quorum queues.
        worker=".venv/bin/celery --app=tasks worker --concurrency=2",
        publisher=".venv/bin/python publisher.py",
        checks=".venv/bin/python checks.py",
        variables={"QUEUE_TYPE": "quorum"},
    ),
    "dramatiq": Framework(
        directory="dramatiq",
        worker=".venv/bin/dramatiq app --processes=1 --threads=16",
        publisher=".venv/bin/python app.py",
    ),
    "spring": Framework(
        directory="spring",
        worker="java -jar target/app.jar --spring.profiles.active=worker",
        publisher="java -jar target/app.jar --spring.profiles.active=publisher",
    ),
    "nestjs": Framework(directory="nestjs", worker="node worker.mjs", publisher="node publisher.mjs"),
    "watermill": Framework(directory="watermill", worker="./app worker", publisher="./app publisher", uses_one_address=True),
}


def check_framework(cluster, name):
    with contextlib.ExitStack() as stack:
        application = Application(name, cluster, stack)
        application.wait_for_progress()
        application.run_checks()

        kill_leaders(cluster, application)
        restart_in_turn(cluster, application)

        application.publisher.stop()
        application.check_all_ran()
        application.run_checks()


def kill_leaders(cluster, application):
    # The programs connect to the first URL.
    own_node, other_node, _ = cluster.nodes

    application.report("killing the leader while the application is connected to another node")
    kill_as_leader(cluster, other_node)
    application.wait_for_progress()
    start_again(other_node)

    application.report("killing the leader while the application is connected to it")
    kill_as_leader(cluster, own_node)
    if not application.framework.uses_one_address:
        application.wait_for_progress()
    start_again(own_node)
    application.wait_for_progress()


def restart_in_turn(cluster, application):
    for node in cluster.nodes:
        application.report(f"restarting node {node.number}")
        node.stop()
        start_again(node)
        application.wait_for_progress()


def start_again(node):
    node.start()
    node.cluster.wait_until_healthy()


class Application:
    """The running worker and publisher of one framework."""

    def __init__(self, name, cluster, stack):
        self.name = name
        self.framework = FRAMEWORKS[name]
        self._cluster = cluster
        self._stack = stack

        self.worker = self._start("worker", self.framework.worker)
        # Tasks would be unroutable until the worker has declared its queue.
        eventually(self._check_ready)
        self.publisher = self._start("publisher", self.framework.publisher)

    def report(self, text):
        print(f"{self.name}: {text}", flush=True)

    def wait_for_progress(self):
        """Waits until PROGRESS tasks that are published from now on are confirmed and have run."""
        newest = max(self.publisher.numbers("confirmed"), default=0)
        eventually(lambda: self._check_progress(newest))

    def run_checks(self):
        if not self.framework.checks:
            return

        checks = self._start("checks", self.framework.checks)
        has_passed = checks.succeeds_within(CHECKS_DEADLINE_S)
        for line in checks.lines():
            self.report(line)

        if not has_passed:
            raise Failure(f"the further checks of {self.name} did not pass")

    def check_all_ran(self):
        confirmed = self.publisher.numbers("confirmed")
        eventually(lambda: self._check_ran(confirmed))

        ran = self.worker.numbers("ran")
        duplicates = len(ran) - len(set(ran))
        failed = len(self.publisher.numbers("failed"))
        self.report(f"all {len(confirmed)} confirmed tasks ran, with {duplicates} duplicates; {failed} publishes failed")

    def _start(self, role, command):
        urls = ",".join(node.url for node in self._cluster.nodes)
        environment = {**ENVIRONMENT, **self.framework.variables, "AMQP_URLS": urls, "PYTHONDONTWRITEBYTECODE": "1"}

        program = Program(command, HERE / self.framework.directory, environment, self._cluster.directory / role)
        self._stack.callback(program.stop)
        return program

    def _check_ready(self):
        if "ready" not in self.worker.lines():
            raise Failure(f"the worker of {self.name} did not become ready")

    def _check_progress(self, newest):
        confirmed = {number for number in self.publisher.numbers("confirmed") if number > newest}
        ran = confirmed.intersection(self.worker.numbers("ran"))
        if len(ran) < PROGRESS:
            raise Failure(f"{self.name} is stuck after task {newest}: {len(confirmed)} more were confirmed, and {len(ran)} ran")

    def _check_ran(self, numbers):
        missing = set(numbers) - set(self.worker.numbers("ran"))
        if missing:
            raise Failure(f"{self.name} did not run {len(missing)} confirmed tasks; the first is {min(missing)}")


class Program:
    """A running command and its child processes. Their output goes to PATH.out, and their errors go to PATH.log."""

    def __init__(self, command, directory, environment, path):
        self._output = path.with_suffix(".out")
        self._is_stopped = False

        with open(self._output, "w") as output, open(path.with_suffix(".log"), "w") as log:
            self._process = subprocess.Popen(
                command.split(), cwd=directory, env=environment, stdout=output, stderr=log, start_new_session=True
            )

    def lines(self):
        # The last line may be incomplete.
        return self._output.read_text().split("\n")[:-1]

    def numbers(self, word):
        """Returns the numbers in lines such as "confirmed 7" that begin with `word`."""
        return [int(line.split()[1]) for line in self.lines() if line.startswith(f"{word} ")]

    def succeeds_within(self, seconds):
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(seconds)

        self.stop()
        return self._process.returncode == 0

    def stop(self):
        if self._is_stopped:
            return
        self._is_stopped = True

        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
