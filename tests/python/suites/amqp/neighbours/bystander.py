"""A well-behaved client, which measures how much other virtual hosts delay it."""

import multiprocessing
import time

from support.waiting import DEADLINE_S

BYSTANDER_RATE = 100
WAIT_MAX_S = 1


class BystanderFailed(AssertionError):
    pass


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
        self.longest_wait_s = self._longest_wait_s.value

        self.has_failed = self._process.exitcode != 0
        if self.has_failed:
            raise BystanderFailed("the bystander has lost a message or its connection")

    def _work(self, tenant):
        channel = tenant.channel()
        channel.confirm_delivery()
        channel.queue_declare("work", durable=True)
        channel.queue_purge("work")
        deliveries = channel.consume("work", inactivity_timeout=DEADLINE_S)

        while not self._stop.is_set():
            sent_at = time.monotonic()
            channel.basic_publish("", "work", str(sent_at))
            method, _, body = next(deliveries)
            assert body == str(sent_at).encode(), f"expected {sent_at}, but received {body}"
            channel.basic_ack(method.delivery_tag)

            wait_s = time.monotonic() - sent_at
            self._longest_wait_s.value = max(self._longest_wait_s.value, wait_s)
            time.sleep(max(0, 1 / BYSTANDER_RATE - wait_s))

        channel.connection.close()
