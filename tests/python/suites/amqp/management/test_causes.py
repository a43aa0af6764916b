"""Each message ends with a counted cause, and the status names the obstacle of a dead letter that waits."""

import re
import secrets
import urllib.request
from collections import Counter

import pika
import pytest

from suites.amqp.clients import drain, next_message, publish_numbers, wait_for_lengths
from support.user import User
from support.waiting import eventually

QUORUM = {"x-queue-type": "quorum"}
REFUSING = {"x-overflow": "reject-publish"}
AT_LEAST_ONCE = REFUSING | {"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once"}


@pytest.fixture
def vhost(cluster, cleanup):
    name = f"causes-{secrets.token_hex(4)}"
    cluster.run(f"vhost add {name}")
    cleanup.callback(cluster.run, f"vhost delete {name} --yes")
    return name


@pytest.fixture
def amqp(admin, open_channel, vhost):
    return open_channel(admin, vhost)


def wait_for_causes(cluster, vhost, **expected):
    def check():
        page = urllib.request.urlopen(f"http://{cluster.nodes[0].addresses['http']}/metrics").read().decode()
        series = re.findall(rf'quorate_messages_removed_total{{.*vhost="{vhost}",cause="(\w+)"}} (\d+)', page)
        assert Counter({cause: int(count) for cause, count in series}) == Counter(expected)

    eventually(check)


def wait_for_problem(cluster, text):
    def check():
        assert text in str(cluster.status()["problems"])

    eventually(check)


def test_metrics_count_each_copy_once(cluster, vhost, amqp):
    amqp.queue_declare("short", arguments={"x-max-length": 6})
    publish_numbers(amqp, "", "short", 9)
    publish_numbers(amqp, "amq.direct", "nowhere", 2)

    amqp.basic_ack(next_message(amqp, "short")[0].delivery_tag)
    amqp.basic_reject(next_message(amqp, "short")[0].delivery_tag, requeue=False)
    amqp.queue_purge("short")

    wait_for_causes(cluster, vhost, over_limit=3, unrouted=2, acked=1, rejected=1, purged=4)


def test_deleted_exchange_has_no_copies_of_its_own(cluster, vhost, amqp):
    amqp.exchange_declare("gone", "fanout")
    amqp.queue_declare("left")
    amqp.queue_bind("left", "gone")
    publish_numbers(amqp, "gone", "", 5)

    amqp.exchange_delete("gone")
    amqp.queue_purge("left")

    wait_for_causes(cluster, vhost, purged=5)


def test_status_names_a_missing_dead_letter_exchange(cluster, amqp):
    amqp.queue_declare("jobs", durable=True, arguments={"x-queue-type": "standard", "x-dead-letter-exchange": "missing", "x-message-ttl": 0})
    amqp.basic_publish("", "jobs", b"job")

    wait_for_problem(cluster, "dead letters of jobs wait for a route from missing")


def test_status_names_the_obstacle_of_waiting_dead_letters(cluster, vhost, amqp):
    amqp.queue_declare("jobs", durable=True, arguments=AT_LEAST_ONCE | {"x-dead-letter-exchange": "amq.fanout", "x-message-ttl": 0})
    publish_numbers(amqp, "", "jobs", 3)
    wait_for_problem(cluster, "dead letters of jobs wait for a route from amq.fanout")

    amqp.queue_declare("failed", arguments=REFUSING | {"x-max-length": 1})
    amqp.queue_bind("failed", "amq.fanout")
    wait_for_problem(cluster, "dead letters of jobs wait for room in failed")

    assert [next_message(amqp, "failed")[2] for _ in range(3)] == [b"0", b"1", b"2"]
    wait_for_causes(cluster, vhost, moved=3)


@pytest.mark.parametrize("delay_ms", [0, 10])
def test_header_shortens_the_memory_of_one_id(amqp, delay_ms):
    amqp.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    amqp.exchange_declare("once", "x-message-deduplication", arguments={"x-cache-size": 100, "x-cache-ttl": 600_000})
    amqp.exchange_bind("once", "later")
    amqp.queue_declare("unique")
    amqp.queue_bind("unique", "once")
    received = Counter()

    def publish_again():
        for name, ttl in {"long": {}, "short": {"x-cache-ttl": 50}}.items():
            headers = ttl | {"x-deduplication-header": name, "x-delay": delay_ms}
            amqp.basic_publish("later", "", name, pika.BasicProperties(headers=headers))
        received.update(drain(amqp, "unique"))
        assert received["short"] > 2

    eventually(publish_again)
    assert received["long"] == 1


def test_transaction_publishes_thousands_to_many_queues_with_byte_limits(amqp):
    queues = [f"limited-{number}" for number in range(50)]
    for queue in queues:
        amqp.queue_declare(queue, arguments={"x-max-length-bytes": 1 << 30})
        amqp.queue_bind(queue, "amq.fanout")

    transaction = amqp.connection.channel()
    transaction.tx_select()
    for _ in range(8_100):
        transaction.basic_publish("amq.fanout", "", b"same size")
    transaction.tx_commit()

    wait_for_lengths(amqp, dict.fromkeys(queues, 8_100))


def test_retries_return_to_a_full_quorum_queue(amqp):
    amqp.queue_declare("work", durable=True, arguments=QUORUM | REFUSING | {"x-max-length": 2})
    amqp.queue_declare("wait", arguments={"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work"})

    publish_numbers(amqp, "", "wait", 9)
    wait_for_lengths(amqp, {"work": 9})


def test_quorum_queue_does_not_expire_during_a_job(cluster, vhost, amqp):
    for queue in ["busy", "idle"]:
        amqp.queue_declare(queue, durable=True, arguments=QUORUM | {"x-expires": 3_000})
        publish_numbers(amqp, "", queue, 2)
        amqp.basic_get(queue, auto_ack=queue == "idle")

    wait_for_causes(cluster, vhost, acked=1, queue_deleted=1)
    wait_for_lengths(amqp, {"busy": 1})


def test_policy_decides_the_overflow_of_a_quorum_queue(cluster, vhost, amqp):
    cluster.run(f"policy set safe jobs overflow=reject-publish --vhost={vhost}")
    amqp.queue_declare("jobs", durable=True, arguments=QUORUM | {"x-max-length": 1, "x-overflow": "drop-head"})

    with pytest.raises(pika.exceptions.NackError):
        publish_numbers(amqp, "", "jobs", 3)


def test_imported_policy_with_mirroring_spares_quorum_queues(admin, vhost, amqp):
    policy = {"name": "mirror", "pattern": "", "definition": {"ha-mode": "all", "max-length": 1}}
    admin.call("POST", f"definitions/{vhost}", {"policies": [policy]})

    for kind in ["classic", "quorum"]:
        amqp.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
        publish_numbers(amqp, "", kind, 3)
    wait_for_lengths(amqp, {"classic": 1, "quorum": 3})


def test_move_to_a_delayed_exchange_needs_a_route(admin, vhost, amqp):
    amqp.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    amqp.queue_declare("failed")
    amqp.basic_publish("", "failed", b"job", pika.BasicProperties(headers={"x-delay": 10}))

    assert "UNROUTABLE" in admin.try_command(f"move failed --topic later --yes --vhost={vhost}").stderr
    wait_for_lengths(amqp, {"failed": 1})


def test_consumer_neither_purges_a_delayed_exchange_nor_publishes_to_its_stream(cluster, admin, vhost, amqp, open_channel, cleanup):
    amqp.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    amqp.queue_declare("audit", durable=True, arguments={"x-queue-type": "stream"})
    admin.put("users/only-consumes", {"password": cluster.password, "tags": ""})
    cleanup.callback(admin.call, "DELETE", "users/only-consumes")
    admin.put(f"permissions/{vhost}/only-consumes", {"configure": "", "write": "^audit$", "read": "^(later|audit)$"})
    consumer = User(cluster, "only-consumes")

    assert "PERMISSION_DENIED" in consumer.try_command(f"publish amq.stream.audit forged --vhost={vhost}").stderr
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
        open_channel(consumer, vhost).queue_purge("amq.delayed.later")


def test_dead_letter_that_a_shovel_returns_is_no_duplicate(admin, vhost, amqp):
    amqp.queue_declare("jobs", arguments={"x-deduplication-window": 600_000, "x-dead-letter-exchange": "amq.fanout"})
    amqp.queue_bind("jobs", "amq.direct")
    amqp.queue_declare("failed")
    amqp.queue_bind("failed", "amq.fanout")
    amqp.basic_publish("amq.direct", "jobs", b"job", pika.BasicProperties(headers={"x-deduplication-header": "1"}))
    amqp.basic_reject(next_message(amqp, "jobs")[0].delivery_tag, requeue=False)

    ends = {"src-uri": f"amqp:///{vhost}", "src-queue": "failed", "dest-uri": f"amqp:///{vhost}", "dest-exchange": "amq.direct"}
    admin.put(f"parameters/shovel/{vhost}/retry", {"value": ends})
    assert next_message(amqp, "jobs")[2] == b"job"


def test_busy_worker_loses_nothing_that_fits_its_prefetch(admin, vhost, amqp, open_channel):
    amqp.queue_declare("jobs", arguments={"x-max-length": 10})
    worker = open_channel(admin, vhost)
    worker.basic_qos(prefetch_count=50)
    worker.basic_consume("jobs", lambda *_: None)

    for _ in range(50):
        amqp.basic_publish("", "jobs", bytes(200_000))
        amqp.connection.sleep(0.01)
    wait_for_lengths(amqp, {"jobs": 0})


def test_consumer_of_a_quorum_queue_has_a_default_prefetch(amqp):
    amqp.queue_declare("jobs", durable=True, arguments=QUORUM)
    amqp.basic_consume("jobs", lambda *_: None)

    publish_at_once(amqp, "jobs", 2_010)
    wait_for_lengths(amqp, {"jobs": 10})


def test_idle_shovel_takes_its_first_burst(admin, vhost, amqp):
    def check_running():
        assert [link["state"] for link in admin.get(f"shovels/{vhost}")] == ["running"]

    amqp.queue_declare("short", arguments={"x-max-length": 10})
    ends = {"src-uri": f"amqp:///{vhost}", "src-queue": "short", "dest-uri": f"amqp:///{vhost}", "dest-queue": "long"}
    admin.put(f"parameters/shovel/{vhost}/burst", {"value": ends})
    eventually(check_running)

    publish_at_once(amqp, "short", 50)
    wait_for_lengths(amqp, {"long": 50})


def publish_at_once(amqp, queue, count):
    with amqp.connection.channel() as transaction:
        transaction.tx_select()
        publish_numbers(transaction, "", queue, count)
        transaction.tx_commit()
