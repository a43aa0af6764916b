"""Restarts nodes with definitions files, between changes that an operator makes by hand."""

import json
import re
import shutil
import urllib.request

import pytest

from support.waiting import eventually

from .test_standby import new_standby

QUEUE = {"vhost": "/", "name": "mail", "durable": True}
BINDING = {"vhost": "/", "source": "events", "destination": "mail", "destination_type": "queue", "routing_key": ""}
ADA = {"name": "ada", "password": "a long password", "tags": []}
PERMISSION = {"user": "ada", "vhost": "/", "configure": "", "write": ".*", "read": ".*"}
EXCHANGE = {"vhost": "/", "name": "events", "type": "fanout", "durable": True}
SHOVEL = {"src-uri": "amqp://elsewhere", "src-queue": "mail", "dest-uri": "amqp://", "dest-queue": "mail"}
DIFFER = "DEFINITIONS_DIFFER"


def policies(**limits):
    entries = [{"vhost": "/", "name": name, "pattern": name, "definition": {"max-length": limit}} for name, limit in limits.items()]
    return {"policies": entries}


FIRST = policies(one=1, two=2)


@pytest.fixture
def cluster(start_cluster):
    with with_file(start_cluster(), FIRST) as cluster:
        yield cluster


def test_changed_file_is_imported_whole_and_once(cluster):
    first, second, _ = cluster.nodes
    changed = policies(one=1, two=20)

    import_by_hand(cluster, policies(one=100))
    restart(first, FIRST)
    assert limits(cluster) == [100, 2], "after a restart with the same file"

    restart(first, changed)
    assert limits(cluster) == [1, 20], "after a change of one entry"

    import_by_hand(cluster, policies(two=200))
    restart(second, FIRST)
    restart(second, changed)
    assert limits(cluster) == [1, 200], "after the rest of the rollout"
    assert problem(cluster) is None

    restart(second, FIRST)
    assert limits(cluster) == [1, 2], "after the return to the first file"


def test_restart_declares_no_deleted_queue_again(cluster):
    file = {"queues": [QUEUE | {"auto_delete": True}]}
    restart(cluster.nodes[0], file)
    cluster.run("queue delete mail --yes")

    restart(cluster.nodes[0], file)
    assert queues(cluster) == []


def test_late_node_brings_back_no_older_file(cluster):
    first, second, _ = cluster.nodes
    for limit in (20, 30):
        restart(first, policies(one=1, two=limit))

    restart(second, policies(one=1, two=20))
    assert limits(cluster) == [1, 30]


def test_replaced_node_becomes_ready_whatever_its_file_says(cluster):
    first, second, _ = cluster.nodes
    restart(first, policies(one=1, two=20))

    for file in (FIRST, "no object", policies(two=99)):
        restart(second, file, loses_disk=True)
        restart(second, file)
        assert limits(cluster) == [1, 20]
        assert problem(cluster) is None


def test_standby_imports_nothing(cluster):
    standby = new_standby(cluster, 4)
    standby.options.append(f"--definitions-file={file_of(standby)}")
    file_of(standby).write_text(json.dumps(FIRST))
    standby.start()

    try:
        for file in (policies(two=20), "no object"):
            restart(standby, file)
            assert limits(cluster) == [1, 2]
            assert problem(cluster) is None
    finally:
        standby.kill()


def test_file_that_would_delete_messages_is_applied_when_they_are_gone(cluster):
    node = cluster.nodes[0]
    file = policies(one=10, two=0) | {"users": [ADA], "queues": [QUEUE]}
    cluster.run("queue create two --type classic")
    cluster.run("publish --queue two kept")
    before = export(cluster)

    restart(node, file)
    assert export(cluster) == before
    assert "would remove 1 waiting message" in problem(cluster)
    assert "quorate_definitions_not_applied 1" in fetch(node, "metrics")
    assert "kept" in cluster.run("consume two --count 1")

    restart(node, file)
    assert limits(cluster) == [10, 0]
    assert problem(cluster) is None
    assert "quorate_definitions_not_applied 0" in fetch(node, "metrics")


def test_operator_forces_a_refused_file(cluster):
    file = policies(two=0) | {"bindings": [BINDING]}
    cluster.run("queue create two --type classic")
    cluster.run("publish --queue two lost")
    restart(cluster.nodes[0], file)

    import_by_hand(cluster, policies(one=100))
    assert problem(cluster), "after the import of another file"

    cluster.run("definitions import - --yes --allow-skipped", stdin=json.dumps(file, indent=2))
    assert limits(cluster) == [100, 0]
    assert problem(cluster) is None
    assert "events to mail" in problem(cluster, DIFFER)

    import_by_hand(cluster, policies(two=200))
    restart(cluster.nodes[0], file)
    assert limits(cluster) == [100, 200], "after a restart with the forced file"


def test_invalid_entry_keeps_the_whole_file_out(cluster):
    restriction = {"user": "ada", "vhost": "/", "exchange": "amq.topic", "write": "^(ok", "read": ""}
    mistakes = {
        "type must be one of": {"exchanges": [EXCHANGE | {"type": "funout"}]},
        "events to mail": {"bindings": [BINDING]},
        "max-lenght": {"policies": [{"vhost": "/", "name": "typo", "pattern": "", "definition": {"max-lenght": 1}}]},
        "its user does not exist": {"permissions": [PERMISSION | {"user": "bob"}]},
        "ada on amq.topic": {"topic_permissions": [restriction]},
        "must be a list": {"bindings": 1},
    }
    import_by_hand(cluster, policies(one=100))
    before = export(cluster)

    for reason, mistake in mistakes.items():
        restart(cluster.nodes[0], policies(two=20) | {"users": [ADA], "queues": [QUEUE]} | mistake)
        assert reason in problem(cluster)
        assert export(cluster) == before

    restart(cluster.nodes[0], FIRST)
    assert problem(cluster) is None
    assert export(cluster) == before, "after the return to the first file"


def test_only_an_administrator_sees_the_names_in_the_reason(cluster):
    import_by_hand(cluster, {"users": [ADA | {"password": cluster.password}]})
    restart(cluster.nodes[0], {"bindings": [BINDING]})

    assert "mail" in problem(cluster)
    assert "mail" not in problem(cluster, user="ada")


def test_limit_on_queues_applies_to_the_next_file(cluster):
    def file_with(limit, *names):
        return {"vhosts": [{"name": "/", "limits": {"max-queues": limit}}], "queues": [QUEUE | {"name": name} for name in names]}

    restart(cluster.nodes[0], file_with(1, "a", "b"))
    restart(cluster.nodes[0], file_with(3, "c", "d"))
    assert "max-queues" in problem(cluster)
    assert queues(cluster) == ["a", "b"]

    restart(cluster.nodes[0], file_with(4, "c", "d"))
    assert queues(cluster) == ["a", "b", "c", "d"]


def test_object_with_other_arguments_stays_and_is_named(cluster):
    file = {
        "queues": [QUEUE | {"arguments": {"x-max-length": 5}}],
        "exchanges": [EXCHANGE, EXCHANGE | {"type": "topic"}],
        "bindings": [BINDING],
    }
    cluster.run("queue create mail --type classic")
    restart(cluster.nodes[0], file)

    definitions = export(cluster)
    assert "x-max-length" not in definitions["queues"][0]["arguments"]
    assert [exchange["type"] for exchange in definitions["exchanges"]] == ["fanout"]
    assert len(definitions["bindings"]) == 1
    assert problem(cluster) is None
    assert all(name in problem(cluster, DIFFER) for name in ['queue "mail"', 'exchange "events"'])

    cluster.run("queue delete mail --yes")
    cluster.run("definitions import - --allow-skipped", stdin=json.dumps(file))
    assert "mail" not in problem(cluster, DIFFER)


def test_new_cluster_starts_with_the_oddities_that_rabbitmq_accepts(start_cluster):
    file = {
        "users": [
            {"name": "guest", "password": "guest"},
            {"name": "bob", "password_hash": "c2FsdA==", "hashing_algorithm": "SHA256"},
            ADA | {"limits": {"max-connections": 5}},
        ],
        "permissions": [PERMISSION | {"user": user} for user in ("guest", "bob", "ada")],
        "global_parameters": [{"name": "cluster_name", "value": "shop"}],
        "parameters": [{"vhost": "/", "component": "shovel", "name": "pull", "value": SHOVEL}],
        "policies": [{"vhost": "/", "name": "mirror", "pattern": "", "definition": {"ha-mode": "all"}}],
        "exchanges": [EXCHANGE | {"name": name} for name in ("", "amq.default", "amq.direct", "amq.mine")],
        "queues": [QUEUE, QUEUE | {"arguments": {"x-max-length": 5}}, QUEUE | {"name": ""}, QUEUE | {"name": "amq.gen-1"}],
        "bindings": [BINDING | {"source": "", "routing_key": "other"}],
        "unknown": [1],
    }

    with with_file(start_cluster(), file) as cluster:
        assert queues(cluster) == ["mail"]
        assert problem(cluster) is None
        assert re.findall(r'the ([a-z ]+ "[^"]*")', problem(cluster, DIFFER)) == ['user "bob"', 'queue "mail"', 'shovel "pull"']


def test_first_file_of_a_running_cluster_stops_no_node(start_cluster):
    with start_cluster() as cluster:
        node = cluster.nodes[2]
        node.options = [f"--definitions-file={file_of(node)}"]

        restart(node, {"queues": [QUEUE], "bindings": [BINDING]})
        assert queues(cluster) == []
        assert problem(cluster)

        node.options = []
        restart(node, {})
        assert problem(cluster) is None, "without the setting"


def test_interrupted_import_is_repeated(cluster):
    node = cluster.nodes[0]
    names = [f"queue-{number:04}" for number in range(5_000)]
    file = {
        "vhosts": [{"name": "begun"}, {"name": "last"}],
        "queues": [QUEUE | {"vhost": "last", "name": name} for name in names],
        "bindings": [BINDING | {"vhost": "last", "source": "amq.direct", "destination": name, "routing_key": name} for name in names],
        "users": [ADA],
    }

    def check_begun():
        assert "begun" in cluster.run("vhost list", via=cluster.nodes[1:])

    def check_finished():
        assert problem(cluster) is None

    node.kill()
    file_of(node).write_text(json.dumps(file))
    node.start()
    eventually(check_begun)
    node.kill()
    assert "ada" not in eventually(lambda: cluster.run("user list", via=cluster.nodes[1:])), "the import has ended too early"

    restart(node, file)
    eventually(check_finished)
    assert queues(cluster) == names
    assert len(export(cluster)["bindings"]) == len(names)
    assert "ada" in cluster.run("user list")


def test_invalid_topic_permission_leaves_its_user_as_it_is(cluster):
    restriction = {"user": "ada", "vhost": "/", "exchange": "amq.topic", "write": "^(ok", "read": "^ok"}
    before = export(cluster)

    import_by_hand(cluster, {"users": [ADA], "permissions": [PERMISSION], "topic_permissions": [restriction]})
    assert export(cluster) == before


def test_file_revokes_a_permission_of_a_user_without_a_password(cluster):
    restart(cluster.nodes[0], {"users": [ADA], "permissions": [PERMISSION]})
    cluster.run("user roles ada admin")

    revoked = PERMISSION | {"write": "", "read": "^none$"}
    restart(cluster.nodes[0], {"users": [{"name": "ada", "tags": [], "password_hash": ""}], "permissions": [revoked]})
    assert [entry for entry in export(cluster)["permissions"] if entry["user"] == "ada"] == [revoked]


def test_file_changes_the_password_of_a_user_who_was_given_a_role(cluster):
    hashes = set()
    for password in ("the first password", "the second password"):
        restart(cluster.nodes[0], {"users": [{"name": "ada", "password": password, "tags": []}]})
        cluster.run("role put senders publish@/")
        cluster.run("user roles ada senders")
        hashes.add(str(export(cluster)["users"]))

    assert len(hashes) == 2


def with_file(cluster, definitions):
    for node in cluster.nodes:
        file_of(node).write_text(json.dumps(definitions))
        node.options = [f"--definitions-file={file_of(node)}"]
    return cluster


def file_of(node):
    return node.log.with_suffix(".json")


def restart(node, definitions, loses_disk=False):
    def check_ready():
        try:
            fetch(node, "readyz")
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


def fetch(node, page):
    with urllib.request.urlopen(f"http://{node.addresses['http']}/{page}") as response:
        return response.read().decode()


def import_by_hand(cluster, definitions):
    cluster.run("definitions import -", stdin=json.dumps(definitions))


def problem(cluster, code="DEFINITIONS_NOT_APPLIED", user="admin"):
    """The text of the problems with this code, or None."""
    texts = [problem["text"] for problem in cluster.status(user=user)["problems"] if problem["code"] == code]
    return "\n".join(texts) or None


def queues(cluster):
    return [queue["name"] for queue in export(cluster)["queues"]]


def limits(cluster):
    return [policy["definition"]["max-length"] for policy in export(cluster)["policies"]]
