"""Copies a cluster into a new one, with definitions and with a backup."""

import json
import stat

from .harness import OwnClusterTest, User, drain, new_cluster, publish_numbers, read_file, wait_for_lengths

NATIVE_OBJECTS = [
    "namespace create wide --shards 2",
    "topic create clicks --spread --retention-age 1d --namespace wide",
    "queue create counting clicks --kind key-shared --namespace wide",
    "topic create failed --retention-age 7d",
    "topic create orders --alternate-topic failed --message-id-window 1h --annotation team=shop",
    "topic bind orders failed *.lost",
    "queue create packing orders *.paid --max-attempts 5 --dead-letter-topic failed",
    "queue bind packing orders *.sent --header region=eu",
    "queue configure bed.beans --max-attempts 3 --namespace garden",
    "role put clerk publish,consume@default observe@wide~^c",
    "quota set --of-namespace wide --messages-per-second 1000",
    "quota set --of-user ann --streams-max 10",
]


class Copies(OwnClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.admin.import_text(read_file("3-tenants.json"))
        cls.admin.import_text(read_file("4-policies.json"))
        cls.admin.import_text(read_file("5-one-vhost.json"), "--vhost=/")

        for words in NATIVE_OBJECTS:
            cls.admin.command(words)
        cls.admin.command("user add ann --role clerk", stdin="password-of-ann")

    def write_private_file(self, words, name):
        path = self.cluster.directory / name
        self.admin.command(words, "--file", path)

        self.assertEqual(stat.S_IMODE(path.stat().st_mode), 0o600)
        return path

    def test_confirmed_message_has_passed_the_header_filters(self):
        channel = self.channel(self.admin)

        for _ in range(30):
            channel.basic_publish("orders", "eu.paid", "order")
            self.assertEqual(drain(channel, "packing"), ["order"])

    def test_export_of_messages_is_private(self):
        self.write_private_file("export failed", "failed.jsonl")

    def test_export_of_an_imported_export_is_identical(self):
        first = self.write_private_file("definitions export", "definitions.json").read_text()
        lists = ["namespaces", "topics", "queues", "queue_bindings", "topic_bindings", "roles", "quotas"]
        self.assertCountEqual(json.loads(first)["quorate"], ["format", *lists])

        with new_cluster() as copy:
            report = User(copy).import_text(first)
            self.assertEqual([line for line in report["objects"] if line["action"] == "skip"], [])

            # The import has replaced the administrator's password.
            admin = User(copy, password=self.cluster.password)
            self.assertEqual(admin.command("definitions export"), first)
            self.assertEqual(admin.import_text(first)["objects"], [])

    def test_applications_continue_after_a_restore(self):
        channel = self.channel(self.admin, "garden")
        publish_numbers(channel, "", "bed.beans", 2)
        backup = self.write_private_file("backup --all", "all.backup")

        with new_cluster() as copy:
            admin = User(copy)
            admin.put("users/tug", {"password": "newer", "tags": "monitoring"})
            existing_users = admin.get("users")
            admin.command("restore --file", backup)

            self.assertEqual([admin.get("users/admin"), admin.get("users/tug")], existing_users)
            self.assertEqual(admin.get("users/tug/permissions"), [])
            self.assertEqual(admin.get("definitions")["quorate"], self.admin.get("definitions")["quorate"])

            ann = self.channel(User(copy, "ann", "password-of-ann"))
            ann.basic_publish("orders", "eu.paid", "order")
            self.assertEqual(drain(ann, "packing"), ["order"])

            gardener = self.channel(User(copy, "gardener", "compost-heap"), "garden")
            self.assertEqual(drain(gardener, "bed.beans"), ["0", "1"])
            self.check_restored_policy(admin, gardener)

    def check_restored_policy(self, admin, channel):
        channel.queue_declare("bed.new", durable=True)
        publish_numbers(channel, "", "bed.beans", 6)
        publish_numbers(channel, "", "bed.new", 6)
        wait_for_lengths(channel, {"bed.beans": 5, "bed.new": 5, "heap": 2})

        admin.call("DELETE", "policies/garden/beds")
        publish_numbers(channel, "", "bed.beans", 1)
        wait_for_lengths(channel, {"bed.beans": 6})
