"""Imports the files in `definitions`, and checks each statement of their README."""

import itertools
import json
import time

import pika
from pika import BasicProperties

import logins
from cluster import DEADLINE_S

from .harness import ClusterTest, OwnClusterTest, User, drain, next_message, publish_numbers, read_file, wait_for_lengths

PIER = "/north pier"


class RulesForEveryFile:
    """A subclass names its `file`, and the kind and name of each object that is `skipped`."""

    options = ()

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.text = read_file(cls.file)
        cls.definitions = json.loads(cls.text.lstrip("\ufeff"))
        with_trailing_comma = cls.text.rstrip().removesuffix("}") + ",}"

        cls.export_at_start = cls.admin.get("definitions")
        cls.invalid_import = cls.admin.try_command("definitions import -", *cls.options, stdin=with_trailing_comma)
        cls.dry_run = cls.admin.import_text(cls.text, "--dry-run", *cls.options)
        cls.export_before_import = cls.admin.get("definitions")

        cls.report = cls.admin.import_text(cls.text, *cls.options)

    def test_invalid_json_is_refused_with_its_line(self):
        self.assert_command_fails(self.invalid_import, rf"line {len(self.text.splitlines())}\b")

    def test_invalid_json_and_dry_run_create_nothing(self):
        self.assertEqual(self.export_before_import, self.export_at_start)

    def test_dry_run_predicts_the_import(self):
        self.assertEqual(self.dry_run["objects"], self.report["objects"])

    def test_skipped_objects_are_reported_with_a_reason(self):
        lines = [line for line in self.report["objects"] if line["action"] == "skip"]

        self.assertCountEqual([f"{line['kind']} {line['name']}" for line in lines], self.skipped)
        self.assertTrue(all(line["detail"] for line in lines))

    def test_second_import_changes_nothing(self):
        before = self.admin.get("definitions")
        report = self.admin.import_text(self.text, *self.options)

        self.assertEqual([line for line in report["objects"] if line["action"] != "skip"], [])
        self.assertEqual(self.admin.get("definitions"), before)

    def test_users_have_only_the_access_of_the_file(self):
        for user in self.definitions.get("users", []):
            imported = self.admin.get(f"users/{user['name']}")
            tags = user["tags"].replace(",", " ").split() if isinstance(user["tags"], str) else user["tags"]
            self.assertCountEqual(imported["tags"], tags)
            self.assertNotIn("roles", imported)

            expected = [entry for entry in self.definitions["permissions"] if entry["user"] == user["name"]]
            self.assertCountEqual(self.admin.get(f"users/{user['name']}/permissions"), expected)

    def test_reports_errors_and_logs_contain_no_secret(self):
        secrets = [user.get("password") or user["password_hash"] for user in self.definitions.get("users", [])]
        logs = [log.read_text() for log in self.cluster.directory.glob("*.log")]
        output = "".join([json.dumps([self.dry_run, self.report]), self.invalid_import.stderr, *logs])

        self.assertEqual([secret for secret in ["not-for-logs", *secrets] if secret and secret in output], [])

    def count_objects(self):
        export = self.admin.get("definitions/%2F")
        return {kind: len(export[kind]) for kind in ("queues", "exchanges", "bindings")}


class OldExport(RulesForEveryFile, OwnClusterTest):
    file = "1-old-export.json"
    skipped = [
        "queue amq.gen-Zm91cmRvdWdoLXN0YXJ0ZXI",
        "exchange amq.rabbitmq.log",
        "shovel to-head-office",
        "policy key ha-mode of mirror-all",
        "policy key ha-params of mirror-all",
        "policy key ha-sync-mode of mirror-all",
    ]

    def setUp(self):
        self.miller = self.channel(User(self.cluster, "miller", "rye-and-spelt"))

    def test_objects_exist(self):
        self.assertEqual(self.count_objects(), {"queues": 5, "exchanges": 1, "bindings": 3})
        self.assertIn("bakery", self.admin.names("queues"))
        self.assertIn("bakery", self.admin.names("exchanges"))

    def test_policy_with_look_ahead_applies(self):
        publish_numbers(self.miller, "bakery", "bun", 5)
        self.assertEqual(drain(self.miller, "bakery"), ["2", "3", "4"])

    def test_rejected_message_returns_after_its_delay(self):
        self.miller.basic_publish("bakery", "loaf.rye", "rye")
        method, _, _ = next_message(self.miller, "loaves")

        start = time.monotonic()
        self.miller.basic_reject(method.delivery_tag, requeue=False)
        method, properties, _ = next_message(self.miller, "loaves")
        self.miller.basic_ack(method.delivery_tag)

        self.assertGreaterEqual(time.monotonic() - start, 0.5)
        self.assertEqual(method.routing_key, "loaf.again")
        self.assertEqual(len(properties.headers["x-death"]), 2)

    def test_oven_is_limited_to_its_patterns(self):
        oven = User(self.cluster, "oven", "230-degrees")
        channel = self.channel(oven)
        channel.basic_publish("bakery", "loaf.spelt", "spelt")
        self.assertEqual(drain(channel, "loaves"), ["spelt"])

        with self.assert_channel_error(403):
            self.channel(oven).basic_get("bakery")
        with self.assert_channel_error(403):
            self.channel(oven).queue_declare("rolls", durable=True)


class WrittenByHand(RulesForEveryFile, ClusterTest):
    file = "2-written-by-hand.json"
    skipped = ['binding library to renewals with "renew"']

    def test_objects_exist(self):
        self.assertTrue(self.text.startswith("\ufeff"))
        self.assertEqual(self.count_objects(), {"queues": 2, "exchanges": 2, "bindings": 2})

    def test_only_users_with_a_password_log_in(self):
        for name, password in {"librarian": "quiet-please", "scanner": "978-3-16", "kiosk": "${KIOSK_PASSWORD}"}.items():
            self.channel(User(self.cluster, name, password))

        for password in ("", "visitor"):
            self.assert_cannot_connect(User(self.cluster, "visitor", password), "/", 403)

    def test_rejected_message_leaves_without_its_dead_letter_exchange(self):
        channel = self.channel(self.admin)
        channel.basic_publish("notices", "", "overdue")
        method, _, _ = next_message(channel, "reminders")

        channel.basic_reject(method.delivery_tag, requeue=False)
        channel.close()
        self.assertEqual(self.admin.get("queues/%2F/reminders")["messages"], 0)

    def test_declaration_without_the_unknown_argument_succeeds(self):
        self.channel(self.admin).queue_declare("reminders", durable=True, arguments={"x-dead-letter-exchange": "not.declared"})


class Tenants(RulesForEveryFile, ClusterTest):
    file = "3-tenants.json"
    skipped = [
        "global parameter cluster_name",
        "global parameter internal_cluster_id",
        "global parameter mqtt_port_to_vhost_mapping",
        "user limit max-channels of ferry",
        "user limit max-connections of ferry",
    ]

    def setUp(self):
        self.harbourmaster = User(self.cluster, "harbourmaster", "high-tide")
        self.ferry = User(self.cluster, "ferry", "größte Fähre")

    def test_harbourmaster_has_full_access_to_separate_virtual_hosts(self):
        self.channel(self.harbourmaster).queue_declare("", exclusive=True)
        self.assertIn("ferry", self.harbourmaster.names("users"))

        channels = {name: self.channel(self.harbourmaster, name) for name in (PIER, "customs")}
        for name, channel in channels.items():
            channel.basic_publish("", "cargo", name)
        for name, channel in channels.items():
            self.assertEqual(drain(channel, "cargo"), [name])

    def test_harbourmaster_cannot_impersonate(self):
        with self.assert_channel_error(406):
            self.channel(self.harbourmaster, PIER).basic_publish("traffic", "", "", BasicProperties(user_id="ferry"))

    def test_ferry_opens_only_its_virtual_host(self):
        self.assert_cannot_connect(self.ferry, "/", 530)
        self.assert_cannot_connect(self.ferry, "customs", 530)
        self.assertEqual(self.ferry.request("GET", "overview").status, 401)

    def test_ferry_is_limited_to_its_patterns(self):
        channel = self.channel(self.ferry, PIER)
        channel.queue_declare("spring.gen-abc", exclusive=True)
        channel.queue_declare("", exclusive=True)
        channel.basic_publish("", "late-ferry-log", "late")
        self.assertEqual(drain(channel, "late-ferry-log"), ["late"])

        with self.assert_channel_error(403):
            self.channel(self.ferry, PIER).basic_get("cargo")
        with self.assert_channel_error(403):
            self.channel(self.ferry, PIER).queue_declare("yacht", durable=True)

    def test_topic_permission_restricts_the_keys_of_ferry(self):
        self.channel(self.ferry, PIER).basic_publish("traffic", "ferry.arrived", "")
        with self.assert_channel_error(403):
            self.channel(self.ferry, PIER).basic_publish("traffic", "tug.arrived", "")

        self.assertEqual(self.admin.get("definitions")["topic_permissions"], self.definitions["topic_permissions"][:1])

    def test_tug_impersonates_and_reads_no_queue(self):
        tug = User(self.cluster, "tug", "slow-ahead")
        self.channel(tug, PIER).basic_publish("traffic", "", "", BasicProperties(user_id="ferry"))

        for queue in ("cargo", "ferry.arrivals", "late-ferry-log"):
            with self.assert_channel_error(403):
                self.channel(tug, PIER).basic_get(queue)

    def test_lookout_only_observes(self):
        lookout = User(self.cluster, "lookout", "all-clear")
        with self.assert_channel_error(403):
            self.channel(lookout, "customs").basic_get("cargo")

        self.assertEqual(lookout.request("GET", "overview").status, 200)
        self.assertEqual(lookout.request("PUT", "vhosts/tower").status, 401)

    def test_buoy_logs_in_only_with_its_certificate(self):
        name = "CN=buoy-7,O=Harbour"
        for password in ("", "buoy"):
            self.assert_cannot_connect(User(self.cluster, name, password), PIER, 403)

        self.cluster.create_certificate("buoy", authority="client-ca", subject="/O=Harbour/CN=buoy-7")
        with logins.connect(self.admin.node, pika.credentials.ExternalCredentials(), "buoy", PIER) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("traffic", "", "", BasicProperties(user_id=name))

    def test_connection_limit_is_enforced(self):
        for _ in range(50):
            self.channel(self.harbourmaster, "customs")

        self.assert_cannot_connect(self.harbourmaster, "customs", 530)

    def test_queue_limit_is_enforced(self):
        queues = [{"name": f"crate-{number}"} for number in range(98)]
        self.admin.call("POST", "definitions/customs", {"queues": queues})

        channel = self.channel(self.harbourmaster, "customs")
        channel.queue_declare("number-100", durable=True)
        with self.assert_channel_error(406):
            channel.queue_declare("number-101", durable=True)

    def test_deletion_protection_is_enforced(self):
        self.assertEqual(self.harbourmaster.request("DELETE", "vhosts/%2Fnorth%20pier").status, 412)
        self.assertIn(PIER, self.admin.names("vhosts"))

    def test_virtual_host_named_default_stays_apart(self):
        definitions = json.loads(self.text)
        definitions["vhosts"].append({"name": "default"})
        definitions["queues"].append({"name": "apart", "vhost": "default"})
        self.admin.import_text(json.dumps(definitions))

        self.assertEqual(self.admin.names("queues/default"), ["apart"])
        self.assertNotIn("apart", self.admin.names("queues/%2F"))
        self.assert_cannot_connect(self.harbourmaster, "default", 530)


class Garden(RulesForEveryFile, ClusterTest):
    file = "4-policies.json"
    skipped = [
        "shovel to-market",
        "federation-upstream allotment",
    ]

    def setUp(self):
        self.gardener = self.channel(User(self.cluster, "gardener", "compost-heap"), "garden")
        self.gardener.queue_purge("heap")

    def test_policies_and_arguments_combine(self):
        publish_numbers(self.gardener, "garden", "water.all", 8)
        wait_for_lengths(self.gardener, {"bed.beans": 5, "bed.peas": 3, "bed.herbs": 2, "bed.roses": 8, "heap": 14})

        self.gardener.basic_qos(prefetch_count=10)
        diary = self.gardener.consume("diary", arguments={"x-stream-offset": "first"}, inactivity_timeout=DEADLINE_S)
        self.assertEqual([int(body) for _, _, body in itertools.islice(diary, 8)], list(range(8)))
        self.assertEqual(self.admin.get("queues/garden/diary")["messages"], 8)

    def test_alternate_exchange_of_the_policy_applies(self):
        self.gardener.basic_publish("garden", "sing", "song")
        self.assertEqual(drain(self.gardener, "heap"), ["song"])

    def test_internal_exchange_refuses_publishes(self):
        with self.assert_channel_error(403):
            self.gardener.basic_publish("beds", "", "")

    def test_full_queue_refuses_the_third_publish(self):
        publish_numbers(self.gardener, "garden", "pick", 2)
        with self.assertRaises(pika.exceptions.NackError):
            self.gardener.basic_publish("garden", "pick", "third")


class OneVirtualHost(RulesForEveryFile, ClusterTest):
    file = "5-one-vhost.json"
    options = ("--vhost=post",)
    skipped = ["exchange lottery", 'binding lottery to unsorted with ""']

    def setUp(self):
        self.post = self.channel(self.admin, "post")

    def test_import_needs_a_virtual_host(self):
        self.assert_command_fails(self.admin.try_command("definitions import -", stdin=self.text), "no virtual host")

        response = self.admin.request("POST", "definitions", self.definitions)
        self.assertEqual(response.status, 400)
        self.assertIn("no virtual host", response.text)

    def test_import_over_http_has_the_same_result(self):
        report = self.admin.call("POST", "definitions/post-2?allow_skipped=true", self.definitions)

        self.assertEqual(report["skipped"], 2)
        self.assertEqual(self.admin.get("definitions/post-2"), self.admin.get("definitions/post"))

    def test_headers_select_the_queue(self):
        labels = {
            "express": {"speed": "express", "kilos": 2},
            "Post.Events:ParcelLost": {"lost": True},
            "unsorted": {"speed": "express"},
        }
        for queue, headers in labels.items():
            self.post.basic_publish("by-label", "", queue, BasicProperties(headers=headers))

        for queue in labels:
            self.assertEqual(drain(self.post, queue), [queue])

    def test_hash_exchange_follows_the_weights(self):
        channel = self.post.connection.channel()
        channel.tx_select()
        for street in [f"street-{number}" for number in range(100)] * 2:
            channel.basic_publish("by-street", street, street)
        channel.tx_commit()

        first = self.consume_all("sorter-1")
        second = self.consume_all("sorter-2")
        self.assertEqual(len(first) + len(second), 200)
        self.assertEqual(set(first) & set(second), set())
        self.assertAlmostEqual(len(set(first)), 25, delta=10)

    def test_delayed_message_arrives_after_one_second(self):
        start = time.monotonic()
        self.post.basic_publish("later", "tomorrow", "parcel", BasicProperties(headers={"x-delay": 1000}))
        method, _, body = next_message(self.post, "express")
        self.post.basic_ack(method.delivery_tag)

        self.assertEqual(body, b"parcel")
        self.assertGreaterEqual(time.monotonic() - start, 1)

    def consume_all(self, queue):
        """A queue with a single active consumer refuses basic.get."""
        count = self.admin.get(f"queues/post/{queue}")["messages"]
        messages = self.post.connection.channel().consume(queue, auto_ack=True, inactivity_timeout=DEADLINE_S)
        return [body.decode() for _, _, body in itertools.islice(messages, count)]
