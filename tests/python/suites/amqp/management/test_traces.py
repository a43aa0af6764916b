"""`quorate trace` tells the fate of a message through every node, also after a restart."""

import json
import shutil
from datetime import UTC, datetime

import pika
import pytest

from suites.amqp.clients import next_message
from support.cluster import CommandFailed
from support.user import User
from support.waiting import eventually


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


# Each queue receives one message, whose ID is the name of the queue and the expected cause.
QUEUES = {
    "acked": {},
    "moved": dead_letters_to("failed"),
    "expired": {"x-message-ttl": 0},
    "over_limit": {"x-max-length": 0},
    "rejected": {},
    "delivery_limit": {"x-queue-type": "quorum", "x-delivery-limit": 0, "x-dead-letter-messages-max": 0},
    "dead_letter_limit": {"x-queue-type": "standard"},
    "not_taken": dead_letters_to("missing"),
    "purged": {},
    "seek": {},
    "discarded": {"x-queue-type": "standard"},
    "queue_deleted": {},
    "cycle": dead_letters_to("cycle") | {"x-message-ttl": 0},
    "retention": {"x-queue-type": "stream"},
}


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


def publish(amqp, exchange, key, message_id, headers=None):
    amqp.basic_publish(exchange, key, b"private payload", pika.BasicProperties(message_id=message_id, headers=headers))


def events_of(trace):
    return [event for story in json.loads(trace)["stories"] for event in story["events"]]


def end_messages_in_queues(cluster, amqp):
    amqp.queue_declare("failed")
    for name, arguments in QUEUES.items():
        amqp.queue_declare(name, durable=True, arguments=arguments)
        amqp.queue_bind(name, "amq.direct")
        publish(amqp, "amq.direct", name, name)

    cluster.run("queue configure dead_letter_limit --dead-letter-age=1s --yes")
    amqp.basic_ack(next_message(amqp, "acked")[0].delivery_tag)
    for name in ["moved", "rejected", "delivery_limit", "dead_letter_limit", "not_taken", "discarded"]:
        amqp.basic_reject(next_message(amqp, name)[0].delivery_tag, requeue=name == "delivery_limit")

    amqp.queue_purge("purged")
    amqp.queue_delete("queue_deleted")
    amqp.queue_delete("retention")
    cluster.run("queue seek seek latest --yes")
    cluster.run("discard discarded --yes")
    return list(QUEUES)


def end_messages_on_their_way(cluster, amqp):
    amqp.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    publish(amqp, "later", "", "cancelled", {"x-delay": 3_600_000})
    cluster.run("topic cancel later 0")
    publish(amqp, "later", "", "unrouted", {"x-delay": 10})

    amqp.queue_declare("unique", arguments={"x-deduplication-window": 60_000})
    for message_id in ["original", "duplicate"]:
        publish(amqp, "", "unique", message_id, {"x-deduplication-header": "same"})

    amqp.queue_declare("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    with pytest.raises(pika.exceptions.NackError):
        publish(amqp, "", "full", "refused")
    return ["cancelled", "unrouted", "duplicate", "refused"]


def test_each_fate_is_known_on_every_node_after_a_restart(cluster, admin, open_channel):
    amqp = open_channel(admin)
    causes = end_messages_in_queues(cluster, amqp) + end_messages_on_their_way(cluster, amqp)

    def trace_all(node):
        traces = {cause: cluster.run(f"trace {cause}", via=[node]) for cause in causes}
        assert not {cause: trace for cause, trace in traces.items() if cause not in [event["cause"] for event in events_of(trace)]}
        assert not any(json.loads(trace)["gaps"] for trace in traces.values())
        return traces

    before = eventually(lambda: trace_all(cluster.nodes[0]))
    assert "admin" in events_of(before["acked"])[-1]["client"]

    for node in cluster.nodes:
        node.stop()
    for node in cluster.nodes:
        node.start()
    cluster.wait_until_healthy()

    for node in cluster.nodes:
        assert trace_all(node) == before
        journal = b"".join(file.read_bytes() for file in (node.data_directory / "journal").iterdir())
        assert journal and b"private payload" not in journal


def test_user_sees_only_the_queues_that_it_may_read(cluster, admin, open_channel):
    amqp = open_channel(admin)
    for queue in ["own", "foreign"]:
        amqp.queue_declare(queue)
        amqp.queue_bind(queue, "amq.fanout")
    publish(amqp, "amq.fanout", "", "for-both")
    publish(amqp, "", "foreign", "for-another")

    cluster.run("role put reader consume@/:own")
    cluster.run(f"user add ann --role=reader --new-password-file={cluster.password_file}")

    seen = eventually(lambda: cluster.run("trace for-both", user="ann"))
    assert {event["queue"] for event in events_of(seen)} - {""} == {"own", "(hidden)"}
    assert not events_of(cluster.run("trace for-another", user="ann"))


def test_journal_that_cannot_be_written_stops_no_confirm_and_admits_its_gap(start_cluster):
    with start_cluster(has_tls=True) as cluster, User(cluster).connect("/") as connection:
        amqp = connection.channel()
        amqp.confirm_delivery()
        amqp.queue_declare("jobs")
        for node in cluster.nodes:
            with node.frozen():
                shutil.rmtree(node.data_directory / "journal", ignore_errors=True)
                (node.data_directory / "journal").touch()

        def check():
            publish(amqp, "", "jobs", "job")
            assert json.loads(cluster.run("trace job"))["gaps"]

        eventually(check)
        publish(amqp, "", "jobs", "last")


def test_drop_is_found_among_many_queues_and_many_messages(cluster, admin, open_channel):
    amqp = open_channel(admin)
    amqp.exchange_declare("wide", "fanout")
    for number in range(450):
        amqp.queue_declare(f"wide-{number}", arguments={"x-max-length": 0, "x-overflow": "reject-publish"} if number == 150 else {})
        amqp.queue_bind(f"wide-{number}", "wide")
    with pytest.raises(pika.exceptions.NackError):
        publish(amqp, "wide", "", "common")

    publish(amqp, "", "wide-0", "marker")
    until = datetime.fromtimestamp(events_of(cluster.run("trace marker"))[0]["at_ms"] / 1_000 + 0.002, UTC).isoformat()
    for _ in range(210):
        publish(amqp, "", "wide-0", "common")

    assert json.loads(cluster.run("trace common"))["has_more"]
    assert [event["queue"] for event in events_of(cluster.run(f"trace common --until={until}")) if event["cause"]] == ["wide-150"]


def test_node_without_a_majority_answers_and_admits_a_gap(cluster, admin, open_channel):
    publish(open_channel(admin), "", "nowhere", "before-outage")
    alone, second, third = cluster.nodes
    cluster.run("trace before-outage", via=[alone])

    with second.frozen(), third.frozen():
        trace = cluster.run("trace before-outage", via=[alone])
    assert events_of(trace) and json.loads(trace)["gaps"]


def test_message_without_an_id_is_found_by_its_key_only_with_the_right_to_read_the_exchange(cluster, admin, open_channel):
    amqp = open_channel(admin)
    amqp.exchange_declare("sales", "topic")
    amqp.queue_declare("sales-audit")
    amqp.queue_bind("sales-audit", "sales", "#")
    amqp.basic_publish("sales", "order.payed", b"")
    publish(amqp, "sales", "order.paid", "with-id")
    amqp.basic_get("sales-audit", auto_ack=True)

    by_key = "trace --topic=sales --routing-key=order.payed --since=10m"

    def check():
        events = events_of(cluster.run(by_key))
        assert [event["is_auto_acked"] for event in events] == [False, False, True]
        return events[0]

    published = eventually(check)
    assert published["routing_key"] == "order.payed" and "admin" in published["publisher"]

    cluster.run("role put auditor consume@/:sales-audit observe@/")
    cluster.run(f"user add bob --role=auditor --new-password-file={cluster.password_file}")
    seen = eventually(lambda: cluster.run("trace with-id", user="bob"))
    assert "sales-audit" in seen and "order.paid" not in seen and "admin" not in seen
    with pytest.raises(CommandFailed, match="PERMISSION_DENIED"):
        cluster.run(by_key, user="bob")
