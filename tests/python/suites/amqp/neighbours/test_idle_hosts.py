"""Measures what a thousand unused virtual hosts cost: CPU time, and the time of a failover."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.user import User

from .bystander import WAIT_MAX_S, Bystander
from .tenant import Tenant

HOST_COUNT = 1_000
CORES_MAX = 0.1

# The leaders of new hosts move to their preferred nodes first.
SETTLE_S = 30
MEASURE_S = 20

pytestmark = [pytest.mark.slow, pytest.mark.needs("linux")]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


def test_idle_hosts_cost_little_cpu_time_and_delay_no_failover(cluster):
    admin = User(cluster)
    quiet = Tenant(cluster, "quiet")

    started_at = time.monotonic()
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda number: admin.put(f"vhosts/idle{number}"), range(HOST_COUNT)))
    print(f"{HOST_COUNT:,} virtual hosts were created in {time.monotonic() - started_at:.0f} s", flush=True)

    time.sleep(SETTLE_S)
    before = [node.cpu_seconds() for node in cluster.nodes]
    time.sleep(MEASURE_S)
    cores = max((node.cpu_seconds() - seconds) / MEASURE_S for node, seconds in zip(cluster.nodes, before))
    print(f"the busiest node uses {cores:.3f} of a core", flush=True)

    leader = cluster.nodes[1]
    with Bystander(quiet) as bystander:
        cluster.kill_as_leader(leader, quiet.name)
        time.sleep(5)
    print(f"a client waits {bystander.longest_wait_s * 1000:.0f} ms when its leader is killed")

    assert cores <= CORES_MAX
    assert bystander.longest_wait_s <= WAIT_MAX_S
