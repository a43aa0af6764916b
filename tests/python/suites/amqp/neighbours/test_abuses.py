"""Runs abuses in one virtual host while a bystander works in another."""

import threading

import pytest

from support.environment import raise_file_limit

from . import device_abuses  # noqa: F401 (adds to ABUSES)
from .abuses import ABUSES
from .bystander import WAIT_MAX_S, Bystander
from .tenant import Tenant

MEMORY_LIMIT_MB = 400
MEMORY_FACTOR_MAX = 1.25

# These are fast enough for a binary that is not optimised.
CHEAP_ABUSES = ["stuck-consumer", "no-acks", "large-fanout", "long-bindings", "old-passwords"]

pytestmark = pytest.mark.needs("linux")


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(f"--memory-bytes-max={MEMORY_LIMIT_MB}MB", has_tls=True, worker_threads=2) as cluster:
        raise_file_limit()
        yield cluster


@pytest.fixture(scope="module")
def quiet_tenant(cluster):
    return Tenant(cluster, "quiet")


@pytest.mark.parametrize("name", CHEAP_ABUSES)
def test_abuse_costs_the_bystander_no_message(cluster, quiet_tenant, name):
    check_abuse(cluster, quiet_tenant, name, judges_time=False)


@pytest.mark.slow
@pytest.mark.parametrize("name", ABUSES)
def test_abuse_does_not_delay_the_bystander(cluster, quiet_tenant, name, pytestconfig):
    check_abuse(cluster, quiet_tenant, name, judges_time=not pytestconfig.getoption("untimed"))


def check_abuse(cluster, quiet_tenant, name, judges_time):
    with Bystander(quiet_tenant) as bystander, MemoryWatch(cluster) as memory, Tenant(cluster, name, judges_time) as tenant:
        outcome = ABUSES[name](tenant)
    print(f"{name}: longest wait {bystander.longest_wait_s * 1000:.0f} ms, memory of a node {memory.peak_mb:.0f} MB; {outcome}")

    assert memory.peak_mb <= MEMORY_LIMIT_MB * MEMORY_FACTOR_MAX
    if judges_time:
        assert bystander.longest_wait_s <= WAIT_MAX_S


class MemoryWatch(threading.Thread):
    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.peak_mb = 0
        self._nodes = cluster.nodes
        self._done = threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_error):
        self._done.set()
        self.join()

    def run(self):
        while not self._done.wait(0.05):
            self.peak_mb = max(self.peak_mb, *(node.memory_bytes() / 1e6 for node in self._nodes))
