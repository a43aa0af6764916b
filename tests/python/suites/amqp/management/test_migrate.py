"""`quorate migrate`, with another Quorate in the place of RabbitMQ. ../test_migration.py uses the real one."""

import contextlib
import itertools
import json
import subprocess

import pytest
from pika import BasicProperties

from suites.amqp.clients import length
from support.user import EVERYTHING, User
from support.waiting import DEADLINE_S, eventually

from .helpers import assert_command_fails

PASSWORD = "not-for-logs"
POLICY = {"pattern": "^jobs", "definition": {"delivery-limit": 2, "max-length-bytes": 10**6}}


@pytest.fixture(scope="module")
def cluster(linking_cluster):
    return linking_cluster


@pytest.fixture
def source(shared_cluster, admin, cleanup):
    """The administrator of the cluster that is migrated."""
    source = User(shared_cluster)
    source.put("vhosts/moving")
    cleanup.callback(source.call, "DELETE", "vhosts/moving")
    cleanup.callback(admin.call, "DELETE", "vhosts/moving")
    source.put("users/mover", {"password": PASSWORD, "tags": "administrator"})
    source.put("permissions/moving/mover", EVERYTHING)
    source.put("policies/moving/limits", POLICY)
    return source


@pytest.fixture
def old(open_channel, source):
    """A channel of an application on the source, which has published one message."""
    old = open_channel(User(source.cluster, "mover", PASSWORD), "moving")
    old.queue_declare("jobs", durable=True, arguments={"x-queue-type": "quorum"})
    old.queue_bind("jobs", "amq.topic", "#")
    old.basic_publish("amq.topic", "job.new", "first", BasicProperties(user_id="mover"))
    return old


def migrate(admin, source, *options, **settings):
    addresses = source.node.addresses
    source_options = [f"--source-ca={source.cluster.directory}/ca.crt", f"--amqp-url=amqp://{addresses['amqp']}"]

    return admin.try_command(
        f"migrate https://mover@{addresses['management']} -p moving", *source_options, *options, stdin=PASSWORD, **settings
    )


def test_migration_needs_consent_outlasts_its_command_and_can_be_cancelled(cluster, admin, open_channel, source, old):
    plan = json.loads(migrate(admin, source, "--dry-run", "--output=json").stdout)["plan"]
    assert (plan["queues"], plan["messages"], plan["lifted_limits"]) == (1, 1, 1)
    assert_command_fails(migrate(admin, source), "--yes")
    assert "moving" not in admin.names("vhosts")
    assert source.names("policies/moving") == ["limits"]

    timeouts_s = itertools.count(4, 4)
    eventually(lambda: migrate_until_linked(admin, source, next(timeouts_s)))
    lifted = source.get("queues/moving/jobs")["effective_policy_definition"]
    assert lifted == POLICY["definition"] | {"delivery-limit": 10**9}
    assert admin.names("policies/moving") == ["limits"]
    assert length(old, "jobs") == 1

    new = open_channel(User(cluster, "mover", PASSWORD), "moving")
    method, properties, body = next(new.consume("jobs", auto_ack=True, inactivity_timeout=DEADLINE_S))
    assert (body, method.exchange, method.routing_key, properties.user_id) == (b"first", "amq.topic", "job.new", "mover")

    assert migrate(admin, source, "--cancel").returncode == 0
    assert source.names("policies/moving") == ["limits"]
    assert admin.get("parameters/shovel/moving") == []


def test_finish_is_refused_until_the_clients_have_left_and_then_drains(admin, source, old):
    assert_command_fails(migrate(admin, source, "--finish", "--yes"), "cannot finish")
    assert "moving" not in admin.names("vhosts")

    old.connection.close()
    eventually(lambda: check_has_no_connections(source))
    result = migrate(admin, source, "--finish", "--yes")

    assert "Done" in result.stdout, result.stderr
    assert admin.get("queues/moving/jobs")["messages"] == 1
    assert admin.get("parameters/shovel/moving") == []
    assert source.names("policies/moving") == ["limits"]


def test_cluster_is_not_migrated_to_itself(admin):
    url = f"https://admin@{admin.node.addresses['management']}"
    options = f"--source-ca=ca.crt --amqp-url=amqp://{admin.node.addresses['amqp']} --dry-run"

    result = admin.try_command(f"migrate {url} {options}", stdin=admin.password)

    assert_command_fails(result, "belongs to the destination")


def check_has_no_connections(source):
    assert source.get("vhosts/moving/connections") == []


def migrate_until_linked(admin, source, timeout_s):
    with contextlib.suppress(subprocess.TimeoutExpired):
        pytest.fail(migrate(admin, source, "--yes", timeout=timeout_s).stderr)

    assert "moving" in admin.names("vhosts") and admin.get("parameters/shovel/moving"), "the migration has created no link"
