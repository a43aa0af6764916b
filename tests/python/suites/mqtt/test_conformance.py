"""Runs the conformance cases. Publishers, subscribers, WebSocket and AMQP use different nodes."""

import inspect
from types import SimpleNamespace

import pytest

from conformance.mqtt.kit.cases import load
from conformance.mqtt.run import CASES_DIRECTORY, find_differences
from support.parallel import run_selected

CASES = {case.name: case for case in load(CASES_DIRECTORY)}

# Most cases wait for intervals to pass, so more of them run at a time than there are cores.
JOBS = 8


@pytest.fixture(scope="module")
def runs(request, cluster):
    first, second, third = [f"admin:{cluster.password}@{node.addresses['mqtt']}" for node in cluster.nodes]
    servers = SimpleNamespace(
        url=f"mqtt://{first}", url2=f"mqtt://{second}", websocket=f"ws://{third}/mqtt", amqp=cluster.nodes[2].url
    )

    def run(name):
        return {version: CASES[name].run(servers, version) for version in CASES[name].versions}

    with run_selected(request, "name", run, JOBS) as runs:
        yield runs


@pytest.mark.parametrize("name", CASES)
def test_case_has_the_recorded_result(runs, name):
    differences = find_differences(CASES[name], runs[name].result(), CASES_DIRECTORY)

    assert not differences, "\n".join([inspect.getdoc(CASES[name].function) or name, *differences])
