"""A Dramatiq application. As a program, it sends tasks until it is killed. Dramatiq always acks a task after it has run."""

import itertools
import os
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

PAUSE_S = 0.02
# Every fifth task is delayed, so that each fault also hits tasks that a worker holds unacked.
DELAY_MS = 3000
# The worker also holds these tasks unacked, so the others run only if the broker honours its prefetch of 16,000.
DISTANT_TASKS = 12_000
HOUR_MS = 3_600_000
# Each thread waits for one confirm at a time.
SENDING_THREADS = 16


class ReportReady(dramatiq.Middleware):
    def after_worker_boot(self, _broker, _worker):
        report("ready")


broker = RabbitmqBroker(url=os.environ["AMQP_URLS"].split(","), confirm_delivery=True)
broker.add_middleware(ReportReady())
dramatiq.set_broker(broker)


def report(line):
    # The worker redirects sys.stdout to its log.
    os.write(1, f"{line}\n".encode())


@dramatiq.actor
def run(number):
    report(f"ran {number}")


def send_distant_tasks():
    with ThreadPoolExecutor(SENDING_THREADS) as pool:
        sends = [pool.submit(run.send_with_options, args=(0,), delay=HOUR_MS) for _ in range(DISTANT_TASKS)]

    for send in sends:
        send.result()


def publish():
    for number in itertools.count(1):
        try:
            run.send_with_options(args=(number,), delay=DELAY_MS if number % 5 == 0 else None)
            report(f"confirmed {number}")
        except dramatiq.BrokerError:
            report(f"failed {number}")
            traceback.print_exc()

        time.sleep(PAUSE_S)


if __name__ == "__main__":
    send_distant_tasks()
    publish()
