"""Sends tasks until it is killed. Every fifth task is scheduled, so that each fault also hits waiting tasks."""

import itertools
import time
import traceback

from tasks import report, run

PAUSE_S = 0.02
# With native delayed delivery, a task waits in two queues: for 2 seconds and for 1 second.
COUNTDOWN_S = 3

for number in itertools.count(1):
    try:
        run.apply_async([number], countdown=COUNTDOWN_S if number % 5 == 0 else None)
        report(f"confirmed {number}")
    except Exception:
        report(f"failed {number}")
        traceback.print_exc()

    time.sleep(PAUSE_S)
