"""Shovels through RabbitMQ's API, definitions and the command line, and who may see and change them."""

import json
import re
import urllib.request

import pytest

from suites.amqp.clients import drain, length, publish_numbers, wait_for_lengths
from support.user import EVERYTHING, User
from support.waiting import eventually

from .helpers import assert_command_fails, open_page

HOST = "--vhost=links"
LOCAL = "amqp:///links"
PASSWORD = "never-to-be-shown"


def shovel(source, destination, **keys):
    keys = {key.replace("_", "-"): value for key, value in keys.items()}
    return {"src-uri": LOCAL, "src-queue": source, "dest-uri": LOCAL, "dest-queue": destination, **keys}


@pytest.fixture(scope="module")
def cluster(linking_cluster):
    return linking_cluster


@pytest.fixture(scope="module", autouse=True)
def create_objects(cluster, admin):
    users = {"linker": "policymaker", "onlooker": "management", "porter": ""}
    porter = {"configure": "", "write": "^amq\\.default$", "read": "^porter"}
    definitions = {
        "vhosts": [{"name": "links"}],
        "users": [{"name": name, "password": "word", "tags": tag} for name, tag in users.items()],
        "permissions": [{"user": name, "vhost": "links", **(porter if name == "porter" else EVERYTHING)} for name in users],
    }
    admin.call("POST", "definitions", definitions)
    cluster.balance_leaders()


@pytest.fixture
def linker(cluster):
    return User(cluster, "linker", "word")


@pytest.fixture
def onlooker(cluster):
    return User(cluster, "onlooker", "word")


@pytest.fixture
def porter(cluster):
    return User(cluster, "porter", "word")


@pytest.fixture
def amqp(admin, open_channel):
    return open_channel(admin, "links")


@pytest.fixture
def put_shovel(admin, linker, cleanup):
    def put_shovel(name, value, user=None):
        cleanup.callback(admin.request, "DELETE", f"parameters/shovel/links/{name}")
        return (user or linker).request("PUT", f"parameters/shovel/links/{name}", {"value": value})

    return put_shovel


def wait_for_status(onlooker, name, **expected):
    def check():
        status = onlooker.get(f"shovels/vhost/links/{name}")
        assert {key: status.get(key) for key in expected} == expected, f"expected {expected}, but found {status}"
        return status

    return eventually(check)


def metrics(cluster):
    return "".join(urllib.request.urlopen(f"http://{node.addresses['http']}/metrics").read().decode() for node in cluster.nodes)


def remote(cluster, password):
    return f"amqp://linker:{password}@{cluster.nodes[1].addresses['amqp']}/links"


def test_shovel_is_created_paused_restarted_and_deleted(cluster, linker, onlooker, amqp, put_shovel):
    assert [put_shovel("life", shovel("life.in", "life.out")).status for _ in range(2)] == [201, 204]
    wait_for_status(onlooker, "life", state="running", type="dynamic", vhost="links", src_queue="life.in")
    publish_numbers(amqp, "", "life.in", 3)
    wait_for_status(onlooker, "life", forwarded=3)
    assert re.search(r'quorate_link_moved_messages_total\{[^}]*link="life"[^}]*\} 3', metrics(cluster))

    linker.command("link pause life", HOST)
    wait_for_status(onlooker, "life", state="terminated", reason="paused")
    amqp.basic_publish("", "life.in", "waits")
    assert re.search("consumed by +shovel life to .*: paused", linker.command("queue describe life.in", HOST))
    assert length(amqp, "life.in") == 1

    linker.command("link resume life", HOST)
    wait_for_lengths(amqp, {"life.out": 4})
    assert linker.request("DELETE", "shovels/vhost/links/life/restart").status == 204
    amqp.basic_publish("", "life.in", "last")
    wait_for_lengths(amqp, {"life.out": 5})
    assert drain(amqp, "life.out") == ["0", "1", "2", "waits", "last"]

    assert [linker.request("DELETE", "parameters/shovel/links/life").status for _ in range(2)] == [204, 404]
    assert linker.request("GET", "shovels/vhost/links/life").status == 404
    assert_command_fails(linker.try_command("link describe life", HOST), "LINK_NOT_FOUND")


def test_invalid_definition_is_refused_and_changes_nothing(admin, put_shovel):
    valid = shovel("valid.in", "valid.out")
    put_shovel("valid", valid)

    for invalid in ({}, [], {**valid, "src-protocol": "amqp10"}, {**valid, "dest-uri": "amqp://192.0.2.1"}):
        assert put_shovel("valid", invalid).status == 400, invalid
    for component in ("move", "unknown"):
        assert admin.request("PUT", f"parameters/{component}/links/x", {"value": valid}).status == 400
    assert admin.request("PUT", "parameters/shovel/missing/x", {"value": valid}).status == 404

    assert admin.get("parameters/shovel/links/valid")["value"] == valid


def test_only_a_policymaker_changes_links_and_a_user_of_some_names_sees_none(onlooker, porter, put_shovel):
    put_shovel("guarded", shovel("guarded.in", "guarded.out"))

    assert put_shovel("other", shovel("a", "b"), onlooker).status == 401
    for path in ("parameters/shovel/links/guarded", "shovels/vhost/links/guarded/restart"):
        assert onlooker.request("DELETE", path).status == 401, path
    for words in ("link pause guarded", "link delete guarded", "link create other --src-queue a --dest-queue b"):
        assert_command_fails(onlooker.try_command(words, HOST), "PERMISSION_DENIED")

    assert "guarded" in onlooker.names("shovels/links")
    assert onlooker.get("parameters/shovel/links/guarded")["value"]["src-uri"] == LOCAL
    assert "guarded" not in porter.command("link list", HOST)
    assert_command_fails(porter.try_command("link describe guarded", HOST), "LINK_NOT_FOUND")


def test_consumer_of_a_queue_sees_its_link_without_the_destination(onlooker, porter, put_shovel):
    put_shovel("rival", shovel("porter.shared", "confidential"))
    wait_for_status(onlooker, "rival", state="running")

    described = porter.command("queue describe porter.shared", HOST)

    assert re.search("consumed by +shovel rival", described)
    assert "confidential" not in described


def test_password_is_shown_only_to_an_administrator_who_asks_for_one_link_or_an_export(
    cluster, admin, linker, onlooker, put_shovel
):
    value = shovel("secret.in", "secret.out", dest_uri=remote(cluster, PASSWORD))
    put_shovel("secret", value)
    assert "ACCESS_REFUSED" in wait_for_status(onlooker, "secret", state="terminated")["reason"]
    assert re.search(r'quorate_link_blocked\{[^}]*link="secret"[^}]*\} 1', metrics(cluster))

    outputs = [linker.request("GET", "parameters/shovel/links/secret").text, metrics(cluster)]
    for path in (
        "parameters",
        "parameters/shovel",
        "parameters/shovel/links",
        "shovels",
        "shovels/vhost/links/secret",
        "connections",
    ):
        outputs.append(admin.request("GET", path).text)
    for words in ("link list", "link describe secret", "link describe secret --output=json"):
        outputs.append(admin.command(words, HOST))
    for path in ("/links?", "/link?name=secret&", "/actions/delete-link?name=secret&"):
        outputs.append(open_page(admin, f"{path}vhost=links").text)

    for uri in (
        f"amqp://a:{PASSWORD}@192.0.2.1",
        f"amqp://a:{PASSWORD}@[",
        f"ftp://a:{PASSWORD}@b",
        f"a:{PASSWORD}",
        [[PASSWORD]],
    ):
        broken = {**value, "dest-uri": uri}
        response = put_shovel("broken", broken)
        assert response.status == 400, uri

        file = {"parameters": [{"component": "shovel", "name": "broken", "value": broken}]}
        outputs += [response.text, admin.request("POST", "definitions/links?dry_run=true", file).text]
        outputs.append(admin.try_command("link create broken --file=-", HOST, stdin=json.dumps(broken)).stderr)

    outputs += [log.read_text() for log in cluster.directory.glob("*.log")]
    assert [output[:500] for output in outputs if PASSWORD in output] == []

    assert admin.get("parameters/shovel/links/secret")["value"] == value
    assert value in [parameter["value"] for parameter in admin.get("definitions/links")["parameters"]]
    assert linker.request("GET", "definitions/links").status == 401


def test_import_creates_a_link_once_and_can_pause_it(cluster, admin, onlooker, cleanup):
    cleanup.callback(admin.request, "DELETE", "parameters/shovel/links/imported")
    value = shovel("imported.in", "imported.out", dest_uri=remote(cluster, "word"))
    file = {"parameters": [{"component": "shovel", "name": "imported", "value": value}]}

    def actions(*options):
        return [f"{line['action']} {line['kind']}" for line in admin.import_text(json.dumps(file), HOST, *options)["objects"]]

    assert actions("--dry-run") == ["create shovel"]
    assert "imported" not in admin.names("parameters/shovel/links")
    assert [actions("--pause-links"), actions()] == [["create shovel"], []]
    wait_for_status(onlooker, "imported", reason="paused")

    admin.command("link resume imported", HOST)
    value["reconnect-delay"] = 2
    assert actions("--pause-links") == ["change shovel"]
    wait_for_status(onlooker, "imported", state="running")


def test_import_by_an_administrator_keeps_the_owner(admin, put_shovel):
    def export():
        return [parameter for parameter in admin.get("definitions/links")["parameters"] if parameter["name"] == "owned"]

    put_shovel("owned", shovel("owned.in", "owned.out"))
    [exported] = export()
    assert exported["owner"] == "linker"

    admin.request("DELETE", "parameters/shovel/links/owned")
    admin.call("POST", "definitions/links", {"parameters": [exported]})
    assert export() == [exported]

    changed = {"component": "shovel", "name": "owned", "value": shovel("owned.in", "owned.other")}
    admin.call("POST", "definitions/links", {"parameters": [changed]})
    assert export() == [{**exported, **changed}]


def test_link_with_a_queue_of_its_own_is_deleted_only_after_the_count(linker, onlooker, amqp):
    linker.command("link create copy --src-exchange amq.fanout --dest-queue copies", HOST)
    wait_for_status(onlooker, "copy", state="running")
    linker.command("link pause copy", HOST)
    wait_for_status(onlooker, "copy", reason="paused")
    publish_numbers(amqp, "amq.fanout", "", 2)

    assert_command_fails(linker.try_command("link delete copy", HOST), "would delete 2 messages")
    linker.command("link delete copy --yes", HOST)


def test_new_definition_cannot_leave_the_queue_of_a_link_behind(cluster, admin, put_shovel):
    tap = shovel(None, "tapped", src_exchange="amq.direct")
    assert put_shovel("tap", tap).status == 201

    for value in (shovel("other", "tapped"), {**tap, "src-uri": remote(cluster, "word")}):
        assert "leave behind" in put_shovel("tap", value).text
        file = {"parameters": [{"component": "shovel", "name": "tap", "value": value}]}
        admin.request("POST", "definitions/links", file)
        assert admin.get("parameters/shovel/links/tap")["value"] == tap

    assert put_shovel("tap", {**tap, "src-exchange-key": "other"}).status == 204


def test_move_needs_only_the_permissions_to_consume_and_publish(admin, porter, amqp):
    for queue in ("porter.in", "porter.out", "private"):
        amqp.queue_declare(queue, durable=True)
        publish_numbers(amqp, "", queue, 2)

    assert "moved 2 messages" in porter.command("move porter.in porter.out --yes", HOST)
    for words in ("private porter.out", "porter.out --topic amq.fanout"):
        assert_command_fails(porter.try_command(f"move {words} --yes", HOST), "PERMISSION_DENIED")

    wait_for_lengths(amqp, {"porter.in": 0, "porter.out": 4, "private": 2})
    assert admin.get("parameters/move") == []


def test_blocked_move_does_not_name_a_queue_that_its_owner_may_not_see(porter, amqp):
    amqp.queue_declare("porter.many", durable=True)
    amqp.queue_declare("unseen", durable=True, arguments={"x-max-length": 1})
    publish_numbers(amqp, "", "porter.many", 2)

    result = porter.try_command("move porter.many unseen --yes", HOST)

    assert_command_fails(result, "BACKLOG_FULL")
    assert "unseen" not in result.stderr
    assert "moved 1 message" in result.stdout


def test_shovel_has_no_consumer_timeout(cluster, admin, amqp, put_shovel):
    admin.command("queue create patient.in --consumer-timeout=1h", HOST)
    put_shovel("patient", shovel("patient.in", "patient.out", src_uri=remote(cluster, "word")))
    amqp.basic_publish("", "patient.in", "moves")

    # After a delivery, a channel reads the timeout of its queue again within this time.
    amqp.connection.sleep(7)
    consumers = [consumer for consumer in admin.get("consumers/links") if consumer["queue"]["name"] == "patient.in"]
    assert [length(amqp, "patient.out"), *(consumer["consumer_timeout"] for consumer in consumers)] == [1, 0]
