"""Runs random programs on Quorate and on RabbitMQ. `--seeds=7 -rP` replays one program and prints it."""

import pytest

from conformance.amqp.differ import seed_range
from conformance.amqp10.differ import JOBS, compare
from suites.amqp.rabbitmq import rabbitmq
from support.parallel import run_selected

pytestmark = [pytest.mark.slow, pytest.mark.needs("rabbitmq-server")]


def pytest_generate_tests(metafunc):
    metafunc.parametrize("seed", seed_range(metafunc.config.getoption("seeds")))


@pytest.fixture(scope="module")
def runs(request, cluster):
    with rabbitmq(cluster.directory) as reference:

        def run(seed):
            return compare(seed, reference.url, cluster.nodes[seed % len(cluster.nodes)].url)

        with run_selected(request, "seed", run, JOBS) as runs:
            yield runs


def test_program_behaves_as_on_rabbitmq(runs, seed):
    comparison = runs[seed].result()

    print(comparison.transcript)
    assert comparison.is_equal, "the program and its difference are in the captured output"
