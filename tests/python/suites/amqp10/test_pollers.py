"""A consumer that has ended its drain holds back no message from the drain of another."""

import pytest

from conformance.amqp10.kit import SETTLED, Connection

ROUNDS = 20
SPARE_CREDIT = 5


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster() as cluster:
        yield cluster


@pytest.mark.parametrize("style", ["settles", "keeps", "presettled"])
def test_pollers_that_take_turns_each_get_the_accepted_message(cluster, cleanup, style):
    sessions = [cleanup.enter_context(Connection(node.url).open()).session() for node in cluster.nodes]
    queue = f"/queues/{style}"
    sessions[0].management.call("PUT", queue, {"arguments": {"x-queue-type": "quorum"}})

    senders = [session.sender(queue) for session in sessions]
    pollers = [session.receiver(queue, snd_settle_mode=SETTLED if style == "presettled" else None) for session in sessions]

    for number in range(ROUNDS):
        # The message takes another node than the credit of the previous poller.
        sender, poller = senders[number % len(senders)], pollers[number % len(pollers)]
        assert sender.send(str(number)) == "accepted"

        messages = poller.drain(SPARE_CREDIT)
        assert [message.text for message in messages] == [str(number)]
        if style == "settles":
            poller.settle(messages[0])
