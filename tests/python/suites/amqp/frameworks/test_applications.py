"""Runs the application of one framework while nodes are killed and restarted, and checks that every confirmed task runs.

An application has a worker and a publisher, which find the nodes in the variable AMQP_URLS, separated by commas.
The worker prints "ready" when it consumes, and "ran N" for each task. The publisher sends the tasks 1, 2, 3 and so on until it
is killed. For each task it prints "confirmed N", or "failed N" if the framework reported an error.
"""

import subprocess
from dataclasses import dataclass, field
from pathlib import Path

import pika
import pytest

from support import tools
from support.environment import ENVIRONMENT
from support.program import Program
from support.waiting import eventually

HERE = Path(__file__).resolve().parent

# The tasks that must be confirmed and run after each fault. They take about a second.
PROGRESS = 50
# The time limit for all further checks of an application. They take about 20 seconds.
CHECKS_DEADLINE_S = 180

pytestmark = pytest.mark.slow


@dataclass
class Framework:
    """The commands of an application. They run in its directory."""

    directory: str
    language: str
    worker: str
    publisher: str
    # Further checks, which run before and after the faults.
    checks: str = ""
    variables: dict = field(default_factory=dict)
    # Such an application can resume only when the first node has restarted.
    uses_one_address: bool = False
    # A queue that the test declares, because the framework cannot.
    existing_queue: str = ""


FRAMEWORKS = {
    "celery": Framework(
        directory="celery",
        language="python",
        worker=".venv/bin/celery --app=tasks worker --autoscale=4,1",
        publisher=".venv/bin/python publisher.py",
        checks=".venv/bin/python checks.py",
        variables={"QUEUE_TYPE": "classic"},
    ),
    "celery-quorum": Framework(
        directory="celery",
        language="python",
        # Celery does not support --autoscale with quorum queues.
        worker=".venv/bin/celery --app=tasks worker --concurrency=2",
        publisher=".venv/bin/python publisher.py",
        checks=".venv/bin/python checks.py",
        variables={"QUEUE_TYPE": "quorum"},
    ),
    "dramatiq": Framework(
        directory="dramatiq",
        language="python",
        worker=".venv/bin/dramatiq app --processes=1 --threads=16",
        publisher=".venv/bin/python app.py",
    ),
    "spring": Framework(
        directory="spring",
        language="java",
        worker="java -jar target/app.jar --spring.profiles.active=worker",
        publisher="java -jar target/app.jar --spring.profiles.active=publisher",
    ),
    "spring-amqp10": Framework(
        directory="spring-amqp10",
        language="java",
        worker="java -jar target/app.jar --spring.profiles.active=worker",
        publisher="java -jar target/app.jar --spring.profiles.active=publisher",
        existing_queue="tasks",
    ),
    "spring-amqp10-rabbitmq": Framework(
        directory="spring-amqp10-rabbitmq",
        language="java",
        worker="java -jar target/app.jar --spring.profiles.active=worker",
        publisher="java -jar target/app.jar --spring.profiles.active=publisher",
    ),
    "nestjs": Framework(directory="nestjs", language="node", worker="node worker.mjs", publisher="node publisher.mjs"),
    "watermill": Framework(
        directory="watermill", language="go", worker="./app worker", publisher="./app publisher", uses_one_address=True
    ),
}


@pytest.fixture
def cluster(start_cluster):
    with start_cluster() as cluster:
        yield cluster


@pytest.mark.parametrize("name", [pytest.param(name, marks=pytest.mark.needs(FRAMEWORKS[name].language)) for name in FRAMEWORKS])
def test_every_confirmed_task_runs(cluster, name, cleanup):
    tools.build(FRAMEWORKS[name].language, HERE / FRAMEWORKS[name].directory)
    if queue := FRAMEWORKS[name].existing_queue:
        with pika.BlockingConnection(pika.URLParameters(cluster.nodes[0].url)) as connection:
            connection.channel().queue_declare(queue, durable=True)

    application = Application(name, cluster, cleanup)
    application.wait_for_progress()
    application.run_checks()

    kill_leaders(cluster, application)
    restart_in_turn(cluster, application)

    application.publisher.stop()
    application.check_all_ran()
    application.run_checks()


@pytest.mark.needs("go")
def test_watermill_suite_passes(cluster):
    """Runs the tests that are part of Watermill's Go module, in the version that the application uses."""
    command = ["go", "test", "-short", "-count=1", "-parallel=8", "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"]
    environment = ENVIRONMENT | {"WATERMILL_TEST_AMQP_URI": cluster.nodes[0].url}

    with open(cluster.directory / "watermill-suite.log", "w") as log:
        subprocess.run(command, cwd=HERE / "watermill", env=environment, stdout=log, stderr=log, check=True)


def kill_leaders(cluster, application):
    # The programs connect to the first URL.
    own_node, other_node, _ = cluster.nodes

    application.report("killing the leader while the application is connected to another node")
    cluster.kill_as_leader(other_node)
    application.wait_for_progress()
    start_again(other_node)

    application.report("killing the leader while the application is connected to it")
    cluster.kill_as_leader(own_node)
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
        status = checks.wait(CHECKS_DEADLINE_S)
        for line in checks.lines():
            self.report(line)

        assert status == 0, f"the further checks of {self.name} did not pass"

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

        program = Program(command.split(), self._cluster.directory / role, cwd=HERE / self.framework.directory, env=environment)
        return self._stack.enter_context(program)

    def _check_ready(self):
        assert "ready" in self.worker.lines(), f"the worker of {self.name} did not become ready"

    def _check_progress(self, newest):
        confirmed = {number for number in self.publisher.numbers("confirmed") if number > newest}
        ran = confirmed.intersection(self.worker.numbers("ran"))
        assert len(ran) >= PROGRESS, (
            f"{self.name} is stuck after task {newest}: {len(confirmed)} more were confirmed, and {len(ran)} ran"
        )

    def _check_ran(self, numbers):
        missing = set(numbers) - set(self.worker.numbers("ran"))
        assert not missing, f"{self.name} did not run {len(missing)} confirmed tasks; the first is {min(missing)}"
