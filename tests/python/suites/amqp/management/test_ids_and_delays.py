"""Where message IDs are compared, what a delay does to its header, and which mandatory messages return."""

import secrets

import pytest
from pika import BasicProperties
from pika.exceptions import NackError, UnroutableError

from suites.amqp.clients import drain, next_message, wait_for_lengths

WINDOW = {"x-deduplication-window": 600_000}
HOUR_MS = 3_600_000


@pytest.fixture
def vhost(cluster, cleanup):
    name = f"ids-{secrets.token_hex(4)}"
    cluster.run(f"vhost add {name}")
    cleanup.callback(cluster.run, f"vhost delete {name} --yes")
    return name


@pytest.fixture
def amqp(admin, open_channel, vhost):
    return open_channel(admin, vhost)


def declare_delayed(amqp, name):
    amqp.exchange_declare(name, "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    amqp.queue_declare(name)
    amqp.queue_bind(name, name)


def test_message_id_counts_only_in_the_first_exchange(admin, vhost, amqp):
    admin.put(f"policies/{vhost}/once", {"pattern": ".*", "apply-to": "all", "definition": {"deduplication-window": 600_000}})
    amqp.exchange_declare("behind", "fanout")
    amqp.queue_declare("audit")
    amqp.queue_bind("audit", "behind")
    for exchange in ["orders", "invoices"]:
        amqp.exchange_declare(exchange, "fanout")
        amqp.exchange_bind("behind", exchange)

    for exchange in ["orders", "orders", "invoices", "", ""]:
        amqp.basic_publish(exchange, "audit", exchange or "direct", BasicProperties(message_id="1"))
    for exchange in ["orders", "invoices", ""]:
        amqp.basic_publish(exchange, "audit", "header", BasicProperties(headers={"x-deduplication-header": "2"}))

    assert drain(amqp, "audit") == ["orders", "invoices", "direct", "direct", "header"]


def test_queue_compares_the_id_of_a_grpc_publish_only_if_that_names_it(admin, vhost, amqp):
    amqp.queue_declare("mails", arguments=WINDOW)
    amqp.queue_bind("mails", "amq.fanout")

    for arguments in [
        "amq.fanout routed --message-id 1",
        "amq.default named --routing-key mails --message-id 1",
        "amq.fanout header --header x-deduplication-header=2",
    ]:
        for _ in range(2):
            admin.command(f"publish {arguments} --vhost={vhost}")

    assert drain(amqp, "mails") == ["routed", "routed", "named", "header"]


def test_refused_message_can_be_published_again(amqp):
    amqp.exchange_declare("once", "fanout", arguments=WINDOW)
    for queue, arguments in {"free": {}, "full": {"x-max-length": 1, "x-overflow": "reject-publish"}}.items():
        amqp.queue_declare(queue, arguments=arguments)
        amqp.queue_bind(queue, "once")
    amqp.basic_publish("", "full", "earlier")

    with pytest.raises(NackError):
        amqp.basic_publish("once", "", "job", BasicProperties(message_id="1"))
    amqp.queue_purge("full")
    for _ in range(2):
        amqp.basic_publish("once", "", "job", BasicProperties(message_id="1"))

    assert [drain(amqp, "free"), drain(amqp, "full")] == [["job", "job"], ["job"]]


def test_mandatory_message_returns_although_its_exchange_retains_it(admin, vhost, amqp):
    admin.command(f"topic create kept --retention-age 1d --deduplication-window 10m --vhost={vhost}")

    with pytest.raises(UnroutableError):
        amqp.basic_publish("kept", "", "job", BasicProperties(message_id="1"), mandatory=True)
    amqp.queue_declare("jobs")
    amqp.queue_bind("jobs", "kept", "#")
    amqp.basic_publish("kept", "", "job", BasicProperties(message_id="1"), mandatory=True)

    assert drain(amqp, "jobs") == ["job"]


def test_shovel_counts_a_retained_message_as_stored(admin, vhost, amqp):
    admin.command(f"topic create kept --retention-age 1d --vhost={vhost}")
    amqp.queue_declare("source")
    amqp.basic_publish("", "source", "job")

    admin.command(f"move source --topic kept --yes --vhost={vhost}")

    wait_for_lengths(amqp, {"source": 0})
    assert admin.command(f"read kept --raw --vhost={vhost}").split() == ["job"]


def test_delay_is_negated_and_a_positive_value_delays_again(admin, vhost, amqp):
    declare_delayed(amqp, "later")
    amqp.basic_publish("later", "", "job", BasicProperties(headers={"x-delay": 10}))
    properties = next_message(amqp, "later")[1]
    assert properties.headers == {"x-delay": -10}

    amqp.basic_publish("later", "", "copy", properties)
    amqp.basic_publish("later", "", "held", BasicProperties(headers={"x-delay": HOUR_MS}))
    assert drain(amqp, "later") == ["copy"]

    admin.command(f"publish later grpc --header x-delay=20 --vhost={vhost}")
    assert next_message(amqp, "later")[1].headers == {"x-delay": "-20"}


def test_other_exchange_leaves_the_delay_alone_and_a_move_obeys_it(admin, vhost, amqp):
    declare_delayed(amqp, "later")
    amqp.queue_declare("plain")
    amqp.basic_publish("", "plain", "job", BasicProperties(headers={"x-delay": 10}))

    admin.command(f"move plain --topic later --yes --vhost={vhost}")

    assert next_message(amqp, "later")[1].headers["x-delay"] == -10
