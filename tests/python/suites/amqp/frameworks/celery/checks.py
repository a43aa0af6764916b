"""Checks the features of Celery that need more from the broker than a work queue."""

import time
from datetime import UTC, datetime, timedelta

from tasks import USES_QUORUM_QUEUES, add, app, current_time, delay_queues, process_id_after, report

# The time limit of every wait. It is long because only a failing check uses it up.
DEADLINE_S = 60
# With native delayed delivery, a task waits in two queues: for 4 seconds and for 1 second.
DELAY_S = 5
# More tasks than the worker's largest prefetch, which is 16.
DISTANT_TASKS = 40
HOUR_S = 3600


def check_results():
    results = [add.delay(number, 1) for number in range(20)]

    sums = [result.get(DEADLINE_S) for result in results]
    assert sums == list(range(1, 21)), sums
    report("results arrive over rpc://")


def check_remote_control():
    answers = app.control.ping(timeout=DEADLINE_S, limit=1)
    assert [list(answer.values()) for answer in answers] == [[{"ok": "pong"}]], answers

    queues = inspect("active_queues")
    assert [queue["name"] for queue in queues] == ["celery"], queues
    report("the worker answers ping and inspect")


def check_scheduled_tasks():
    due = datetime.now(UTC) + timedelta(seconds=DELAY_S)
    results = [current_time.apply_async(countdown=DELAY_S), current_time.apply_async(eta=due)]

    for result in results:
        lateness_s = result.get(DEADLINE_S) - due.timestamp()
        assert lateness_s >= 0, lateness_s
    report("tasks with countdown and eta run when they are due")


def check_distant_tasks():
    """With classic queues, the worker holds scheduled tasks unacked, and must raise its prefetch to receive other tasks."""
    for _ in range(DISTANT_TASKS):
        current_time.apply_async(countdown=HOUR_S)

    assert add.delay(1, 2).get(DEADLINE_S) == 3
    report(f"{DISTANT_TASKS} tasks that are due in an hour do not block the worker")


def check_autoscale():
    results = [process_id_after.delay(1) for _ in range(12)]

    processes = {result.get(DEADLINE_S) for result in results}
    assert len(processes) > 1, processes
    report(f"--autoscale spreads a burst over {len(processes)} processes")


def check_native_delayed_delivery():
    start = time.monotonic()
    queues = delay_queues.apply_async(countdown=DELAY_S).get(DEADLINE_S)
    assert queues == ["celery_delayed_0", "celery_delayed_2"], queues

    report(f"a task with a countdown of {DELAY_S} s passed through the delay queues in {time.monotonic() - start:.1f} s")


def inspect(command):
    """Returns the answer of the only worker."""
    inspector = app.control.inspect(timeout=DEADLINE_S, limit=1)
    (answer,) = getattr(inspector, command)().values()
    return answer


check_results()
check_remote_control()
check_scheduled_tasks()
check_distant_tasks()
if USES_QUORUM_QUEUES:
    check_native_delayed_delivery()
else:
    check_autoscale()
