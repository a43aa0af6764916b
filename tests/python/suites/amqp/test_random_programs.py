"""Runs random programs on Quorate and on RabbitMQ, and reports a minimal program for each difference."""

import re

import pytest

from conformance.amqp.differ import find_difference, seed_range
from conformance.amqp.differential.session import Server
from support.parallel import run_selected

from .rabbitmq import rabbitmq

# For each seed, the number of the step that differs, and a pattern for each "observation: RabbitMQ / Quorate" that differs there.
# README.md explains them. A race in RabbitMQ decides whether some of them occur, and which message they concern.
KNOWN_DIFFERENCES = {
    399: (65, r"q9/2 receives\[6]\.headers\.x-death\.0\.routing-keys\.0: None / S:a"),
    609: (63, r"q1/2 receives\[\d+]\.headers\.x-.*reason: S:maxlen / S:expired"),
    809: (50, r"q0/1 receives(: m8\.3 / m6|\[0].*)|q0: 1 ready.* / 2 ready.*|q9: 8 ready.* / 7 ready.*"),
    872: (69, r"q9/2 receives\[23]\.headers\.x-death\.0\.routing-keys\.0: None / S:b"),
    1263: (36, r"q0/0 receives(: None / m7|\[0].*: None / .*)"),
    1805: (66, r"q9/2 receives(: .* m14\.1 m6\.3 m13 m14\.0 m14\.2 .* / .* m6\.3 m13 m14\.0 m14\.1 m14\.2 .*|\[1[4-7]].*)"),
    1823: (34, r"q0/[01] receives(: m[89] / (None|m8 m9)|\[[01]].*)"),
}

pytestmark = [pytest.mark.slow, pytest.mark.needs("rabbitmq-server")]


def pytest_generate_tests(metafunc):
    metafunc.parametrize("seed", seed_range(metafunc.config.getoption("seeds")))


@pytest.fixture(scope="module")
def runs(request, cluster):
    node = cluster.nodes[0]

    with rabbitmq(cluster.directory) as reference:

        def run(seed):
            servers = Server(reference.url, reference.api_url), Server(node.url, f"http://{node.addresses['management']}")
            return find_difference(seed, servers, shrinks=seed not in KNOWN_DIFFERENCES)

        with run_selected(request, "seed", run, jobs=4) as runs:
            yield runs


def is_known(seed, difference):
    step, pattern = KNOWN_DIFFERENCES.get(seed, (None, ""))
    observations = [f"{name}: {expected} / {observed}" for name, (expected, observed) in difference.values.items()]

    return len(difference.steps) == step and all(re.fullmatch(pattern, line) for line in observations)


def test_program_behaves_as_on_rabbitmq(runs, seed):
    difference = runs[seed].result()

    if difference and is_known(seed, difference):
        pytest.xfail(f"a known difference:\n{difference}")
    assert not difference, str(difference)
