"""Waits for conditions, with a deadline."""

import time

# The time limit of every wait. It is long because only a failing test uses it up.
DEADLINE_S = 60
POLL_INTERVAL_S = 0.1


def eventually(check, deadline_s=DEADLINE_S):
    """Calls `check` until its assertions hold, and returns its result. After the deadline, raises its last AssertionError.

    Inside `check`, use `pytest.fail` for a condition that must hold in every attempt.
    """
    deadline = time.monotonic() + deadline_s

    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_INTERVAL_S)
