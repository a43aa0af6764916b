"""Measures a standby: what it costs while it is frozen, and how it catches up and follows over a slow network."""

import base64
import contextlib
import json
import math
import os
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.cluster import Node
from support.ports import free_ports
from support.waiting import DEADLINE_S, eventually

from .slow_network import SlowNetwork

ROUND_TRIP_S = 0.08
BYTES_PER_SECOND = 100_000_000 / 8
MESSAGES_PER_SECOND = 5_000

LAG_MAX_S = 1
FROZEN_RATIO_MIN = 0.9
# The load counts as steady if it reaches this part of its rate.
LOAD_RATIO_MIN = 0.95
# The standby must catch up in this multiple of the time that the network needs for the backlog alone.
CATCH_UP_FACTOR_MAX = 3

# The speed of a shared machine drifts, so short rounds with and without the standby alternate.
ROUNDS = 7
ROUND_S = 4
FOLLOW_S = 30
SAMPLE_INTERVAL_S = 0.2

BACKLOG_MESSAGE_BYTES = 4_000
# The number of messages that one `quorate publish` sends, which this process holds in memory.
BACKLOG_BATCH = 10_000

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(cluster):
    cluster.balance_leaders()
    return cluster


def test_frozen_standby_does_not_slow_confirms_down(cluster):
    assert measure_frozen_standby(cluster) >= FROZEN_RATIO_MIN


def test_standby_catches_up_and_follows_over_a_slow_network(cluster, pytestconfig):
    backlog_bytes = build_backlog(cluster, pytestconfig.getoption("backlog_mb") * 1_000_000)
    standby = new_standby(cluster, len(cluster.nodes) + ROUNDS + 1)
    network = SlowNetwork(standby.addresses["peer"], ROUND_TRIP_S, BYTES_PER_SECOND)
    standby.options.append(f"--advertise-peer={network.address}")

    with joined(cluster, standby):
        catch_up(cluster, network, backlog_bytes)
        assert measure_lag(cluster) < LAG_MAX_S


def measure_frozen_standby(cluster):
    """Returns the rate of confirms with a frozen standby, divided by the rate without a standby."""
    ratios = []

    for round_number in range(1, ROUNDS + 1):
        without = confirm_rate(cluster, ROUND_S)

        with joined(cluster, new_standby(cluster, len(cluster.nodes) + round_number)) as standby:
            eventually(lambda: require_caught_up(cluster))
            with standby.frozen():
                frozen = confirm_rate(cluster, ROUND_S)

        print(f"round {round_number}: {without:,.0f} confirms/s without a standby, {frozen:,.0f} with a frozen one", flush=True)
        ratios.append(frozen / without)

    ratio = statistics.median(ratios)
    print(f"with a frozen standby, the median rate is {ratio:.2f} of that without one", flush=True)
    return ratio


def build_backlog(cluster, bytes_min):
    """Fills a queue with random messages, and returns their size."""
    cluster.run("topic create backlog")
    cluster.run("queue create backlog backlog")
    count = math.ceil(bytes_min / BACKLOG_MESSAGE_BYTES)

    for first in range(0, count, BACKLOG_BATCH):
        lines = (base64.b64encode(os.urandom(BACKLOG_MESSAGE_BYTES * 3 // 4)) for _ in range(min(BACKLOG_BATCH, count - first)))
        cluster.run("publish backlog", stdin=b"\n".join(lines).decode())

    return count * BACKLOG_MESSAGE_BYTES


def catch_up(cluster, network, backlog_bytes):
    """Keeps up the load until the standby has the backlog."""
    started_at = time.monotonic()
    ideal_s = backlog_bytes / BYTES_PER_SECOND

    while standby_lag_s(cluster) >= LAG_MAX_S:
        assert time.monotonic() - started_at <= CATCH_UP_FACTOR_MAX * ideal_s + DEADLINE_S, (
            f"the standby has not caught up after receiving {network.to_target.carried_bytes / 1e6:,.0f} MB"
        )
        confirm_rate(cluster, ROUND_S, MESSAGES_PER_SECOND)

    carried_bytes = network.to_target.carried_bytes
    print(
        f"the standby caught up with a backlog of {backlog_bytes / 1e6:,.0f} MB in {time.monotonic() - started_at:.0f} s under load, "
        f"and received {carried_bytes / 1e6:,.0f} MB; the network needs {ideal_s:.0f} s for the backlog alone",
        flush=True,
    )
    assert carried_bytes >= backlog_bytes, "the backlog did not pass the slow network"


def measure_lag(cluster):
    """Returns the longest lag that the status reports under a steady load."""
    lags = []

    with ThreadPoolExecutor(1) as thread:
        load = thread.submit(confirm_rate, cluster, FOLLOW_S, MESSAGES_PER_SECOND)
        while not load.done():
            lags.append(standby_lag_s(cluster))
            time.sleep(SAMPLE_INTERVAL_S)

    rate = load.result()
    print(
        f"at {rate:,.0f} messages/s, the median lag is {statistics.median(lags):.3f} s and the longest {max(lags):.3f} s",
        flush=True,
    )
    assert rate >= LOAD_RATIO_MIN * MESSAGES_PER_SECOND, f"the cluster did not confirm {MESSAGES_PER_SECOND:,} messages/s"
    return max(lags)


def new_standby(cluster, number):
    standby = Node(cluster, number, free_ports())
    standby.options = ["--join", "--standby"]
    return standby


@contextlib.contextmanager
def joined(cluster, standby):
    """Runs the standby inside a `with` block, and then removes it from the cluster."""
    standby.start()
    try:
        # `cluster join` would wait until the standby has copied everything.
        eventually(lambda: standby_lag_s(cluster))
        yield standby
    finally:
        standby.kill()

    cluster.run(f"cluster remove {standby.number}")
    shutil.rmtree(cluster.directory / f"node-{standby.number}")


def confirm_rate(cluster, seconds, rate=None):
    """Publishes and consumes, by default as fast as possible. Returns the confirms per second."""
    pace = f"--rate={rate}" if rate else ""
    report = json.loads(cluster.run(f"bench --consumers=1 --duration={seconds}s {pace}"))
    return report["publish"]["messages_per_second"]


def standby_lag_s(cluster):
    """The lag according to the status. Infinite if it is unknown."""
    standby = next((node for node in cluster.status()["nodes"] if node["standby"]), None)
    assert standby is not None, "the standby has not joined"

    lag_ms = standby["standby_lag_ms"]
    return math.inf if lag_ms is None else lag_ms / 1000


def require_caught_up(cluster):
    assert standby_lag_s(cluster) < LAG_MAX_S, "the standby has not caught up"
