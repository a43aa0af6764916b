"""Runs random programs against three nodes and against Mosquitto, and compares the results."""

import pytest

from conformance.amqp.differ import seed_range
from conformance.mqtt.differ import Program
from support.parallel import run_selected

JOBS = 8

pytestmark = [pytest.mark.slow, pytest.mark.needs("mosquitto")]


def pytest_generate_tests(metafunc):
    metafunc.parametrize("seed", seed_range(metafunc.config.getoption("seeds")))


@pytest.fixture(scope="module")
def runs(request, cluster, mosquitto_port):
    ours = [f"mqtt://admin:{cluster.password}@{node.addresses['mqtt']}" for node in cluster.nodes]

    def run(seed):
        return [Program(urls, seed).run() for urls in (ours, [f"mqtt://127.0.0.1:{mosquitto_port}"])]

    with run_selected(request, "seed", run, JOBS) as runs:
        yield runs


def test_program_has_the_same_results_as_on_mosquitto(runs, seed):
    ours, theirs = runs[seed].result()
    assert "\n".join(ours) == "\n".join(theirs)
