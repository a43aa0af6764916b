"""Copies a cluster into a new one, with definitions and with a backup."""

import json
import stat

import pytest

from suites.amqp.clients import drain, publish_numbers, wait_for_lengths
from support.user import User

from .helpers import read_file

NATIVE_OBJECTS = [
    "vhost add wide",
    "topic create clicks --retention-age 1d --vhost wide",
    "queue create counting clicks --key-ordered --vhost wide",
    "topic create failed --retention-age 7d",
    "topic create orders --alternate-exchange failed --deduplication-window 1h --annotation team=shop",
    "topic bind orders failed *.lost",
    "queue create packing orders *.paid --delivery-limit 4 --dead-letter-exchange failed",
    "queue bind packing orders *.sent --header region=eu",
    "queue configure bed.beans --delivery-limit 2 --vhost garden",
    "role put clerk publish,consume@/ observe@wide~^c",
    "quota set --of-vhost wide --messages-per-second 1000",
    "quota set --of-user ann --streams-max 10",
]


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="module", autouse=True)
def create_objects(admin):
    admin.import_text(read_file("3-tenants.json"))
    admin.import_text(read_file("4-policies.json"))
    admin.import_text(read_file("5-one-vhost.json"), "--vhost=/")

    for words in NATIVE_OBJECTS:
        admin.command(words)
    admin.command("user add ann --role clerk", stdin="password-of-ann")


def write_private_file(admin, words, name):
    path = admin.cluster.directory / name
    admin.command(words, "--file", path)

    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    return path


def test_confirmed_message_has_passed_the_header_filters(admin, open_channel):
    channel = open_channel(admin)

    for _ in range(30):
        channel.basic_publish("orders", "eu.paid", "order")
        assert drain(channel, "packing") == ["order"]


def test_export_of_messages_is_private(admin):
    write_private_file(admin, "export failed", "failed.jsonl")


def test_export_of_an_imported_export_is_identical(start_cluster, cluster, admin):
    first = write_private_file(admin, "definitions export", "definitions.json").read_text()
    lists = ["queue_bindings", "roles", "quotas"]
    assert sorted(json.loads(first)["quorate"]) == sorted(["format", *lists])

    with start_cluster(has_tls=True) as copy:
        report = User(copy).import_text(first)
        assert [line for line in report["objects"] if line["action"] == "skip"] == []

        # The import has replaced the administrator's password.
        copy_admin = User(copy, password=cluster.password)
        assert copy_admin.command("definitions export") == first
        assert copy_admin.import_text(first)["objects"] == []


def test_applications_continue_after_a_restore(start_cluster, admin, open_channel):
    channel = open_channel(admin, "garden")
    publish_numbers(channel, "", "bed.beans", 2)
    backup = write_private_file(admin, "backup --all", "all.backup")

    with start_cluster(has_tls=True) as copy:
        copy_admin = User(copy)
        copy_admin.put("users/tug", {"password": "newer", "tags": "monitoring"})
        existing_users = copy_admin.get("users")
        copy_admin.command("restore --keep-users --file", backup)

        assert [copy_admin.get("users/admin"), copy_admin.get("users/tug")] == existing_users
        assert copy_admin.get("users/tug/permissions") == admin.get("users/tug/permissions") != []
        assert copy_admin.get("definitions")["quorate"] == admin.get("definitions")["quorate"]

        ann = open_channel(User(copy, "ann", "password-of-ann"))
        ann.basic_publish("orders", "eu.paid", "order")
        assert drain(ann, "packing") == ["order"]

        gardener = open_channel(User(copy, "gardener", "compost-heap"), "garden")
        assert drain(gardener, "bed.beans") == ["0", "1"]
        check_restored_policy(copy_admin, gardener)


def check_restored_policy(copy_admin, channel):
    channel.queue_declare("bed.new", durable=True)
    publish_numbers(channel, "", "bed.beans", 6)
    publish_numbers(channel, "", "bed.new", 6)
    wait_for_lengths(channel, {"bed.beans": 5, "bed.new": 5, "heap": 2})

    copy_admin.call("DELETE", "policies/garden/beds")
    publish_numbers(channel, "", "bed.beans", 1)
    wait_for_lengths(channel, {"bed.beans": 6})
