"""Imports the files in `definitions`, and checks each statement of their README."""

import itertools
import json
import subprocess
import time
from operator import itemgetter
from typing import NamedTuple

import pika
import pytest
from pika import BasicProperties

from suites.amqp.clients import connect_with_tls, drain, next_message, publish_numbers, wait_for_lengths
from support.user import User
from support.waiting import DEADLINE_S

from .helpers import assert_cannot_connect, assert_command_fails, raises_channel_error, read_file

PIER = "/north pier"


class Import(NamedTuple):
    """A file, and the observations before and during its import."""

    text: str
    definitions: dict
    export_at_start: dict
    invalid_import: subprocess.CompletedProcess
    dry_run: dict
    export_before_import: dict
    report: dict


@pytest.fixture(scope="class")
def cluster(request, start_cluster, shared_cluster):
    if request.cls.needs_own_cluster:
        with start_cluster(has_tls=True) as cluster:
            yield cluster
    else:
        yield shared_cluster


@pytest.fixture(scope="class")
def admin(cluster):
    return User(cluster)


@pytest.fixture(scope="class", autouse=True)
def imported(request, admin):
    """Imports the file of a class, after an invalid import and a dry run."""
    text = read_file(request.cls.file)
    options = request.cls.options
    with_trailing_comma = text.rstrip().removesuffix("}") + ",}"

    imported = Import(
        text=text,
        definitions=json.loads(text.lstrip("\ufeff")),
        export_at_start=admin.get("definitions"),
        invalid_import=admin.try_command("definitions import -", *options, stdin=with_trailing_comma),
        dry_run=admin.import_text(text, "--dry-run", *options),
        export_before_import=admin.get("definitions"),
        report=admin.import_text(text, *options),
    )
    yield imported

    # The users of the file have logged in by now, which adds to the logs.
    assert_no_secret_is_shown(admin.cluster, imported)


def assert_no_secret_is_shown(cluster, imported):
    secrets = [user.get("password") or user["password_hash"] for user in imported.definitions.get("users", [])]
    logs = [log.read_text() for log in cluster.directory.glob("*.log")]
    output = "".join([json.dumps([imported.dry_run, imported.report]), imported.invalid_import.stderr, *logs])

    assert [secret for secret in ["not-for-logs", *secrets] if secret and secret in output] == []


class RulesForEveryFile:
    """A subclass names its `file`, and the kind and name of each object that is `skipped`."""

    options = ()
    needs_own_cluster = False

    def test_invalid_json_is_refused_with_its_line(self, imported):
        assert_command_fails(imported.invalid_import, rf"line {len(imported.text.splitlines())}\b")

    def test_invalid_json_and_dry_run_create_nothing(self, imported):
        assert imported.export_before_import == imported.export_at_start

    def test_dry_run_predicts_the_import(self, imported):
        assert imported.dry_run["objects"] == imported.report["objects"]

    def test_skipped_objects_are_reported_with_a_reason(self, imported):
        lines = [line for line in imported.report["objects"] if line["action"] == "skip"]

        assert sorted(f"{line['kind']} {line['name']}" for line in lines) == sorted(self.skipped)
        assert all(line["detail"] for line in lines)

    def test_second_import_changes_nothing(self, admin, imported):
        before = admin.get("definitions")
        report = admin.import_text(imported.text, *self.options)

        assert [line for line in report["objects"] if line["action"] != "skip"] == []
        assert admin.get("definitions") == before

    def test_users_have_only_the_access_of_the_file(self, admin, imported):
        for user in imported.definitions.get("users", []):
            stored = admin.get(f"users/{user['name']}")
            tags = user["tags"].replace(",", " ").split() if isinstance(user["tags"], str) else user["tags"]
            assert sorted(stored["tags"]) == sorted(tags)
            assert stored["roles"] == []

            expected = [entry for entry in imported.definitions["permissions"] if entry["user"] == user["name"]]
            permissions = admin.get(f"users/{user['name']}/permissions")
            assert sorted(permissions, key=itemgetter("vhost")) == sorted(expected, key=itemgetter("vhost"))

    def test_reports_errors_and_logs_contain_no_secret(self, cluster, imported):
        assert_no_secret_is_shown(cluster, imported)


class TestOldExport(RulesForEveryFile):
    file = "1-old-export.json"
    needs_own_cluster = True
    skipped = [
        "queue amq.gen-Zm91cmRvdWdoLXN0YXJ0ZXI",
        "exchange amq.rabbitmq.log",
        "shovel to-head-office",
        "tag night-shift",
        "policy key ha-mode of mirror-all",
        "policy key ha-params of mirror-all",
        "policy key ha-sync-mode of mirror-all",
    ]

    @pytest.fixture
    def miller(self, cluster, open_channel):
        return open_channel(User(cluster, "miller", "rye-and-spelt"))

    def test_objects_exist(self, admin):
        assert count_objects(admin) == {"queues": 5, "exchanges": 1, "bindings": 3}
        assert "bakery" in admin.names("queues")
        assert "bakery" in admin.names("exchanges")

    def test_policy_with_look_ahead_applies(self, miller):
        publish_numbers(miller, "bakery", "bun", 5)
        assert drain(miller, "bakery") == ["2", "3", "4"]

    def test_rejected_message_returns_after_its_delay(self, miller):
        miller.basic_publish("bakery", "loaf.rye", "rye")
        method, _, _ = next_message(miller, "loaves")

        start = time.monotonic()
        miller.basic_reject(method.delivery_tag, requeue=False)
        method, properties, _ = next_message(miller, "loaves")
        miller.basic_ack(method.delivery_tag)

        assert time.monotonic() - start >= 0.5
        assert method.routing_key == "loaf.again"
        assert len(properties.headers["x-death"]) == 2

    def test_oven_is_limited_to_its_patterns(self, cluster, open_channel):
        oven = User(cluster, "oven", "230-degrees")
        channel = open_channel(oven)
        channel.basic_publish("bakery", "loaf.spelt", "spelt")
        assert drain(channel, "loaves") == ["spelt"]

        with raises_channel_error(403):
            open_channel(oven).basic_get("bakery")
        with raises_channel_error(403):
            open_channel(oven).queue_declare("rolls", durable=True)


class TestWrittenByHand(RulesForEveryFile):
    file = "2-written-by-hand.json"
    skipped = ['binding library to renewals with "renew"', "field description of queues"]

    def test_objects_exist(self, admin, imported):
        assert imported.text.startswith("\ufeff")
        assert count_objects(admin) == {"queues": 2, "exchanges": 2, "bindings": 2}

    def test_only_users_with_a_password_log_in(self, cluster, open_channel):
        for name, password in {"librarian": "quiet-please", "scanner": "978-3-16", "kiosk": "${KIOSK_PASSWORD}"}.items():
            open_channel(User(cluster, name, password))

        for password in ("", "visitor"):
            assert_cannot_connect(User(cluster, "visitor", password), "/", 403)

    def test_rejected_message_leaves_without_its_dead_letter_exchange(self, admin, open_channel):
        channel = open_channel(admin)
        channel.basic_publish("notices", "", "overdue")
        method, _, _ = next_message(channel, "reminders")

        channel.basic_reject(method.delivery_tag, requeue=False)
        channel.close()
        assert admin.get("queues/%2F/reminders")["messages"] == 0

    def test_declaration_without_the_unknown_argument_succeeds(self, admin, open_channel):
        open_channel(admin).queue_declare("reminders", durable=True, arguments={"x-dead-letter-exchange": "not.declared"})


class TestTenants(RulesForEveryFile):
    file = "3-tenants.json"
    skipped = [
        "global parameter cluster_name",
        "global parameter internal_cluster_id",
        "global parameter mqtt_port_to_vhost_mapping",
        "user limit max-channels of ferry",
        "user limit max-connections of ferry",
    ]

    @pytest.fixture
    def harbourmaster(self, cluster):
        return User(cluster, "harbourmaster", "high-tide")

    @pytest.fixture
    def ferry(self, cluster):
        return User(cluster, "ferry", "größte Fähre")

    def test_harbourmaster_has_full_access_to_separate_virtual_hosts(self, open_channel, harbourmaster):
        open_channel(harbourmaster).queue_declare("", exclusive=True)
        assert "ferry" in harbourmaster.names("users")

        channels = {name: open_channel(harbourmaster, name) for name in (PIER, "customs")}
        for name, channel in channels.items():
            channel.basic_publish("", "cargo", name)
        for name, channel in channels.items():
            assert drain(channel, "cargo") == [name]

    def test_harbourmaster_cannot_impersonate(self, open_channel, harbourmaster):
        with raises_channel_error(406):
            open_channel(harbourmaster, PIER).basic_publish("traffic", "", "", BasicProperties(user_id="ferry"))

    def test_ferry_opens_only_its_virtual_host(self, ferry):
        assert_cannot_connect(ferry, "/", 530)
        assert_cannot_connect(ferry, "customs", 530)
        assert ferry.request("GET", "overview").status == 401

    def test_ferry_is_limited_to_its_patterns(self, open_channel, ferry):
        channel = open_channel(ferry, PIER)
        channel.queue_declare("spring.gen-abc", exclusive=True)
        channel.queue_declare("", exclusive=True)
        channel.basic_publish("", "late-ferry-log", "late")
        assert drain(channel, "late-ferry-log") == ["late"]

        with raises_channel_error(403):
            open_channel(ferry, PIER).basic_get("cargo")
        with raises_channel_error(403):
            open_channel(ferry, PIER).queue_declare("yacht", durable=True)

    def test_topic_permission_restricts_the_keys_of_ferry(self, admin, open_channel, imported, ferry):
        open_channel(ferry, PIER).basic_publish("traffic", "ferry.arrived", "")
        with raises_channel_error(403):
            open_channel(ferry, PIER).basic_publish("traffic", "tug.arrived", "")

        assert admin.get("definitions")["topic_permissions"] == imported.definitions["topic_permissions"][:1]

    def test_tug_impersonates_and_reads_no_queue(self, cluster, open_channel):
        tug = User(cluster, "tug", "slow-ahead")
        open_channel(tug, PIER).basic_publish("traffic", "", "", BasicProperties(user_id="ferry"))

        for queue in ("cargo", "ferry.arrivals", "late-ferry-log"):
            with raises_channel_error(403):
                open_channel(tug, PIER).basic_get(queue)

    def test_lookout_only_observes(self, cluster, open_channel):
        lookout = User(cluster, "lookout", "all-clear")
        with raises_channel_error(403):
            open_channel(lookout, "customs").basic_get("cargo")

        assert lookout.request("GET", "overview").status == 200
        assert lookout.request("PUT", "vhosts/tower").status == 401

    def test_buoy_logs_in_only_with_its_certificate(self, cluster, admin):
        name = "CN=buoy-7,O=Harbour"
        for password in ("", "buoy"):
            assert_cannot_connect(User(cluster, name, password), PIER, 403)

        cluster.create_certificate("buoy", authority="client-ca", subject="/O=Harbour/CN=buoy-7")
        with connect_with_tls(admin.node, pika.credentials.ExternalCredentials(), "buoy", PIER) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("traffic", "", "", BasicProperties(user_id=name))

    def test_connection_limit_is_enforced(self, open_channel, harbourmaster):
        for _ in range(50):
            open_channel(harbourmaster, "customs")

        assert_cannot_connect(harbourmaster, "customs", 530)

    def test_queue_limit_is_enforced(self, admin, open_channel, harbourmaster):
        queues = [{"name": f"crate-{number}"} for number in range(98)]
        admin.call("POST", "definitions/customs", {"queues": queues})

        channel = open_channel(harbourmaster, "customs")
        channel.queue_declare("number-100", durable=True)
        with raises_channel_error(406):
            channel.queue_declare("number-101", durable=True)

    def test_deletion_protection_is_enforced(self, admin, harbourmaster):
        assert harbourmaster.request("DELETE", "vhosts/%2Fnorth%20pier").status == 412
        assert PIER in admin.names("vhosts")

    def test_virtual_host_named_default_stays_apart(self, admin, imported, harbourmaster):
        definitions = json.loads(imported.text)
        definitions["vhosts"].append({"name": "default"})
        definitions["queues"].append({"name": "apart", "vhost": "default"})
        admin.import_text(json.dumps(definitions))

        assert admin.names("queues/default") == ["apart"]
        assert "apart" not in admin.names("queues/%2F")
        assert_cannot_connect(harbourmaster, "default", 530)


class TestGarden(RulesForEveryFile):
    file = "4-policies.json"
    skipped = [
        "shovel to-market",
        "federation-upstream allotment",
    ]

    @pytest.fixture
    def gardener(self, cluster, open_channel):
        channel = open_channel(User(cluster, "gardener", "compost-heap"), "garden")
        channel.queue_purge("heap")
        return channel

    def test_policies_and_arguments_combine(self, admin, gardener):
        publish_numbers(gardener, "garden", "water.all", 8)
        wait_for_lengths(gardener, {"bed.beans": 5, "bed.peas": 3, "bed.herbs": 2, "bed.roses": 8, "heap": 14})

        gardener.basic_qos(prefetch_count=10)
        diary = gardener.consume("diary", arguments={"x-stream-offset": "first"}, inactivity_timeout=DEADLINE_S)
        assert [int(body) for _, _, body in itertools.islice(diary, 8)] == list(range(8))
        assert admin.get("queues/garden/diary")["messages"] == 8

    def test_alternate_exchange_of_the_policy_applies(self, gardener):
        gardener.basic_publish("garden", "sing", "song")
        assert drain(gardener, "heap") == ["song"]

    def test_internal_exchange_refuses_publishes(self, gardener):
        with raises_channel_error(403):
            gardener.basic_publish("beds", "", "")

    def test_full_queue_refuses_the_third_publish(self, gardener):
        publish_numbers(gardener, "garden", "pick", 2)
        with pytest.raises(pika.exceptions.NackError):
            gardener.basic_publish("garden", "pick", "third")


class TestOneVirtualHost(RulesForEveryFile):
    file = "5-one-vhost.json"
    options = ("--vhost=post",)
    skipped = ["exchange lottery", 'binding lottery to unsorted with ""']

    @pytest.fixture
    def post(self, admin, open_channel):
        return open_channel(admin, "post")

    def test_import_needs_a_virtual_host(self, admin, imported):
        assert_command_fails(admin.try_command("definitions import -", stdin=imported.text), "no virtual host")

        response = admin.request("POST", "definitions", imported.definitions)
        assert response.status == 400
        assert "no virtual host" in response.text

    def test_import_over_http_has_the_same_result(self, admin, imported):
        report = admin.call("POST", "definitions/post-2?allow_skipped=true", imported.definitions)

        assert report["skipped"] == 2
        assert admin.get("definitions/post-2") == admin.get("definitions/post")

    def test_unknown_field_is_named_only_in_a_dry_run_over_http(self, admin):
        file = {"queues": [{"name": "letters", "colour": "red"}]}

        plan = admin.call("POST", "definitions/post-3?dry_run=true", file)
        assert "colour of queues" in [line["name"] for line in plan["objects"]]
        assert admin.request("POST", "definitions/post-3", file).status == 204

    def test_headers_select_the_queue(self, post):
        labels = {
            "express": {"speed": "express", "kilos": 2},
            "Post.Events:ParcelLost": {"lost": True},
            "unsorted": {"speed": "express"},
        }
        for queue, headers in labels.items():
            post.basic_publish("by-label", "", queue, BasicProperties(headers=headers))

        for queue in labels:
            assert drain(post, queue) == [queue]

    def test_hash_exchange_follows_the_weights(self, admin, post):
        channel = post.connection.channel()
        channel.tx_select()
        for street in [f"street-{number}" for number in range(100)] * 2:
            channel.basic_publish("by-street", street, street)
        channel.tx_commit()

        first = consume_all(admin, post, "sorter-1")
        second = consume_all(admin, post, "sorter-2")
        assert len(first) + len(second) == 200
        assert set(first) & set(second) == set()
        assert len(set(first)) == pytest.approx(25, abs=10)

    def test_delayed_message_arrives_after_one_second(self, post):
        start = time.monotonic()
        post.basic_publish("later", "tomorrow", "parcel", BasicProperties(headers={"x-delay": 1000}))
        method, _, body = next_message(post, "express")
        post.basic_ack(method.delivery_tag)

        assert body == b"parcel"
        assert time.monotonic() - start >= 1


def count_objects(admin):
    export = admin.get("definitions/%2F")
    return {kind: len(export[kind]) for kind in ("queues", "exchanges", "bindings")}


def consume_all(admin, post, queue):
    """A queue with a single active consumer refuses basic.get."""
    count = admin.get(f"queues/post/{queue}")["messages"]
    messages = post.connection.channel().consume(queue, auto_ack=True, inactivity_timeout=DEADLINE_S)
    return [body.decode() for _, _, body in itertools.islice(messages, count)]
