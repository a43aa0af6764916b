"""Kills the leader during `quorate move`."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from suites.amqp.clients import length
from support.user import User
from support.waiting import eventually


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


def test_each_message_is_moved_once_and_in_order_although_the_leader_is_killed(cluster, admin, open_channel):
    count = 3_000
    observer = User(cluster)
    victim, observer.node = cluster.nodes[:2]
    channel = open_channel(observer)
    for queue in ("from", "to"):
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
    admin.command("publish --queue from", stdin="".join(f"{number}\n" for number in range(count)))
    eventually(lambda: cluster.make_leader(victim))

    def has_started():
        assert length(channel, "to") > 0, "no message was moved"

    with ThreadPoolExecutor() as pool:
        moving = pool.submit(cluster.run, "move from to --yes --credit=4")
        eventually(has_started)
        victim.kill()
        assert not moving.done(), "the move was too fast for this test"
        assert json.loads(moving.result()) == {"moved": count, "unknown": 0}

    peeked = observer.command(f"queue peek to --output=json --linearizable --limit={2 * count}")
    assert [int(json.loads(line)["payload"]) for line in peeked.splitlines()] == list(range(count))
    assert observer.command("queue peek from --output=json --linearizable") == ""
