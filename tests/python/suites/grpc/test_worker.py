"""Runs examples/python/worker.py against three nodes with TLS, as a user with only the permissions that its README lists."""

import json
import re
import sys
import time

import pytest

from support.environment import ENVIRONMENT, ROOT
from support.program import Program
from support.waiting import eventually

# Keepalive needs 10 s to notice a frozen node. With gRPC's default timeout for pings, it needs 60 s or more.
FROZEN_S_MAX = 45

# Runs the example with slower jobs, so that a node can be killed in the middle of them.
SLOW_WORKER = """
import time, worker

def slow_process(job, process=worker.process):
    time.sleep(0.02)
    return process(job)

worker.process = slow_process
worker.main()
"""


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture
def start_worker(cluster, stubs, cleanup):
    def start(user):
        nodes = ",".join(node.addresses["client"] for node in cluster.nodes)
        command = [sys.executable, "-c", SLOW_WORKER, "workers", "results", f"--nodes={nodes}"]
        command += [f"--ca={cluster.directory}/ca.crt", f"--user={user}", f"--password-file={cluster.password_file}"]
        environment = ENVIRONMENT | {"PYTHONPATH": f"{stubs}:{ROOT}/examples/python"}

        return cleanup.enter_context(Program(command, cluster.directory / "worker", env=environment))

    return start


@pytest.fixture(scope="module", autouse=True)
def create_objects(cluster):
    cluster.run("role put worker consume@/:workers publish@/:results")
    cluster.run(f"user add worker --role worker --new-password-file {cluster.password_file}")
    cluster.run("topic create jobs")
    cluster.run("topic create results")
    cluster.run("queue create workers jobs")
    cluster.run("queue create reports results")


def test_failed_login_ends_the_worker(start_worker):
    worker = start_worker("stranger")

    assert worker.wait() == 1
    assert "UNAUTHENTICATED" in worker.log.read_text()


def test_each_job_has_one_result_after_a_killed_and_a_frozen_node(cluster, start_worker):
    jobs = [f"job-{number}" for number in range(120)]
    worker = start_worker("worker")

    killed = eventually(lambda: attached_node(cluster, worker))
    eventually(lambda: cluster.make_leader(killed))
    publish(cluster, jobs[:100])
    eventually(lambda: find_in_log(worker, "settled job"))
    killed.kill()
    eventually(lambda: check_acked(cluster, 100))

    killed.start()
    cluster.wait_until_healthy()

    # The worker is idle, so no deadline of a call can reveal the failure.
    frozen = eventually(lambda: attached_node(cluster, worker, other_than=killed))
    with frozen.frozen():
        start = time.monotonic()
        via = [eventually(lambda: attached_node(cluster, worker, other_than=frozen))]
        assert time.monotonic() - start < FROZEN_S_MAX

        publish(cluster, jobs[100:], via)
        eventually(lambda: check_acked(cluster, len(jobs), via))
    cluster.wait_until_healthy()

    worker.process.terminate()
    assert worker.wait() == 0

    # A duplicate would arrive before this marker.
    cluster.run("publish results END")
    lines = cluster.run(f"consume reports --count {len(jobs) + 1}").splitlines()
    assert sorted(json.loads(line)["payload"] for line in lines) == sorted([*map(str.upper, jobs), "END"])


def publish(cluster, jobs, via=None):
    cluster.run("publish jobs", via, stdin="\n".join(jobs))


def check_acked(cluster, count, via=None):
    acked = json.loads(cluster.run("queue describe workers", via))["stats"]["counters"]["acked"]
    assert acked == count, f"{acked} of {count} jobs were acked"


def attached_node(cluster, worker, other_than=None):
    number = int(find_in_log(worker, r"attached to node (\d)")[-1])
    node = cluster.nodes[number - 1]
    assert node is not other_than, f"the worker has not left node {number}"
    return node


def find_in_log(worker, pattern):
    matches = re.findall(pattern, worker.log.read_text())
    assert matches, f"the worker has not logged {pattern!r}"
    return matches
