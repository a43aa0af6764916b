"""Federated queues and exchanges. The upstream is another virtual host of the same cluster, which the links reach over TCP."""

import uuid

from pika import BasicProperties

from cluster import Failure, eventually

from .harness import EVERYTHING, ClusterTest, drain, length, linking_cluster, next_message, publish_numbers, wait_for_lengths

PASSWORD = "not-for-logs"


class Federation(ClusterTest):
    start_cluster = staticmethod(linking_cluster)

    def setUp(self):
        self.near, self.far = (f"{side}-{uuid.uuid4().hex[:8]}" for side in ("near", "far"))

        self.admin.put("users/federator", {"password": PASSWORD, "tags": ""})
        for host in (self.near, self.far):
            self.admin.put(f"vhosts/{host}")
            self.admin.put(f"permissions/{host}/federator", EVERYTHING)
            self.addCleanup(self.admin.call, "DELETE", f"vhosts/{host}")
        self.cluster.balance_leaders()

        self.down = self.channel(self.admin, self.near)
        self.up = self.channel(self.admin, self.far)

    def uri(self, host):
        return f"amqp://federator:{PASSWORD}@{self.admin.node.addresses['amqp']}/{host}"

    def federate(self, host, upstream, apply_to, **options):
        self.admin.put(f"parameters/federation-upstream/{host}/other", {"value": {"uri": self.uri(upstream), **options}})
        self.admin.put(f"policies/{host}/all", {"pattern": "^shared", "apply-to": apply_to, "definition": {"federation-upstream-set": "all"}})

    def wait_for_links(self, host, *statuses):
        def check():
            links = self.admin.get(f"federation-links/{host}")
            if tuple(link["status"] for link in links) != statuses:
                raise Failure(f"expected links that are {statuses}, but found {links}")
            return links

        return eventually(check)

    def wait_for_upstream_keys(self, host, *keys):
        def check():
            bindings = self.admin.get(f"exchanges/{host}/shared/bindings/source")
            found = sorted(binding["routing_key"] for binding in bindings if binding["destination_type"] == "exchange")
            if found != sorted(keys):
                raise Failure(f"expected the upstream bindings {keys}, but found {found}")

        eventually(check)

    def subscribe(self, channel, *keys):
        channel.exchange_declare("shared", "topic", durable=True)
        channel.queue_declare("inbox", durable=True)
        for key in keys:
            channel.queue_bind("inbox", "shared", key)

    def test_queues_that_federate_each_other_move_messages_only_to_a_consumer(self):
        for channel in (self.up, self.down):
            channel.queue_declare("shared", durable=True)
        self.up.queue_bind("shared", "amq.topic", "#")
        publish_numbers(self.up, "amq.topic", "job.new", 50)

        self.federate(self.near, self.far, "queues", **{"prefetch-count": 5})
        self.federate(self.far, self.near, "queues")
        [link] = self.wait_for_links(self.near, "running")
        self.wait_for_links(self.far, "running")
        self.assertEqual((link["type"], link["queue"], link["upstream"]), ("queue", "shared", "other"))
        self.assertNotIn(PASSWORD, str(link))
        self.assertEqual(length(self.up, "shared"), 50)

        deliveries = self.down.consume("shared", auto_ack=True, inactivity_timeout=30)
        for number in range(50):
            method, _, body = next(deliveries)
            self.assertEqual((body, method.exchange, method.routing_key), (str(number).encode(), "amq.topic", "job.new"))
        wait_for_lengths(self.up, {"shared": 0})

    def test_exchange_receives_what_its_bindings_match(self):
        self.subscribe(self.down, "a.*", "b.*")
        self.federate(self.near, self.far, "exchanges")
        self.wait_for_upstream_keys(self.far, "a.*", "b.*")

        self.up.basic_publish("shared", "c.1", "unwanted")
        self.up.basic_publish("shared", "a.1", "wanted", BasicProperties(user_id="admin"))
        method, properties, body = next_message(self.down, "inbox")
        self.assertEqual((body, method.exchange, method.routing_key, properties.user_id), (b"wanted", "shared", "a.1", None))
        self.assertEqual(properties.headers["x-received-from"][0]["exchange"], "shared")
        self.assertNotIn(PASSWORD, str(properties))

        self.down.queue_unbind("inbox", "shared", "a.*")
        self.down.queue_bind("inbox", "shared", "c.*")
        self.wait_for_upstream_keys(self.far, "b.*", "c.*")

        self.admin.call("DELETE", f"policies/{self.near}/all")
        self.wait_for_links(self.near)
        self.wait_for_upstream_keys(self.far)
        eventually(self.check_upstream_has_no_queue)

    def check_upstream_has_no_queue(self):
        if queues := self.admin.names(f"queues/{self.far}"):
            raise Failure(f"the upstream still has the queues {queues}")

    def test_exchange_catches_up_after_a_pause_and_a_change_of_leader(self):
        self.subscribe(self.down, "old", "kept")
        self.federate(self.near, self.far, "exchanges")
        self.wait_for_upstream_keys(self.far, "kept", "old")

        self.admin.command(f"link pause other --component federation-upstream -p {self.near}")
        self.wait_for_links(self.near, "shutdown")
        publish_numbers(self.up, "shared", "kept", 20)
        self.down.queue_unbind("inbox", "shared", "old")
        self.admin.command(f"link resume other --component federation-upstream -p {self.near}")

        for node in self.cluster.nodes[:2]:
            eventually(lambda: self.cluster.make_leader(node, self.near))
        self.wait_for_upstream_keys(self.far, "kept")
        wait_for_lengths(self.down, {"inbox": 20})
        self.assertEqual(drain(self.down, "inbox"), [str(number) for number in range(20)])

    def test_exchanges_that_federate_each_other_do_not_echo(self):
        for channel in (self.up, self.down):
            self.subscribe(channel, "#")
        self.federate(self.near, self.far, "exchanges")
        self.federate(self.far, self.near, "exchanges")
        for host in (self.near, self.far):
            self.wait_for_upstream_keys(host, "#")

        # An echo of the first message would be ahead of the second on its way back.
        self.up.basic_publish("shared", "k", "there")
        wait_for_lengths(self.down, {"inbox": 1})
        self.down.basic_publish("shared", "k", "back")
        wait_for_lengths(self.up, {"inbox": 2})
        self.assertEqual(drain(self.up, "inbox"), ["there", "back"])

        # The binding of one link must not keep that of the other.
        self.down.queue_unbind("inbox", "shared", "#")
        self.wait_for_upstream_keys(self.far)

    def test_standard_exchange_is_federated_before_a_client_connects(self):
        host = f"{self.near}-unused"
        self.admin.put(f"vhosts/{host}")
        self.addCleanup(self.admin.call, "DELETE", f"vhosts/{host}")

        self.admin.put(f"parameters/federation-upstream/{host}/other", {"value": {"uri": self.uri(self.far)}})
        self.admin.put(f"policies/{host}/topic", {"pattern": "^amq.topic$", "definition": {"federation-upstream": "other"}})
        self.wait_for_links(host, "running")

    def test_upstream_of_an_exchange_cannot_leave_its_queue_behind(self):
        self.subscribe(self.down, "#")
        self.federate(self.near, self.far, "exchanges")
        self.wait_for_links(self.near, "running")

        response = self.admin.request("PUT", f"parameters/federation-upstream/{self.near}/other", {"value": {"uri": self.uri("elsewhere")}})

        self.assertIn("leave behind", response.text)

    def test_invalid_definitions_are_refused(self):
        uri = self.uri(self.far)
        both = {"federation-upstream": "a", "federation-upstream-set": "b"}

        for path, body, reason in [
            ("parameters/federation-upstream/{}/bad", {"value": {}}, "uri"),
            ("parameters/federation-upstream/{}/bad", {"value": {"uri": uri, "max-hops": 2}}, "max-hops"),
            ("parameters/federation-upstream/{}/bad", {"value": {"uri": "amqp://192.0.2.1"}}, "allow"),
            ("parameters/federation-upstream-set/{}/bad", {"value": [{"upstream": "a", "uri": uri}]}, "uri"),
            ("policies/{}/bad", {"pattern": "", "definition": both}, "together"),
            ("operator-policies/{}/bad", {"pattern": "", "definition": {"federation-upstream": "a"}}, "operator"),
        ]:
            response = self.admin.request("PUT", path.format(self.near), body)
            self.assertEqual(response.status, 400, body)
            self.assertIn(reason, response.text)
            self.assertNotIn(PASSWORD, response.text)
        self.assertEqual(self.admin.get(f"parameters/federation-upstream/{self.near}"), [])
