"""Policies change queues and exchanges that are in use."""

import json
import re
import uuid

import pytest
from pika import BasicProperties

from suites.amqp.clients import drain, length, publish_numbers, wait_for_lengths
from support.waiting import eventually

from .helpers import assert_command_fails


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture
def amqp(admin, open_channel):
    return open_channel(admin)


def put_policy(admin, name, definition):
    admin.put(f"policies/%2F/{name}", {"pattern": f"^{name}", "definition": definition})


def fill(amqp, queue, count, arguments=None):
    amqp.queue_declare(queue, durable=True, arguments=arguments)
    publish_numbers(amqp, "", queue, count)


def test_policy_changes_a_queue_until_it_is_deleted(admin, amqp):
    fill(amqp, "live", 4, {"x-max-length": 4})
    put_policy(admin, "live", {"max-length": 2})
    assert drain(amqp, "live") == ["2", "3"]

    admin.call("DELETE", "policies/%2F/live")
    fill(amqp, "live", 5, {"x-max-length": 4})
    assert length(amqp, "live") == 4
    assert admin.get("queues/%2F/live")["effective_policy_definition"] == {}


def test_policy_adds_deduplication_for_a_running_publisher(admin, amqp):
    amqp.exchange_declare("unique", "fanout")
    amqp.queue_declare("unique")
    amqp.queue_bind("unique", "unique")
    publish_twice(amqp, expected_copies=2)

    # A connection remembers the rules of an exchange for one second.
    put_policy(admin, "unique", {"deduplication-window": 600_000})
    eventually(lambda: publish_twice(amqp, expected_copies=1))

    admin.call("DELETE", "policies/%2F/unique")
    publish_twice(amqp, expected_copies=2)


def publish_twice(amqp, expected_copies):
    properties = BasicProperties(message_id=str(uuid.uuid4()))
    for _ in range(2):
        amqp.basic_publish("unique", "", "order", properties)

    copies = len(drain(amqp, "unique"))
    assert copies == expected_copies, f"expected {expected_copies} copies of a message, but found {copies}"


def test_key_order_applies_only_to_new_queues(admin, amqp):
    amqp.queue_declare("keyed-old")
    put_policy(admin, "keyed", {"key-ordered": True})
    amqp.queue_declare("keyed-new")

    assert not re.search("key-ordered +true", admin.command("queue describe keyed-old"))
    assert re.search("key-ordered +true", admin.command("queue describe keyed-new"))


def test_policy_survives_the_death_of_the_leader(cluster, admin, amqp, cleanup):
    leader = cluster.nodes[1]
    eventually(lambda: cluster.make_leader(leader))
    fill(amqp, "lasting-old", 1)
    put_policy(admin, "lasting", {"max-length": 2})

    leader.kill()
    cleanup.callback(cluster.wait_until_healthy)
    cleanup.callback(leader.start)
    fill(amqp, "lasting-old", 3)
    fill(amqp, "lasting-new", 3)
    wait_for_lengths(amqp, {"lasting-old": 2, "lasting-new": 2})

    admin.call("DELETE", "policies/%2F/lasting")
    fill(amqp, "lasting-old", 1)
    assert length(amqp, "lasting-old") == 3


def test_import_removes_messages_only_with_yes(admin, amqp):
    fill(amqp, "long", 5)
    text = json.dumps(file_with_limit("long", 2))

    assert admin.import_text(text, "--dry-run")["removed_messages"] == 3
    assert_command_fails(admin.try_command("definitions import -", stdin=text), "(?s)remove 3 waiting.*--yes")
    assert length(amqp, "long") == 5
    assert "long" not in admin.names("policies")

    admin.import_text(text, "--yes")
    assert drain(amqp, "long") == ["3", "4"]


def test_http_import_removes_messages_only_with_yes(admin, amqp):
    fill(amqp, "full", 3)
    file = file_with_limit("full", 1)

    assert admin.call("POST", "definitions?dry_run=true", file)["removed_messages"] == 2
    assert admin.request("POST", "definitions", file).status == 400
    assert length(amqp, "full") == 3

    assert admin.request("POST", "definitions?yes=true", file).status == 204
    assert drain(amqp, "full") == ["2"]


def file_with_limit(queue, limit):
    return {"policies": [{"vhost": "/", "name": queue, "pattern": f"^{queue}$", "definition": {"max-length": limit}}]}
