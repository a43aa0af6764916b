"""Sets topic permissions through the management API, and tries to bypass them over AMQP."""

from cluster import Failure, eventually
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from .harness import EVERYTHING, ClusterTest, User, drain

RESTRICTION = {"exchange": "amq.topic", "write": r"^{username}\.", "read": r"^{username}\."}


class TopicPermissions(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.admin.put("vhosts/keys")

    def add_user(self, name):
        self.admin.put(f"users/{name}", {"password": "word", "tags": "policymaker"})
        self.admin.put(f"topic-permissions/keys/{name}", RESTRICTION)
        self.admin.put(f"permissions/keys/{name}", EVERYTHING)
        return User(self.cluster, name, "word")

    def test_api_stores_lists_and_deletes_them(self):
        self.add_user("listed")
        stored = [RESTRICTION | {"user": "listed", "vhost": "keys"}]
        self.assertEqual(self.admin.get("topic-permissions/keys/listed"), stored)
        self.assertEqual(self.admin.get("users/listed/topic-permissions"), stored)
        self.assertIn(stored[0], self.admin.get("vhosts/keys/topic-permissions"))

        for path, body in [("keys/listed", RESTRICTION | {"read": "("}), ("keys/nobody", RESTRICTION), ("none/listed", RESTRICTION)]:
            self.assertEqual(self.admin.request("PUT", f"topic-permissions/{path}", body).status, 400, path)

        self.admin.put("topic-permissions/keys/listed", RESTRICTION | {"exchange": "other"})
        self.admin.call("DELETE", "topic-permissions/keys/listed/other")
        self.assertEqual(self.admin.get("topic-permissions/keys/listed"), stored)
        self.admin.call("DELETE", "topic-permissions/keys/listed")
        self.assertEqual(self.admin.request("GET", "topic-permissions/keys/listed").status, 404)

    def test_own_keys_work_and_others_close_the_channel(self):
        ann = self.add_user("ann")
        channel = self.channel(ann, "keys")
        channel.queue_declare("own")
        channel.queue_bind("own", "amq.topic", "ann.#")
        channel.basic_publish("amq.topic", "ann.a", "hello", BasicProperties(headers={"CC": ["ann.b"]}))
        self.assertEqual(drain(channel, "own"), ["hello"])

        with self.assertRaises(ChannelClosedByBroker) as closed:
            channel.basic_publish("amq.topic", "bob.a", "")
        text = "ACCESS_REFUSED - write access to topic 'bob.a' in exchange 'amq.topic' in vhost 'keys' refused for user 'ann'"
        self.assertEqual((closed.exception.reply_code, closed.exception.reply_text), (403, text))

    def test_nothing_bypasses_them(self):
        eve = self.add_user("eve")
        self.channel(eve, "keys").queue_declare("spy")
        attempts = {
            "CC": lambda channel: channel.basic_publish("amq.topic", "eve.a", "", BasicProperties(headers={"CC": ["bob.a"]})),
            "BCC": lambda channel: channel.basic_publish("amq.topic", "eve.a", "", BasicProperties(headers={"BCC": ["bob.a"]})),
            "a binding": lambda channel: channel.queue_bind("spy", "amq.topic", "#"),
            "a binding from the exchange": lambda channel: channel.exchange_bind("amq.fanout", "amq.topic", "#"),
            "a binding to the exchange": lambda channel: channel.exchange_bind("amq.topic", "amq.fanout", "eve.a"),
            "an alternate exchange": lambda channel: channel.exchange_declare("x", arguments={"alternate-exchange": "amq.topic"}),
            "dead letters": lambda channel: channel.queue_declare("x", arguments={"x-dead-letter-exchange": "amq.topic"}),
        }
        for name, attempt in attempts.items():
            with self.subTest(name), self.assert_channel_error(403):
                attempt(self.channel(eve, "keys"))

        message = {"routing_key": "bob.a", "properties": {}, "payload": "", "payload_encoding": "string"}
        self.assertIn("write access to topic", str(eve.request("POST", "exchanges/keys/amq.topic/publish", message)))
        policy = {"pattern": "spy", "definition": {"dead-letter-exchange": "amq.topic"}}
        self.assertEqual(eve.request("PUT", "policies/keys/forging", policy).status, 401)

    def test_change_applies_to_an_open_channel(self):
        channel = self.channel(self.add_user("cat"), "keys")
        channel.basic_publish("amq.topic", "cat.a", "")
        self.admin.put("topic-permissions/keys/cat", RESTRICTION | {"write": ""})

        def publish():
            channel.basic_publish("amq.topic", "cat.a", "")
            raise Failure("the key is still permitted")

        with self.assert_channel_error(403):
            eventually(publish)
