"""Measures what a thousand unused virtual hosts cost: CPU time, and the time of a failover."""

import time
from concurrent.futures import ThreadPoolExecutor

from cluster import Failure, eventually
from management.harness import User

from .driver import WAIT_MAX_S, Bystander
from .tenant import Tenant

HOST_COUNT = 1_000
CORES_MAX = 0.1

# The leaders of new hosts move to their preferred nodes first.
SETTLE_S = 30
MEASURE_S = 20


def check_idle_hosts(cluster):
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
        eventually(lambda: cluster.make_leader(leader, quiet.name))
        leader.kill()
        time.sleep(5)
    print(f"a client waits {bystander.longest_wait_s * 1000:.0f} ms when its leader is killed")

    if cores > CORES_MAX or bystander.longest_wait_s > WAIT_MAX_S:
        raise Failure("idle virtual hosts cost too much")
