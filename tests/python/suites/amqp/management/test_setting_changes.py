"""A change of settings removes no message without asking, and needs the permissions for what it does."""

import json
import time

import pytest

from suites.amqp.clients import drain, length, next_message, publish_numbers, wait_for_lengths
from support.user import User
from support.waiting import eventually

from .helpers import assert_command_fails, raises_channel_error

AT_LEAST_ONCE = "--overflow=reject-publish --dead-letter-strategy=at-least-once"
# Long enough for the leader to try to move the dead letters.
MOVE_S = 1


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture
def amqp(admin, open_channel):
    return open_channel(admin)


def create_with_dead_letters(admin, amqp, name, options):
    """Rejects four messages. Their destination is the queue `NAME.failed`."""
    admin.command(f"queue create {name} --dead-letter-exchange=amq.default --dead-letter-routing-key={name}.failed {options}")
    publish_numbers(amqp, "", name, 4)

    for _ in range(4):
        amqp.basic_reject(next_message(amqp, name)[0].delivery_tag, requeue=False)
    time.sleep(MOVE_S)


def import_file(admin, **lists):
    return admin.try_command("definitions import - --vhost=/", stdin=json.dumps(lists))


@pytest.mark.parametrize(
    ("name", "options", "change"),
    [
        ("overflow", f"--type=quorum {AT_LEAST_ONCE}", "--overflow=drop-head"),
        ("strategy", f"--type=quorum {AT_LEAST_ONCE}", "--dead-letter-strategy=at-most-once"),
        ("limit", "--type=standard", "--dead-letter-messages-max=0"),
    ],
)
def test_dead_letters_that_wait_for_room_arrive_after_a_change(admin, amqp, open_channel, name, options, change):
    admin.command(f"queue create {name}.failed --max-length=0")
    create_with_dead_letters(admin, amqp, name, options)

    admin.command(f"queue configure {name} {change}")
    time.sleep(MOVE_S)
    with raises_channel_error(406):
        open_channel(admin).queue_delete(name, if_empty=True)

    def check_arrival():
        assert length(amqp, f"{name}.failed") == 4

    admin.command(f"queue configure {name}.failed --max-length=none")
    eventually(check_arrival)
    assert drain(amqp, f"{name}.failed") == ["0", "1", "2", "3"]


def test_unrouted_dead_letters_outlast_the_end_of_at_least_once(admin, amqp):
    create_with_dead_letters(admin, amqp, "unrouted", f"{AT_LEAST_ONCE} --dead-letter-messages-max=1")

    admin.command("queue configure unrouted --overflow=drop-head")
    admin.command("queue create unrouted.failed")

    wait_for_lengths(amqp, {"unrouted.failed": 4})


def test_policy_keeps_rejected_messages_within_its_limit(admin, amqp):
    admin.put("policies/%2F/kept", {"pattern": "^kept$", "definition": {"keep-rejected": True, "dead-letter-messages-max": 3}})
    amqp.queue_declare("kept", durable=True)

    def check_policy():
        assert admin.get("queues/%2F/kept")["policy"] == "kept"

    def check_dead_letters():
        assert admin.get("queues/%2F/kept")["messages_dead"] == 3

    eventually(check_policy)
    publish_numbers(amqp, "", "kept", 4)
    for _ in range(4):
        amqp.basic_reject(next_message(amqp, "kept")[0].delivery_tag, requeue=False)
    eventually(check_dead_letters)


def test_import_counts_what_a_policy_and_a_setting_remove_together(admin, amqp):
    admin.command("queue create both")
    publish_numbers(amqp, "", "both", 5)
    policy = {"name": "both", "pattern": "^both$", "definition": {"max-length": 1}}
    queue = {"name": "both", "settings": {"overflow": "drop-head"}}

    assert_command_fails(import_file(admin, policies=[policy], queues=[queue]), "4 waiting message")
    assert length(amqp, "both") == 5


def test_import_of_an_earlier_export_undoes_a_change(admin):
    import_file(admin, queues=[{"name": "undone"}])
    admin.command("queue configure undone --max-length=3")
    import_file(admin, queues=[{"name": "undone"}])

    assert "x-max-length" not in admin.get("queues/%2F/undone")["arguments"]


def test_new_routing_key_of_dead_letters_needs_the_permission_to_read_them(cluster, admin):
    admin.command("queue create secret --dead-letter-exchange=amq.default")
    admin.put("users/planner", {"password": "word", "tags": ""})
    admin.put("permissions/%2F/planner", {"configure": ".*", "write": ".*", "read": "^own$"})
    planner = User(cluster, "planner", "word")
    eventually(lambda: planner.command("queue configure secret --max-length=9"))

    assert_command_fails(planner.try_command("queue configure secret --dead-letter-routing-key=own"), "PERMISSION_DENIED")


def test_value_after_a_flag_belongs_to_the_flag(admin):
    admin.command("queue create lasting amq.fanout --auto-delete false")

    assert not admin.get("queues/%2F/lasting")["auto_delete"]
