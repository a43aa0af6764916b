"""Runs random programs on Quorate and on RabbitMQ, and reports a minimal program for each difference."""

import pytest

from conformance.amqp.differ import find_difference, seed_range
from conformance.amqp.differential.session import Server
from support.parallel import run_selected

from .rabbitmq import rabbitmq

# README.md explains how these seeds differ.
KNOWN_SEEDS = {399, 609, 809, 872, 1263, 1805, 1823}

pytestmark = [pytest.mark.slow, pytest.mark.needs("rabbitmq-server")]


def pytest_generate_tests(metafunc):
    metafunc.parametrize("seed", seed_range(metafunc.config.getoption("seeds")))


@pytest.fixture(scope="module")
def runs(request, cluster):
    node = cluster.nodes[0]

    with rabbitmq(cluster.directory) as reference:

        def run(seed):
            servers = Server(reference.url, reference.api_url), Server(node.url, f"http://{node.addresses['management']}")
            return find_difference(seed, servers)

        with run_selected(request, "seed", run, jobs=4) as runs:
            yield runs


def test_program_behaves_as_on_rabbitmq(runs, seed):
    difference = runs[seed].result()

    if difference and seed in KNOWN_SEEDS:
        pytest.xfail(f"a known difference:\n{difference}")
    assert not difference, str(difference)
