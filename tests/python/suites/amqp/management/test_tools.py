"""Replays the requests of KEDA's scaler and of NServiceBus's transport."""

from cluster import Failure, eventually

from .harness import EVERYTHING, ClusterTest, User, length, publish_numbers


class Tools(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.admin.put("vhosts/tools")
        cls.admin.put("users/tool", {"password": "word", "tags": "policymaker"})
        cls.admin.put("permissions/tools/tool", EVERYTHING)
        cls.tool = User(cls.cluster, "tool", "word")

    def setUp(self):
        self.amqp = self.channel(self.tool, "tools")

    def test_keda_reads_queue_lengths(self):
        for name in ("jobs-1", "jobs-2", "other"):
            self.amqp.queue_declare(name, durable=True)
            publish_numbers(self.amqp, "", name, 3)
        self.amqp.basic_get("jobs-1")

        queue = self.tool.get("queues/tools/jobs-1")
        self.assertEqual([queue["messages"], queue["messages_ready"], queue["messages_unacknowledged"]], [3, 2, 1])
        self.assertEqual(length(self.amqp, "jobs-1"), 2)

        page = self.tool.get("queues/tools?page=1&use_regex=true&pagination=false&name=%5Ejobs-.%2A&page_size=100")
        self.assertEqual(page["page_count"], 1)
        self.assertEqual({item["name"]: item["messages"] for item in page["items"]}, {"jobs-1": 3, "jobs-2": 3})

    def test_keda_reads_rates(self):
        def check_rates():
            self.amqp.basic_publish("", "busy", "job")
            self.amqp.basic_get("busy", auto_ack=True)

            stats = self.tool.get("queues/tools/busy")["message_stats"]
            if stats["publish_details"]["rate"] <= 0 or stats["deliver_get_details"]["rate"] <= 0:
                raise Failure(f"a rate is not positive: {stats}")

        self.amqp.queue_declare("busy", durable=True)
        eventually(check_rates)

    def test_nservicebus_accepts_the_broker(self):
        overview = self.tool.get("overview")
        self.assertGreaterEqual([int(number) for number in overview["rabbitmq_version"].split(".")], [3, 10])
        self.assertIs(overview["disable_stats"], False)

        flags = {flag["name"]: flag["state"] for flag in self.tool.get("feature-flags")}
        self.assertEqual(flags["stream_queue"], "enabled")

    def test_nservicebus_lifts_the_delivery_limit(self):
        self.amqp.queue_declare("Sales", durable=True, arguments={"x-queue-type": "quorum"})
        queue = self.tool.get("queues/tools/Sales")

        expected = {"name": "Sales", "type": "quorum", "arguments": {"x-queue-type": "quorum"}, "effective_policy_definition": {}}
        self.assertEqual({field: queue[field] for field in expected}, expected)
        self.assertIsNone(queue["policy"])
        self.assertEqual(queue["delivery_limit"], 20)

        policy = {"pattern": "^Sales$", "apply-to": "quorum_queues", "priority": 0, "definition": {"delivery-limit": -1}}
        self.tool.put("policies/tools/nsb.Sales.delivery-limit", policy)
        queue = self.tool.get("queues/tools/Sales")

        self.assertEqual(queue["policy"], "nsb.Sales.delivery-limit")
        self.assertEqual(queue["effective_policy_definition"], {"delivery-limit": -1})
        self.assertNotIn("delivery_limit", queue)

    def test_nservicebus_reads_bindings(self):
        self.amqp.queue_declare("Billing", durable=True)
        self.amqp.exchange_declare("Billing", "fanout", durable=True)
        self.amqp.queue_bind("Billing", "Billing", "")
        self.amqp.exchange_bind("Billing", "amq.topic", "#.Billing")

        self.assertEqual([binding["source"] for binding in self.tool.get("queues/tools/Billing/bindings")], ["", "Billing"])

        [binding] = self.tool.get("exchanges/tools/Billing/bindings/destination")
        self.assertEqual([binding["source"], binding["routing_key"], binding["destination_type"]], ["amq.topic", "#.Billing", "exchange"])

    def test_missing_features_are_refused(self):
        requests = {
            "global-parameters/name": {"value": 1},
            "user-limits/tool/max-connections": {"value": 1},
            "policies/tools/mirror": {"pattern": "", "definition": {"ha-mode": "all"}},
        }
        for path, body in requests.items():
            self.assertEqual(self.admin.request("PUT", path, body).status, 400, path)
