"""A Celery application. The variable QUEUE_TYPE is "classic" or "quorum"."""

import os
import time

from celery import Celery, signals

USES_QUORUM_QUEUES = os.environ["QUEUE_TYPE"] == "quorum"

app = Celery("tasks", broker=os.environ["AMQP_URLS"].split(","), backend="rpc://")
app.conf.broker_transport_options = {"confirm_publish": True}
app.conf.task_acks_late = True

if USES_QUORUM_QUEUES:
    # With these settings, scheduled tasks wait in a chain of 28 queues and not in the worker ("native delayed delivery").
    app.conf.task_default_queue_type = "quorum"
    app.conf.task_default_exchange_type = "topic"


def report(line):
    # The worker redirects sys.stdout to its log.
    os.write(1, f"{line}\n".encode())


@signals.worker_ready.connect
def report_ready(**_details):
    report("ready")


@app.task(ignore_result=True)
def run(number):
    report(f"ran {number}")


@app.task
def add(left, right):
    return left + right


@app.task
def current_time():
    return time.time()


@app.task
def process_id_after(seconds):
    time.sleep(seconds)
    return os.getpid()


@app.task(bind=True)
def delay_queues(task):
    """Returns the queues in which this task's message has expired."""
    return sorted(death["queue"] for death in task.request.headers["x-death"])
