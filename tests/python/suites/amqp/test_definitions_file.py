"""Restarts nodes with definitions files, between changes that an operator makes by hand."""

import json
import shutil
import time
import urllib.request

import pytest

from support.waiting import eventually

QUEUE = {"vhost": "/", "name": "mail", "durable": True}
BINDING = {"vhost": "/", "source": "events", "destination": "mail", "destination_type": "queue", "routing_key": ""}
ADA = {"name": "ada", "password": "a long password", "tags": []}
PERMISSION = {"user": "ada", "vhost": "/", "configure": "", "write": ".*", "read": ".*"}
SENDERS = {"quorate": {"roles": [{"name": "senders", "grants": []}]}}
EXPIRY = {"pattern": "^m", "definition": {"expires": 10**7}}
UNREACHABLE = 2**63 - 1
NO_LIMITS = {"max-length": UNREACHABLE, "max-length-bytes": UNREACHABLE}


def policies(**limits):
    entries = [{"vhost": "/", "name": name, "pattern": name, "definition": {"max-length": limit}} for name, limit in limits.items()]
    return {"policies": entries}


def ranked(**limits):
    return [entry | {"priority": -index} for index, entry in enumerate(policies(**limits)["policies"])]


FIRST = policies(one=1, two=2)


@pytest.fixture
def cluster(start_cluster):
    cluster = start_cluster()
    for node in cluster.nodes:
        file_of(node).write_text(json.dumps(FIRST))
        node.options = [f"--definitions-file={file_of(node)}"]

    with cluster:
        yield cluster


def test_queue_that_is_created_again_gets_its_bindings(cluster):
    file = {"queues": [QUEUE], "bindings": [BINDING | {"source": "amq.fanout"}]}
    restart(cluster.nodes[0], file)
    cluster.run("queue delete mail --yes")

    restart(cluster.nodes[0], file | {"queues": [QUEUE | {"arguments": {"x-queue-type": "quorum"}}]})
    assert [binding["destination"] for binding in export(cluster)["bindings"]] == ["mail"]


def test_skipped_binding_does_not_bring_back_another_one(cluster):
    file = {"queues": [QUEUE], "bindings": [BINDING, BINDING | {"source": "amq.fanout"}]}
    restart(cluster.nodes[0], file)
    cluster.run("queue delete mail --yes")
    cluster.run("queue create mail --type classic")

    restart(cluster.nodes[0], file)
    assert export(cluster)["bindings"] == []


def test_each_changed_entry_is_applied_once(cluster):
    first, second, _ = cluster.nodes
    changed = policies(one=1, two=20)

    cluster.run("definitions import -", stdin=json.dumps(policies(one=100)))
    restart(first, policies(two=2, one=1))
    assert limits(cluster) == [100, 2], "after a restart with the same entries"

    restart(first, changed)
    assert limits(cluster) == [100, 20], "after a change of one entry"

    cluster.run("definitions import -", stdin=json.dumps(policies(two=200)))
    restart(second, FIRST)
    restart(second, changed)
    assert limits(cluster) == [100, 200], "after the rest of the rollout"

    restart(second, FIRST)
    assert limits(cluster) == [100, 2], "after the return to the first file"


def test_replaced_node_brings_back_no_older_file(cluster):
    first, second, _ = cluster.nodes
    for node in (first, second):
        restart(node, policies(one=1, two=20))

    restart(second, FIRST, loses_disk=True)
    restart(second, FIRST)
    assert limits(cluster) == [1, 20]
    assert "ignored the definitions file" in second.log.read_text()


def test_mistakes_stop_no_node_and_their_correction_applies_what_was_skipped(cluster):
    first, second, _ = cluster.nodes
    exchange = {"vhost": "/", "name": "events", "type": "fanout", "durable": True}
    correct = {"queues": [QUEUE], "exchanges": [exchange], "bindings": [BINDING]}
    mistyped = {**correct, "exchanges": [{**exchange, "type": "funout"}]}

    restart(first, "no object")
    restart(first, mistyped)
    restart(first, correct)
    assert [binding["source"] for binding in export(cluster)["bindings"]] == ["events"]

    restart(second, mistyped, loses_disk=True)


def test_queue_beyond_a_limit_is_created_when_the_limit_is_raised(cluster):
    for limit in (1, 2):
        restart(cluster.nodes[0], {"vhosts": [{"name": "/", "limits": {"max-queues": limit}}], "queues": [QUEUE, {**QUEUE, "name": "news"}]})

    assert [queue["name"] for queue in export(cluster)["queues"]] == ["mail", "news"]


def test_only_the_entries_that_would_delete_messages_are_left_out(cluster):
    for name in ("five", "two"):
        cluster.run(f"queue create {name} --type classic")
        cluster.run(f"publish --queue {name} kept")
    queues = [QUEUE, {"vhost": "/", "name": "five", "durable": True, "settings": {"max-length": 0}}]

    for node in cluster.nodes[:2]:
        restart(node, policies(one=10, two=0, zero=30) | {"users": [ADA], "queues": queues})

    assert limits(cluster) == [10, 2, 30]
    assert [queue["name"] for queue in export(cluster)["queues"]] == ["five", "mail", "two"]
    assert [user["name"] for user in export(cluster)["users"]] == ["ada", "admin"]

    for name, precaution in [("five", "left out the queue"), ("two", "raised the limits of the policy")]:
        assert f'the import {precaution} "{name}"' in cluster.nodes[0].log.read_text()
        assert "kept" in cluster.run(f"consume {name} --count 1")


@pytest.mark.parametrize(
    ("before", "limits_after"),
    [
        ({"name": "other", "pattern": "other"}, NO_LIMITS),
        ({"definition": {"max-length": 5, "max-length-bytes": 500}}, {"max-length": 5, "max-length-bytes": 900}),
        ({"pattern": "other", "definition": {"max-length": 0}}, NO_LIMITS),
    ],
)
def test_policy_whose_limit_would_delete_messages_still_routes_dead_letters(cluster, before, limits_after):
    route = {"dead-letter-exchange": "amq.fanout"}
    policy = {"vhost": "/", "name": "jobs", "pattern": "jobs", "definition": {"max-length": 0, "max-length-bytes": 900} | route}
    restart(cluster.nodes[0], {"policies": [policy | before]})
    cluster.run("queue create jobs --type classic")
    cluster.run("publish --queue jobs kept")

    queues = [QUEUE, QUEUE | {"name": "new-jobs", "arguments": {"x-max-length": 1}}]
    restart(cluster.nodes[0], {"policies": [policy], "queues": queues, "bindings": [BINDING | {"source": "amq.fanout"}]})
    for payload in ("oldest", "newest"):
        cluster.run(f"publish --queue new-jobs {payload}")

    assert export(cluster)["policies"][0]["definition"] == limits_after | route
    assert "oldest" in cluster.run("consume mail --count 1")
    assert "kept" in cluster.run("consume jobs --count 1")


@pytest.mark.parametrize(("name", "age_after"), [("retention", "1D"), ("new", "100Y")])
def test_raised_age_limit_retains_a_stream_and_spares_the_policy_of_a_queue(cluster, name, age_after):
    retention = {"vhost": "/", "name": "retention", "pattern": "log", "priority": 5, "definition": {"max-age": "1D"}}
    route = {"vhost": "/", "name": "route", "pattern": "jobs", "definition": {"dead-letter-exchange": "amq.fanout"}}
    stream = QUEUE | {"name": "log", "arguments": {"x-queue-type": "stream"}}
    queues = [QUEUE, stream, QUEUE | {"name": "jobs", "arguments": {"x-max-length": 1}}]
    restart(cluster.nodes[0], {"policies": [retention, route], "queues": queues, "bindings": [BINDING | {"source": "amq.fanout"}]})
    for payload in ("oldest", "newest"):
        cluster.run(f"publish --queue log {payload}")
    time.sleep(1)

    shorter = retention | {"name": name, "pattern": ".*", "priority": 6, "definition": {"max-age": "1s"}}
    restart(cluster.nodes[0], {"policies": [shorter]})
    for payload in ("oldest", "newest"):
        cluster.run(f"publish --queue jobs {payload}")

    assert [policy["definition"] for policy in export(cluster)["policies"] if policy["name"] == name] == [{"max-age": age_after}]
    assert "oldest" in cluster.run("consume mail --count 1")


def test_operator_policy_expires_no_queue_with_messages(cluster):
    cluster.run("queue create mail --type classic")
    cluster.run("publish --queue mail kept")
    expiry = {"pattern": "mail", "definition": {"expires": 1}}

    restart(cluster.nodes[0], {"parameters": [{"vhost": "/", "name": "idle", "component": "operator_policy", "value": expiry}]})
    assert 'the import raised the limits of the operator policy "idle"' in cluster.nodes[0].log.read_text()
    assert [parameter["value"]["definition"] for parameter in export(cluster)["parameters"]] == [{"max-length": UNREACHABLE}]
    assert "kept" in cluster.run("consume mail --count 1")


def test_corrected_policy_finds_its_dead_letter_queue(cluster):
    def file_with(limit):
        limited = {"max-length": limit, "dead-letter-exchange": "events"}
        exchange = {"vhost": "/", "name": "events", "type": "fanout", "durable": True}
        entries = [{"vhost": "/", "name": "jobs", "pattern": "jobs", "definition": limited}, *policies(mail=100)["policies"]]

        return {"policies": entries, "exchanges": [exchange], "queues": [QUEUE], "bindings": [BINDING]}

    cluster.run("queue create jobs --type classic")
    cluster.run("publish --queue jobs oldest")
    for limit in (0, 1):
        restart(cluster.nodes[0], file_with(limit))

    cluster.run("publish --queue jobs newest")
    assert [binding["destination"] for binding in export(cluster)["bindings"]] == ["mail"]
    assert "oldest" in cluster.run("consume mail --count 1")


def test_refused_file_overwrites_nothing_later_and_still_declares_missing_queues(cluster):
    queues = {"queues": [QUEUE | {"auto_delete": True}]}
    restart(cluster.nodes[0], FIRST | queues)
    cluster.run("queue create two --type classic")
    cluster.run("publish --queue two kept")

    for _ in range(2):
        cluster.run("definitions import -", stdin=json.dumps(policies(two=200)))
        cluster.run("queue delete mail --yes")
        restart(cluster.nodes[0], policies(one=1, two=0) | queues)

        assert limits(cluster) == [1, 200]
        assert [queue["name"] for queue in export(cluster)["queues"]] == ["mail", "two"]
        cluster.run("queue purge two --yes")


def test_next_change_of_a_refused_file_keeps_a_change_by_hand(cluster):
    cluster.run("queue create two --type classic")
    cluster.run("publish --queue two kept")
    restart(cluster.nodes[0], policies(one=10, two=0))

    cluster.run("definitions import -", stdin=json.dumps(policies(two=200)))
    cluster.run("queue purge two --yes")
    restart(cluster.nodes[0], policies(one=10, two=0, zero=5))
    assert limits(cluster) == [10, 200, 5]


def test_correction_of_a_refused_file_creates_its_objects_and_keeps_a_revocation(cluster):
    cluster.run("queue create two --type classic")
    cluster.run("publish --queue two kept")
    rest = {"vhosts": [{"name": "shop"}], "queues": [QUEUE], "users": [ADA], "permissions": [PERMISSION | {"vhost": "shop"}]}
    restart(cluster.nodes[0], policies(two=0) | rest)
    cluster.run("permission clear ada --vhost shop")

    restart(cluster.nodes[0], policies(two=20) | rest)
    assert limits(cluster) == [1, 20]
    assert [queue["name"] for queue in export(cluster)["queues"]] == ["mail", "two"]
    assert entries_of_ada(cluster, "permissions") == []


def test_policy_with_a_raised_limit_still_hides_a_lower_one(cluster):
    cluster.run("queue create mail --type classic")
    cluster.run("publish --queue mail kept")

    restart(cluster.nodes[0], {"policies": ranked(mail=0, m=0)})
    assert limits(cluster) == [0, UNREACHABLE, 1, 2]
    assert "kept" in cluster.run("consume mail --count 1")


def test_policy_that_is_left_out_holds_back_only_the_tighter_limits_of_lower_ones(cluster):
    high, mail, ma, news, one = ranked(high=9, mail=5, ma=0, news=7, one=1000)
    restart(cluster.nodes[0], {"policies": [mail, ma], "queues": [QUEUE]})
    cluster.run("publish --queue mail kept")

    # With another pattern, the policy would leave its queue to the limit of 0.
    restart(cluster.nodes[0], {"policies": [high, mail | {"pattern": "news-of-today"}, ma, news, one]})
    assert limits(cluster) == [9, 0, 5, UNREACHABLE, 1000, 2]
    assert 'the import left out the policy "mail"' in cluster.nodes[0].log.read_text()
    assert "kept" in cluster.run("consume mail --count 1")


def test_new_role_brings_back_no_deleted_user(cluster):
    users = {"users": [ADA | {"roles": ["senders"]}]}
    restart(cluster.nodes[0], users | SENDERS)
    cluster.run("user delete ada --yes")
    cluster.run("role delete senders")

    restart(cluster.nodes[0], users | {"quorate": {"roles": [{"name": "senders", "grants": [], "topic_permissions": []}]}})
    assert [user["name"] for user in export(cluster)["users"]] == ["admin"]


def test_skipped_topic_permission_follows_its_user(cluster):
    restriction = {"user": "ada", "vhost": "/", "exchange": "amq.topic", "write": "^ok", "read": "^ok"}
    restart(cluster.nodes[0], {"topic_permissions": [restriction]})
    cluster.run("definitions import -", stdin=json.dumps({"users": [ADA], "permissions": [PERMISSION | {"write": ""}]}))

    restart(cluster.nodes[0], {"permissions": [PERMISSION], "topic_permissions": [restriction]})
    assert entries_of_ada(cluster, "topic_permissions") == [restriction]


def test_skipped_user_undoes_no_later_revocation(cluster):
    user = ADA | {"roles": ["senders"]}
    file = {"users": [user], "permissions": [PERMISSION]}
    restart(cluster.nodes[0], file)
    cluster.run("definitions import -", stdin=json.dumps(file | SENDERS))

    cluster.run("permission clear ada --vhost /")
    file["users"] = [user | {"password": "another long password"}]
    restart(cluster.nodes[0], file)
    assert entries_of_ada(cluster, "permissions") == []

    cluster.run("user delete ada --yes")
    restart(cluster.nodes[0], file | SENDERS)
    assert [user["name"] for user in export(cluster)["users"]] == ["admin"]


@pytest.mark.parametrize("change", [{"password_hash": ""}, {"password": ADA["password"], "roles": ["absent"]}])
def test_file_revokes_a_permission_whatever_it_does_to_the_user(cluster, change):
    restart(cluster.nodes[0], {"users": [ADA], "permissions": [PERMISSION]})
    cluster.run("user roles ada admin")

    revoked = PERMISSION | {"write": "", "read": "^none$"}
    restart(cluster.nodes[0], {"users": [{"name": "ada", "tags": [], **change}], "permissions": [revoked]})
    assert entries_of_ada(cluster, "permissions") == [revoked]


def test_invalid_topic_permission_still_forbids_in_a_new_virtual_host(cluster):
    restriction = {"user": "ada", "vhost": "shop", "exchange": "amq.topic", "write": "^(ok", "read": "^ok"}
    file = {"users": [ADA], "permissions": [PERMISSION | {"vhost": "shop"}], "topic_permissions": [restriction]}
    restart(cluster.nodes[0], file | {"vhosts": [{"name": "shop"}]})
    cluster.run("vhost delete shop --yes")

    restart(cluster.nodes[0], file | {"vhosts": [{"name": "shop", "description": "again"}]})
    assert entries_of_ada(cluster, "topic_permissions") == [restriction | {"write": "", "read": ""}]


def test_contents_of_a_skipped_virtual_host_overwrite_nothing(cluster):
    def in_shop(**limits):
        return {"policies": [policy | {"vhost": "shop"} for policy in policies(**limits)["policies"]]}

    restart(cluster.nodes[0], in_shop(mail=3, news=4))
    cluster.run("vhost create shop")
    cluster.run("definitions import -", stdin=json.dumps(in_shop(mail=300)))

    restart(cluster.nodes[0], in_shop(mail=3, news=4))
    assert limits(cluster) == [1, 2, 300, 4]
    assert 'the import left out the policy "mail" in "shop"' in cluster.nodes[0].log.read_text()


def test_new_binding_does_not_bring_back_one_with_other_arguments(cluster):
    first, second = (BINDING | {"source": "amq.headers", "arguments": {"tenant": name}} for name in "ab")
    restart(cluster.nodes[0], {"queues": [QUEUE], "bindings": [first]})
    cluster.run("queue delete mail --yes")
    cluster.run("queue create mail --type classic")

    restart(cluster.nodes[0], {"queues": [QUEUE], "bindings": [first, second]})
    assert [binding["arguments"]["tenant"] for binding in export(cluster)["bindings"]] == ["b"]


def test_permission_returns_with_its_topic_permission(cluster):
    restriction = {"user": "ada", "vhost": "shop", "exchange": "amq.topic", "write": "^ok", "read": "^ok"}
    file = {"vhosts": [{"name": "shop"}], "users": [ADA], "topic_permissions": [restriction]}
    restart(cluster.nodes[0], file | {"permissions": [PERMISSION | {"vhost": "shop"}]})
    cluster.run("vhost delete shop --yes")
    cluster.run("vhost create shop")

    restart(cluster.nodes[0], file | {"permissions": [PERMISSION | {"vhost": "shop", "read": ""}]})
    assert entries_of_ada(cluster, "topic_permissions") == [restriction]


def test_incomplete_first_file_applies_nothing(start_cluster):
    with start_cluster() as cluster:
        node = cluster.nodes[2]
        node.options = [f"--definitions-file={file_of(node)}"]
        file_of(node).write_text(json.dumps({"users": [ADA], "queues": [QUEUE], "bindings": [BINDING]}))
        node.kill()
        node.start()

        def check_refused():
            assert "the import skips the binding" in node.log.read_text()

        eventually(check_refused)
        restart(node, {"queues": [QUEUE | {"arguments": {"x-max-length": 50}}]})
        assert [user["name"] for user in export(cluster)["users"]] == ["admin"]


def test_entry_without_a_virtual_host_holds_back_no_other(cluster):
    restart(cluster.nodes[0], policies(one=10) | {"queues": [{"name": "stray", "auto_delete": True}]})
    assert limits(cluster) == [10, 2]


def test_queue_is_created_once_after_its_conflict_is_deleted(cluster):
    quorum = {"queues": [{**QUEUE, "arguments": {"x-queue-type": "quorum"}}]}
    cluster.run("queue create mail --type classic")
    restart(cluster.nodes[0], quorum)

    for count in (1, 0):
        cluster.run("queue delete mail --yes")
        restart(cluster.nodes[0], quorum)
        assert len(export(cluster)["queues"]) == count


@pytest.mark.parametrize(
    "definitions",
    [
        {"queues": [QUEUE | {"auto_delete": True}]},
        {"queues": [QUEUE], "policies": [{"vhost": "/", "name": "idle", **EXPIRY}]},
        {"queues": [QUEUE], "parameters": [{"vhost": "/", "name": "idle", "component": "operator_policy", "value": EXPIRY}]},
    ],
)
def test_queue_that_deletes_itself_returns_only_if_it_is_missing(cluster, definitions):
    definitions = definitions | {"bindings": [BINDING | {"source": "amq.fanout"}]}
    restart(cluster.nodes[0], definitions)
    cluster.run("queue configure mail --max-length 1000")
    configured = export(cluster)["queues"]

    restart(cluster.nodes[0], definitions)
    assert export(cluster)["queues"] == configured

    cluster.run("queue delete mail --yes")
    restart(cluster.nodes[0], definitions)
    assert len(export(cluster)["bindings"]) == 1


def test_file_changes_the_password_of_a_user_who_was_given_a_role(cluster):
    hashes = set()
    for password in ("the first password", "the second password"):
        restart(cluster.nodes[0], {"users": [{"name": "ada", "password": password, "tags": []}]})
        cluster.run("role put senders publish@/")
        cluster.run("user roles ada senders")
        hashes.add(str(export(cluster)["users"]))

    assert len(hashes) == 2


def test_entry_applies_when_its_override_is_removed(cluster):
    restart(cluster.nodes[0], {"policies": FIRST["policies"] + policies(one=9)["policies"]})
    restart(cluster.nodes[0], FIRST)
    assert limits(cluster) == [1, 2]


def file_of(node):
    return node.log.with_suffix(".json")


def restart(node, definitions, loses_disk=False):
    def check_ready():
        try:
            urllib.request.urlopen(f"http://{node.addresses['http']}/readyz").close()
        except OSError as error:
            raise AssertionError(f"node {node.number} is not ready") from error

    node.kill()
    if loses_disk:
        shutil.rmtree(node.data_directory)

    file_of(node).write_text(json.dumps(definitions))
    node.start()
    eventually(check_ready)


def export(cluster):
    path = cluster.directory / "export.json"
    path.unlink(missing_ok=True)

    cluster.run(f"definitions export --file {path}")
    return json.loads(path.read_text())


def entries_of_ada(cluster, kind):
    return [entry for entry in export(cluster)[kind] if entry["user"] == "ada"]


def limits(cluster):
    return [policy["definition"]["max-length"] for policy in export(cluster)["policies"]]
