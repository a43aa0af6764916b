"""Runs a program on two servers in lockstep, confirms a difference, and shrinks the program."""

import contextlib
import time
from typing import NamedTuple

from .session import SKIPPED, Session


class Pace(NamedTuple):
    quiet_s: float  # A step is complete when both servers agree, and nothing has changed for this long.
    patience_s: float  # The servers differ if they disagree, and nothing has changed for this long.


FAST = Pace(quiet_s=0.003, patience_s=0.15)
CAREFUL = Pace(quiet_s=0.05, patience_s=1.5)
REPEATS = 2
SYNCHRONOUS = {"compare_delivery_count", "transactional", "exchange", "queue", "bind", "unbind", "exists"}
REQUEUING = {"settle", "recover", "close", "commit"}


class Difference(NamedTuple):
    steps: list  # The program up to the first step that differs.
    values: dict  # The name of each observation that differs: (expected, observed).

    def __str__(self):
        # The fields of messages matter only if the same messages have arrived.
        names = [name for name in self.values if "[" not in name] or list(self.values)
        lines = [f"  {step}" for step in self.steps]
        lines += ["    {}: expected {!r}, observed {!r}".format(name, *self.values[name]) for name in names[:8]]
        return "\n".join(lines)


def compare(steps, reference, server, pace):
    """Returns the first difference between the two servers, or None."""
    with contextlib.ExitStack() as stack:
        sessions = [Session(reference), Session(server)]
        for session in sessions:
            stack.callback(session.clean_up)
        done = []
        for step in steps:
            for session in sessions:
                session.run(step)
            expected, observed = [session.observed for session in sessions]
            if expected["result"] == SKIPPED:
                continue
            if step.action == "queue" and expected["result"] != "ok" and observed["result"] == "ok" and is_extension(step):
                return None
            done.append(step)
            if step.action not in SYNCHRONOUS:
                expected, observed = wait_for_rest(sessions, pace)
            if expected != observed:
                pairs = {name: (expected.get(name), observed.get(name)) for name in sorted(expected | observed)}
                values = {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}
                return None if is_allowed(step, values, *sessions) else Difference(done, values)
    return None


def is_extension(step):
    """Whether a queue has an argument that RabbitMQ allows only for the other type. Quorate accepts it for both."""
    if "x_queue_type" in step.options:
        return bool(step.options.keys() & {"x_queue_mode", "x_max_priority", "auto_delete"})
    return bool(step.options.keys() & {"x_quorum_initial_group_size", "x_delivery_limit", "x_dead_letter_strategy"})


def is_allowed(step, values, reference, tested):
    """Recognises harmless differences that the generator cannot avoid. They end the comparison."""
    for name in values.keys() & tested.redeliveries.keys():
        options = tested.redeliveries[name]
        if "x_queue_type" in options and name in reference.redeliveries:
            return True  # A quorum queue redelivers in the order of requeuing, and Quorate in the original order.
        if step.action in REQUEUING and options.keys() & {"x_max_length", "x_max_length_bytes"}:
            return True  # RabbitMQ drops a requeued message from a full queue, even if a consumer waits.
        if step.action == "commit" and name in reference.observed:
            return True  # RabbitMQ delivers the publishes of a transaction before it applies the requeues.
    return False


def wait_for_rest(sessions, pace):
    """Waits for deliveries and dead letters, which are asynchronous. Returns the observations of both sessions."""
    previous, changed_at, pause_s = None, None, pace.quiet_s
    for _ in range(50):  # Ends even if a server never rests.
        polled_at = time.monotonic()
        current = [session.observe() for session in sessions]
        if current != previous:
            previous, changed_at, pause_s = current, time.monotonic(), pace.quiet_s
        elif current[0] == current[1] or polled_at - changed_at >= pace.patience_s:
            break
        else:
            pause_s = min(pause_s * 4, pace.patience_s / 2)
        time.sleep(pause_s)
    return current


def is_repeatable(difference, reference, server):
    """Returns True if slow runs show the same difference, and the reference agrees with itself."""
    return all(compare(difference.steps, reference, server, CAREFUL) == difference
               and not compare(difference.steps, reference, reference, CAREFUL) for _ in range(REPEATS))


def shrink(difference, reference, server):
    """Removes steps and options while the same action still differs."""

    def keep_if_different(steps):
        nonlocal difference
        found = len(steps) > 0 and steps != difference.steps and compare(steps, reference, server, FAST)
        if found and found.steps[-1].action == difference.steps[-1].action:
            difference = found
        return difference is found

    # Removing all uses of one name or one action saves most of the runs.
    words = {word for step in difference.steps for word in mentions(step)} - mentions(difference.steps[-1])
    for word in sorted(words, reverse=True):
        keep_if_different([step for step in difference.steps if word not in mentions(step)])
    size, before = max(len(difference.steps) // 4, 1), None
    while before != difference.steps:
        before = difference.steps if size == 1 else None
        for end in range(len(difference.steps) - 1, 0, -size):
            keep_if_different(difference.steps[:max(end - size, 0)] + difference.steps[end:])
        index = 0
        while size == 1 and index < len(steps := difference.steps):
            simpler = (steps[index]._replace(options=options) for options in without_one(steps[index].options))
            if not any(keep_if_different([*steps[:index], step, *steps[index + 1:]]) for step in simpler):
                index += 1
        size = max(size // 2, 1)
    return difference


def mentions(step):
    return {step.action} | {operand[:2] for operand in step.operands if operand.startswith(("q", "x"))}


def without_one(table):
    """Yields each copy of the nested table that lacks one entry."""
    for name, value in table.items():
        yield {other: table[other] for other in table if other != name}
        if isinstance(value, dict) and len(value) > 1:
            yield from (table | {name: smaller} for smaller in without_one(value))
