"""Runs examples/python/worker.py against three nodes with TLS, as a user with only the permissions that its README lists."""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from cluster import DEADLINE_S, Cluster, Failure, eventually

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


class WorkerTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        resources = contextlib.ExitStack()
        cls.addClassCleanup(resources.close)
        cls.directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
        cls.cluster = resources.enter_context(Cluster(os.environ["QUORATE_BIN"], cls.directory, has_tls=True))
        cls.log_file = cls.directory / "worker.log"

        cls.cluster.run("role put worker consume@default:workers publish@default:results")
        cls.cluster.run(f"user add worker --role worker --new-password-file {cls.cluster.password_file}")
        cls.cluster.run("topic create jobs")
        cls.cluster.run("topic create results")
        cls.cluster.run("queue create workers jobs")
        cls.cluster.run("queue create reports results")

    def test_failed_login_ends_the_worker(self):
        worker = self.start_worker("stranger")

        self.assertEqual(worker.wait(DEADLINE_S), 1)
        self.assertIn("UNAUTHENTICATED", self.log_file.read_text())

    def test_each_job_has_one_result_after_a_killed_and_a_frozen_node(self):
        jobs = [f"job-{number}" for number in range(120)]
        worker = self.start_worker("worker")

        killed = eventually(self.attached_node)
        eventually(lambda: self.cluster.make_leader(killed))
        self.publish(jobs[:100])
        eventually(lambda: self.find_in_log("settled job"))
        killed.kill()
        eventually(lambda: self.check_acked(100))

        killed.start()
        self.cluster.wait_until_healthy()

        # The worker is idle, so no deadline of a call can reveal the failure.
        frozen = eventually(lambda: self.attached_node(other_than=killed))
        with frozen.frozen():
            start = time.monotonic()
            via = [eventually(lambda: self.attached_node(other_than=frozen))]
            self.assertLess(time.monotonic() - start, FROZEN_S_MAX)

            self.publish(jobs[100:], via)
            eventually(lambda: self.check_acked(len(jobs), via))
        self.cluster.wait_until_healthy()

        worker.terminate()
        self.assertEqual(worker.wait(DEADLINE_S), 0)

        # A duplicate would arrive before this marker.
        self.cluster.run("publish results END")
        lines = self.cluster.run(f"consume reports --count {len(jobs) + 1}").splitlines()
        self.assertCountEqual([json.loads(line)["payload"] for line in lines], [*map(str.upper, jobs), "END"])

    def start_worker(self, user):
        nodes = ",".join(node.addresses["client"] for node in self.cluster.nodes)
        command = [sys.executable, "-B", "-c", SLOW_WORKER, "workers", "results", f"--nodes={nodes}"]
        command += [f"--ca={self.directory}/ca.crt", f"--user={user}", f"--password-file={self.cluster.password_file}"]

        with open(self.log_file, "w") as log:
            worker = subprocess.Popen(command, stderr=log)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)
        return worker

    def publish(self, jobs, via=None):
        self.cluster.run("publish jobs", via, stdin="\n".join(jobs))

    def check_acked(self, count, via=None):
        acked = json.loads(self.cluster.run("queue describe workers", via))["acked"]
        if acked != count:
            raise self.failure(f"{acked} of {count} jobs were acked")

    def attached_node(self, other_than=None):
        number = int(self.find_in_log(r"attached to node (\d)")[-1])
        node = self.cluster.nodes[number - 1]
        if node is other_than:
            raise self.failure(f"the worker has not left node {number}")
        return node

    def find_in_log(self, pattern):
        matches = re.findall(pattern, self.log_file.read_text())
        if not matches:
            raise self.failure(f"the worker has not logged {pattern!r}")
        return matches

    def failure(self, text):
        return Failure(f"{text}; its log ends with:\n{self.log_file.read_text()[-1000:]}")


if __name__ == "__main__":
    unittest.main()
