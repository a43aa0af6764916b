"""The queue in which a shovel collects the messages of an exchange, and links on demand."""

import json
import random

import pytest

from suites.amqp.clients import drain, length, publish_numbers, wait_for_lengths
from support.user import EVERYTHING, User
from support.waiting import eventually


@pytest.fixture(scope="module")
def cluster(linking_cluster):
    return linking_cluster


@pytest.fixture
def channel(admin, open_channel, cleanup):
    admin.put("vhosts/own")
    cleanup.callback(admin.call, "DELETE", "vhosts/own")
    channel = open_channel(admin, "own")
    channel.queue_declare("archive", durable=True)
    return channel


def shovel(**keys):
    keys = {"src_uri": "amqp:///own", "dest_uri": "amqp:///own", "dest_queue": "archive"} | keys
    return {"component": "shovel", "name": "copy", "value": {key.replace("_", "-"): value for key, value in keys.items()}}


def import_definitions(cluster, **lists):
    return cluster.run("definitions import - -p own --pause-links", stdin=json.dumps(lists))


@pytest.mark.parametrize("seed", range(3))
def test_shovel_misses_no_message_whatever_happens_to_it(cluster, admin, channel, seed):
    def edit(key, **keys):
        admin.put("parameters/shovel/own/copy", shovel(src_exchange="amq.topic", src_exchange_key=key, **keys))

    def limit(kind, **definition):
        admin.put(f"{kind}/own/all", {"pattern": "^[^a]", "definition": {"message-ttl": 0, "expires": 1} | definition})

    actions = [
        *(lambda word=word: cluster.run(f"link {word} copy -p own") for word in ("pause", "resume", "restart")),
        *(lambda key=key: edit(key) for key in ("#", "order.*")),
        lambda: edit("*.paid", dest_queue="missing", dest_predeclared=True),
        lambda: limit("policies", **{"max-length": 1}),
        lambda: limit("operator-policies"),
    ]
    import_definitions(cluster, parameters=[shovel(src_exchange="amq.topic", src_exchange_key="#")])

    for number, action in enumerate(random.Random(seed).sample(2 * actions, 16)):
        channel.basic_publish("amq.topic", "order.paid", str(number))
        action()

    edit("#")
    cluster.run("link resume copy -p own")
    wait_for_lengths(channel, {"archive": 16})
    assert list(map(int, drain(channel, "archive"))) == list(range(16))


def test_status_names_the_backlog_of_a_paused_link_and_an_export_omits_its_queue(cluster, admin, channel):
    import_definitions(cluster, parameters=[shovel(src_exchange="amq.fanout")])
    publish_numbers(channel, "amq.fanout", "", 3)

    def check():
        assert "copy is paused, and has collected 3" in str(cluster.status()["problems"])

    eventually(check)
    assert "quorate.link." not in str(admin.get("definitions/own"))


def test_link_on_demand_serves_a_worker_that_polls_and_evicts_nothing(admin, channel):
    for limit in ("x-max-length", "x-max-length-bytes"):
        channel.queue_declare(limit, durable=True, arguments={limit: 8})
        admin.put("parameters/shovel/own/copy", shovel(src_queue="archive", dest_queue=limit, src_on_demand=True))
        publish_numbers(channel, "", "archive", 30)
        assert length(channel, limit) == 0
        received = []

        def poll(limit=limit, received=received):
            received.extend(map(int, drain(channel, limit)))
            assert received == list(range(30))

        eventually(poll)


def test_link_on_demand_leaves_the_messages_that_nobody_takes(admin, channel):
    channel.queue_declare("brief", durable=True, arguments={"x-message-ttl": 30_000})
    publish_numbers(channel, "", "archive", 50)
    admin.put("parameters/shovel/own/copy", shovel(src_queue="archive", dest_queue="brief", src_on_demand=True))

    def check():
        assert (length(channel, "brief"), length(channel, "archive")) in [(2, 48), (3, 47)]

    channel.basic_get("brief")
    eventually(check)


def test_shovel_binds_an_exchange_that_was_declared_again(admin, channel):
    channel.exchange_declare("events", "fanout")
    admin.put("parameters/shovel/own/copy", shovel(src_exchange="events"))
    channel.exchange_delete("events")
    channel.exchange_declare("events", "fanout")

    def check():
        channel.basic_publish("events", "", "")
        assert length(channel, "archive") > 0

    eventually(check)


def test_import_names_the_links_that_cannot_run(cluster, channel):
    stream = {"name": "history", "durable": True, "arguments": {"x-queue-type": "stream"}}
    assert "a stream cannot be" in import_definitions(cluster, queues=[stream], parameters=[shovel(src_queue="history")])
    assert "cannot run yet" in import_definitions(cluster, parameters=[shovel(src_queue="q", src_uri="amqp://192.0.2.1")])


def test_listed_definition_is_not_stored_without_its_secrets(cluster, admin, channel):
    import_definitions(cluster, parameters=[shovel(src_queue="q", src_uri="amqp://ann:sesame@127.0.0.1:1")])

    assert "marked as hidden" in import_definitions(cluster, parameters=admin.get("parameters/shovel/own"))


@pytest.fixture
def policymaker(cluster, admin, channel, cleanup):
    admin.put("users/ann", {"password": cluster.password, "tags": "policymaker"})
    cleanup.callback(admin.request, "DELETE", "users/ann")
    admin.put("permissions/own/ann", EVERYTHING)
    return User(cluster, "ann")


@pytest.mark.parametrize("deleted", [["users/ann", "parameters/shovel/tap/copy"], ["vhosts/tap"]])
def test_deleted_shovel_leaves_no_queue(admin, policymaker, cleanup, deleted):
    def check():
        assert admin.names("queues/own") == ["archive"]

    admin.put("vhosts/tap")
    cleanup.callback(admin.request, "DELETE", "vhosts/tap")
    admin.put("permissions/tap/ann", EVERYTHING)
    policymaker.put("parameters/shovel/tap/copy", shovel(src_exchange="amq.fanout"))

    for path in deleted:
        admin.call("DELETE", path)
    eventually(check)


def test_policymaker_cannot_resume_an_imported_link(cluster, policymaker):
    import_definitions(cluster, parameters=[shovel(src_queue="source")])

    assert "PERMISSION_DENIED" in policymaker.try_command("link resume copy -p own").stderr


def test_queue_does_not_expire_with_the_messages_that_a_link_must_store(admin, channel):
    publish_numbers(channel, "", "archive", 5)
    channel.queue_declare("brief", durable=True, arguments={"x-expires": 15_000})
    admin.put("parameters/shovel/own/copy", shovel(src_queue="archive", dest_queue="brief", dest_must_store=True))
    wait_for_lengths(channel, {"brief": 5})

    channel.connection.sleep(17)
    assert length(channel, "brief") == 5


def test_policymaker_has_no_policies_through_a_role(cluster, policymaker):
    cluster.run("role put readers consume@*")
    cluster.run("user roles ann readers")

    assert "PERMISSION_DENIED" in policymaker.try_command("policy set cap ^none$ max-length=1").stderr


def test_deletion_of_a_virtual_host_revokes_its_permissions(cluster, admin, policymaker):
    cluster.run("vhost create wide")
    admin.import_text(json.dumps({"permissions": [{"user": "ann", "vhost": "wide"} | EVERYTHING]}))
    assert len(admin.get("users/ann/permissions")) == 2

    cluster.run("vhost delete wide --yes")

    assert [permission["vhost"] for permission in admin.get("users/ann/permissions")] == ["own"]
