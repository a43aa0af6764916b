"""Checks the sizes, ages, states and rates that monitoring agents read."""

import base64
import json
import threading
import time

from cluster import Failure, eventually

from .harness import ClusterTest, User, next_message, publish_numbers

NODES = ["quorate@node-1", "quorate@node-2", "quorate@node-3"]


class Figures(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.admin.put("vhosts/figures")

    def setUp(self):
        self.amqp = self.channel(self.admin, "figures")

    def queue(self, name):
        return self.admin.get(f"queues/figures/{name}?disable_stats=true")

    def test_queue_has_its_size_age_and_replicas(self):
        for name, arguments in {"sized": {}, "limited": {"x-max-length-bytes": 1_000_000}}.items():
            self.amqp.queue_declare(name, durable=True, arguments=arguments)
            self.assertIsNone(self.queue(name)["head_message_timestamp"])

            for size in (3_000, 1_000, 1_000):
                self.amqp.basic_publish("", name, b"x" * size)
            self.amqp.basic_get(name)

        fields = ["message_bytes", "message_bytes_ready", "message_bytes_unacknowledged"]
        self.assertEqual([self.queue("limited")[field] for field in fields], [5_000, 2_000, 3_000])

        queue = self.queue("sized")
        for field, expected in zip(fields, [5_000, 2_000, 3_000]):
            self.assertAlmostEqual(queue[field], expected, delta=150, msg=field)
        self.assertAlmostEqual(queue["head_message_timestamp"], time.time(), delta=60)
        self.assertEqual([sorted(queue["members"]), sorted(queue["online"])], [NODES, NODES])
        self.assertIn(queue["leader"], NODES)

    def test_first_answer_of_a_node_has_the_real_rate(self):
        self.amqp.queue_declare("polled", durable=True)
        publish_numbers(self.amqp, "", "polled", 1)

        other = User(self.cluster)
        other.node = self.cluster.nodes[2]
        answers = []
        poll = threading.Thread(target=lambda: answers.append(other.get("queues/figures/polled")))
        poll.start()
        while poll.is_alive():
            publish_numbers(self.amqp, "", "polled", 1)

        self.assertGreater(answers[0]["message_stats"]["publish_details"]["rate"], 0)

    def test_consumers_have_their_states(self):
        self.amqp.queue_declare("single", durable=True, arguments={"x-single-active-consumer": True})
        self.amqp.queue_declare("private", durable=True)
        self.assertEqual(self.queue("single")["consumer_utilisation"], 0)

        for tag, queue in {"first": "single", "second": "single", "only": "private"}.items():
            self.amqp.basic_consume(queue, lambda *_delivery: None, consumer_tag=tag, exclusive=queue == "private")

        consumers = self.admin.get("consumers/figures")
        self.assertEqual(
            {one["consumer_tag"]: (one["active"], one["activity_status"], one["exclusive"]) for one in consumers},
            {"first": (True, "single_active", False), "second": (False, "waiting", False), "only": (True, "up", True)},
        )
        self.assertEqual(self.queue("single")["consumer_utilisation"], 1)

    def test_arguments_show_a_changed_limit(self):
        self.amqp.queue_declare("capped", durable=True, arguments={"x-max-length": 5, "team": "a"})
        self.admin.command("queue configure capped --namespace figures --backlog-messages-max 9")

        self.assertEqual(self.queue("capped")["arguments"], {"x-max-length": 9, "team": "a"})

    def test_message_at_the_default_delivery_limit_still_counts(self):
        self.amqp.queue_declare("poison", durable=True, arguments={"x-queue-type": "quorum"})
        publish_numbers(self.amqp, "", "poison", 1)
        for _ in range(21):
            self.amqp.basic_nack(next_message(self.amqp, "poison")[0].delivery_tag)

        def check():
            queue = self.queue("poison")
            if [queue["messages"], queue["messages_ready"], queue["messages_unacknowledged"]] != [1, 0, 0]:
                raise Failure(f"the kept message is not counted: {queue}")

        eventually(check)

    def test_binding_returns_its_arguments(self):
        self.amqp.queue_declare("bound", durable=True)
        path = "bindings/figures/e/amq.topic/q/bound"
        self.admin.call("POST", path, {"routing_key": "a", "arguments": {"team": "a"}})

        self.assertEqual([binding["arguments"] for binding in self.admin.get(path)], [{"team": "a"}])

    def test_nodes_count_their_files_and_answer_the_old_check(self):
        for node in self.admin.get("nodes"):
            self.assertTrue(node["sockets_used"] < node["fd_used"] < node["fd_total"], node)

        self.assertEqual(self.admin.get("healthchecks/node"), {"status": "ok"})
        self.assertEqual(self.admin.get(f"healthchecks/node/{NODES[1]}"), {"status": "ok"})
        self.assertEqual(self.admin.request("GET", "healthchecks/node/unknown").status, 404)

    def test_definitions_can_be_uploaded_as_a_form(self):
        def upload(field):
            file = json.dumps({"queues": [{"name": "uploaded", "vhost": "figures"}]})
            body = f'--cut\r\nContent-Disposition: form-data; name="{field}"; filename="d.json"\r\n\r\n{file}\r\n--cut--\r\n'
            login = base64.b64encode(f"admin:{self.admin.password}".encode()).decode()
            headers = {"Authorization": f"Basic {login}", "Content-Type": "multipart/form-data; boundary=cut"}
            return self.admin.fetch("POST", "/api/definitions", body, headers).status

        self.assertEqual([upload("other"), upload("file")], [400, 204])
        self.assertIn("uploaded", self.admin.names("queues/figures?columns=name"))
