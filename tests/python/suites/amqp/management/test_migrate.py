"""`quorate migrate`, with another Quorate in the place of RabbitMQ. `tests/amqp/run migrate` uses the real one."""

import contextlib
import itertools
import json
import subprocess

from pika import BasicProperties

from cluster import DEADLINE_S, Failure, eventually

from .harness import EVERYTHING, ClusterTest, User, length, linking_cluster, shared_cluster

PASSWORD = "not-for-logs"
POLICY = {"pattern": "^jobs", "definition": {"delivery-limit": 2, "max-length-bytes": 10**6}}


class Migrate(ClusterTest):
    start_cluster = staticmethod(linking_cluster)

    def setUp(self):
        self.source = User(shared_cluster())
        self.source.put("vhosts/moving")
        self.addCleanup(self.source.call, "DELETE", "vhosts/moving")
        self.source.put("users/mover", {"password": PASSWORD, "tags": "administrator"})
        self.source.put("permissions/moving/mover", EVERYTHING)
        self.source.put("policies/moving/limits", POLICY)

        self.old = self.channel(User(self.source.cluster, "mover", PASSWORD), "moving")
        self.old.queue_declare("jobs", durable=True, arguments={"x-queue-type": "quorum"})
        self.old.queue_bind("jobs", "amq.topic", "#")
        self.old.basic_publish("amq.topic", "job.new", "first", BasicProperties(user_id="mover"))

    def migrate(self, *options, **settings):
        addresses = self.source.node.addresses
        source = [f"--source-ca={self.source.cluster.directory}/ca.crt", f"--amqp-url=amqp://{addresses['amqp']}"]

        return self.admin.try_command(f"migrate https://mover@{addresses['management']} -p moving", *source, *options, stdin=PASSWORD, **settings)

    def test_migration_needs_consent_outlasts_its_command_and_can_be_cancelled(self):
        plan = json.loads(self.migrate("--dry-run", "--output=json").stdout)["plan"]
        self.assertEqual((plan["queues"], plan["messages"], plan["lifted_limits"]), (1, 1, 1))
        self.assert_command_fails(self.migrate(), "--yes")
        self.assertNotIn("moving", self.admin.names("vhosts"))
        self.assertEqual(self.source.names("policies/moving"), ["limits"])

        timeouts_s = itertools.count(4, 4)
        eventually(lambda: self.migrate_until_linked(next(timeouts_s)))
        lifted = self.source.get("queues/moving/jobs")["effective_policy_definition"]
        self.assertEqual(lifted, POLICY["definition"] | {"delivery-limit": 10**9})
        self.assertEqual(self.admin.names("policies/moving"), ["limits"])
        self.assertEqual(length(self.old, "jobs"), 1)

        new = self.channel(User(self.cluster, "mover", PASSWORD), "moving")
        method, properties, body = next(new.consume("jobs", auto_ack=True, inactivity_timeout=DEADLINE_S))
        self.assertEqual((body, method.exchange, method.routing_key, properties.user_id), (b"first", "amq.topic", "job.new", "mover"))

        self.assertEqual(self.migrate("--cancel").returncode, 0)
        self.assertEqual(self.source.names("policies/moving"), ["limits"])
        self.assertEqual(self.admin.get("parameters/shovel/moving"), [])

    def test_cluster_is_not_migrated_to_itself(self):
        url = f"https://admin@{self.admin.node.addresses['management']}"
        options = f"--source-ca=ca.crt --amqp-url=amqp://{self.admin.node.addresses['amqp']} --dry-run"

        result = self.admin.try_command(f"migrate {url} {options}", stdin=self.admin.password)

        self.assert_command_fails(result, "belongs to the destination")

    def migrate_until_linked(self, timeout_s):
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.fail(self.migrate("--yes", timeout=timeout_s).stderr)

        if "moving" not in self.admin.names("vhosts") or not self.admin.get("parameters/shovel/moving"):
            raise Failure("the migration has created no link")
