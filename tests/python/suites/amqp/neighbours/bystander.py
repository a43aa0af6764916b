"""Runs abuses in one virtual host while a bystander works in another, and prints what the bystander has noticed."""

import multiprocessing
import resource
import threading
import time
import warnings

from cluster import DEADLINE_S, Failure

from .abuses import ABUSES
from .tenant import Tenant

BYSTANDER_RATE = 100
WAIT_MAX_S = 1
MEMORY_FACTOR_MAX = 1.25


def check_neighbours(cluster, names, memory_limit_mb, judges_time):
    """A debug build is too slow for `judges_time`."""
    warnings.simplefilter("ignore", DeprecationWarning)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    quiet = Tenant(cluster, "quiet")
    failed = []
    print("| abuse | longest wait, ms | memory of a node, MB | outcome |\n|---|---:|---:|---|")

    for name in names or ABUSES:
        with Bystander(quiet) as bystander, MemoryWatch(cluster) as memory:
            with Tenant(cluster, name, judges_time) as tenant:
                outcome = ABUSES[name](tenant)

        print(f"| {name} | {bystander.longest_wait_s * 1000:.0f} | {memory.peak_mb:.0f} | {outcome} |", flush=True)
        if (judges_time and bystander.longest_wait_s > WAIT_MAX_S) or memory.peak_mb > memory_limit_mb * MEMORY_FACTOR_MAX:
            failed.append(name)

    if failed:
        raise Failure(f"the bystander waited too long, or a node used too much memory: {', '.join(failed)}")


class Bystander:
    """Publishes and consumes in a process of its own, so that a busy abuse does not delay it."""

    def __init__(self, tenant):
        processes = multiprocessing.get_context("fork")
        self._stop = processes.Event()
        self._longest_wait_s = processes.Value("d", 0)
        self._process = processes.Process(target=self._work, args=(tenant,), daemon=True)

    def __enter__(self):
        self._process.start()
        return self

    def __exit__(self, *_error):
        self._stop.set()
        self._process.join(DEADLINE_S)
        if self._process.exitcode != 0:
            raise Failure("the bystander has lost a message or its connection")
        self.longest_wait_s = self._longest_wait_s.value

    def _work(self, tenant):
        channel = tenant.channel()
        channel.confirm_delivery()
        channel.queue_declare("work", durable=True)
        deliveries = channel.consume("work", inactivity_timeout=DEADLINE_S)

        while not self._stop.is_set():
            sent_at = time.monotonic()
            channel.basic_publish("", "work", str(sent_at))
            method, _, body = next(deliveries)
            if body != str(sent_at).encode():
                raise Failure(f"expected {sent_at}, but received {body}")
            channel.basic_ack(method.delivery_tag)

            wait_s = time.monotonic() - sent_at
            self._longest_wait_s.value = max(self._longest_wait_s.value, wait_s)
            time.sleep(max(0, 1 / BYSTANDER_RATE - wait_s))

        channel.connection.close()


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
