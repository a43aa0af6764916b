"""Policies change queues and exchanges that are in use."""

import json
import uuid

from pika import BasicProperties

from cluster import Failure, eventually

from .harness import OwnClusterTest, drain, length, publish_numbers, wait_for_lengths


class Policies(OwnClusterTest):
    def setUp(self):
        self.amqp = self.channel(self.admin)

    def put_policy(self, name, definition):
        self.admin.put(f"policies/%2F/{name}", {"pattern": f"^{name}", "definition": definition})

    def fill(self, queue, count, arguments=None):
        self.amqp.queue_declare(queue, durable=True, arguments=arguments)
        publish_numbers(self.amqp, "", queue, count)

    def test_policy_changes_a_queue_until_it_is_deleted(self):
        self.fill("live", 4, {"x-max-length": 4})
        self.put_policy("live", {"max-length": 2})
        self.assertEqual(drain(self.amqp, "live"), ["2", "3"])

        self.admin.call("DELETE", "policies/%2F/live")
        self.fill("live", 5, {"x-max-length": 4})
        self.assertEqual(length(self.amqp, "live"), 4)
        self.assertEqual(self.admin.get("queues/%2F/live")["effective_policy_definition"], {})

    def test_policy_adds_deduplication_for_a_running_publisher(self):
        self.amqp.exchange_declare("unique", "fanout")
        self.amqp.queue_declare("unique")
        self.amqp.queue_bind("unique", "unique")
        self.publish_twice(expected_copies=2)

        # A connection remembers the rules of an exchange for one second.
        self.put_policy("unique", {"deduplication-window": 600_000})
        eventually(lambda: self.publish_twice(expected_copies=1))

        self.admin.call("DELETE", "policies/%2F/unique")
        self.publish_twice(expected_copies=2)

    def publish_twice(self, expected_copies):
        properties = BasicProperties(message_id=str(uuid.uuid4()))
        for _ in range(2):
            self.amqp.basic_publish("unique", "", "order", properties)

        copies = len(drain(self.amqp, "unique"))
        if copies != expected_copies:
            raise Failure(f"expected {expected_copies} copies of a message, but found {copies}")

    def test_key_order_applies_only_to_new_queues(self):
        self.amqp.queue_declare("keyed-old")
        self.put_policy("keyed", {"key-ordered": True})
        self.amqp.queue_declare("keyed-new")

        self.assertNotIn("key-shared", self.admin.command("queue describe keyed-old"))
        self.assertIn("key-shared", self.admin.command("queue describe keyed-new"))

    def test_policy_survives_the_death_of_the_leader(self):
        leader = self.cluster.nodes[1]
        eventually(lambda: self.cluster.make_leader(leader))
        self.fill("lasting-old", 1)
        self.put_policy("lasting", {"max-length": 2})

        leader.kill()
        self.addCleanup(leader.start)
        self.fill("lasting-old", 3)
        self.fill("lasting-new", 3)
        wait_for_lengths(self.amqp, {"lasting-old": 2, "lasting-new": 2})

        self.admin.call("DELETE", "policies/%2F/lasting")
        self.fill("lasting-old", 1)
        self.assertEqual(length(self.amqp, "lasting-old"), 3)

    def test_import_removes_messages_only_with_yes(self):
        self.fill("long", 5)
        text = json.dumps(file_with_limit("long", 2))

        self.assertEqual(self.admin.import_text(text, "--dry-run")["removed_messages"], 3)
        self.assert_command_fails(self.admin.try_command("definitions import -", stdin=text), "(?s)remove 3 waiting.*--yes")
        self.assertEqual(length(self.amqp, "long"), 5)
        self.assertNotIn("long", self.admin.names("policies"))

        self.admin.import_text(text, "--yes")
        self.assertEqual(drain(self.amqp, "long"), ["3", "4"])

    def test_http_import_removes_messages_only_with_yes(self):
        self.fill("full", 3)
        file = file_with_limit("full", 1)

        self.assertEqual(self.admin.call("POST", "definitions?dry_run=true", file)["removed_messages"], 2)
        self.assertEqual(self.admin.request("POST", "definitions", file).status, 400)
        self.assertEqual(length(self.amqp, "full"), 3)

        self.assertEqual(self.admin.request("POST", "definitions?yes=true", file).status, 204)
        self.assertEqual(drain(self.amqp, "full"), ["2"])


def file_with_limit(queue, limit):
    return {"policies": [{"vhost": "/", "name": queue, "pattern": f"^{queue}$", "definition": {"max-length": limit}}]}
