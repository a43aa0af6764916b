"""Compares the answers of three nodes with those recorded from RabbitMQ. Senders and receivers use different nodes."""

import inspect

import pytest

from conformance.amqp.kit.cases import load
from conformance.amqp.run import compare
from support.environment import ROOT
from support.parallel import run_selected

CASES_DIRECTORY = ROOT / "tests/python/conformance/amqp10/cases"
CASES = {case.name: case for case in load(CASES_DIRECTORY)}


@pytest.fixture(scope="module")
def runs(request, cluster):
    first, second, _ = cluster.nodes

    def run(name):
        return CASES[name].run(first.url, second.url, f"http://{first.addresses['management']}")

    with run_selected(request, "name", run, jobs=4) as runs:
        yield runs


@pytest.mark.parametrize("name", CASES)
def test_case_has_the_recorded_result(runs, name):
    differences, reasons = compare(CASES[name], runs[name].result(), CASES_DIRECTORY)

    for reason in reasons:
        print(f"allowed difference: {reason}")
    assert not differences, "\n".join([inspect.getdoc(CASES[name].function) or name, *differences])
