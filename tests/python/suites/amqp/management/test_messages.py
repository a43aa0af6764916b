"""The daily tasks of an operator with the messages and connections of AMQP applications."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pika

from cluster import Failure, eventually

from .harness import ClusterTest, OwnClusterTest, User, drain, length, next_message, publish_numbers, wait_for_lengths
from .test_access import open_page

HOST = "--namespace=messages"
PROPERTIES = {"content_type": "text/plain", "message_id": "m-7", "correlation_id": "order-42", "timestamp": 1_700_000_000}


class MessagesTest(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        definitions = {
            "vhosts": [{"name": "messages"}],
            "users": [{"name": "clerk", "password": "word", "tags": ["management"]}],
            "permissions": [{"user": "clerk", "vhost": "messages", "configure": "", "write": "", "read": ".*"}],
        }
        cls.admin.call("POST", "definitions", definitions)
        cls.cluster.balance_leaders()
        cls.clerk = User(cls.cluster, "clerk", "word")

    def setUp(self):
        self.amqp = self.channel(self.admin, "messages")

    def declare(self, *names, **arguments):
        for name in names:
            self.amqp.queue_declare(name, durable=True, arguments={f"x-{key.replace('_', '-')}": value for key, value in arguments.items()})

    def connections(self, *options):
        return json.loads(self.admin.command("connection list --output=json", *options))

    def test_dead_letter_is_found_by_its_properties_and_moved_back_with_them(self):
        self.declare("emails_error")
        self.declare("emails", dead_letter_exchange="", dead_letter_routing_key="emails_error")
        self.amqp.basic_publish("", "emails", "hello", pika.BasicProperties(expiration="60000", headers={"tries": 3}, **PROPERTIES))
        self.amqp.basic_reject(next_message(self.amqp, "emails")[0].delivery_tag, requeue=False)
        wait_for_lengths(self.amqp, {"emails_error": 1})
        self.amqp.basic_publish("", "emails_error", "other")

        found = json.loads(self.admin.command("queue peek emails_error --output=json --header=message_id=m-7", HOST))
        [death] = found["properties"].pop("headers")["x-death"]
        self.assertEqual(found["properties"], PROPERTIES)
        self.assertEqual((death["queue"], death["reason"], death["count"]), ("emails", "rejected", 1))
        self.assertIn("rejected in emails", self.admin.command("queue peek emails_error --contains=order-42", HOST))
        page = open_page(self.admin, f"/message?namespace=messages&name={found['topic']}&offset={found['offset']}").text
        self.assertRegex(page, re.compile('correlation_id.*order-42.*id="deaths".*emails.*rejected', re.DOTALL))

        self.assert_command_fails(self.admin.try_command("move emails_error emails", HOST), "would move 2 messages")
        self.assert_command_fails(self.clerk.try_command("move emails_error emails --yes", HOST), "PERMISSION_DENIED")
        self.assertIn("moved 2 messages", self.admin.command("move emails_error emails --count=20", HOST))

        _, properties, body = next_message(self.amqp, "emails")
        self.assertEqual({name: getattr(properties, name) for name in PROPERTIES}, PROPERTIES)
        self.assertEqual((body, properties.expiration, properties.headers["tries"]), (b"hello", None, 3))
        self.assertEqual(properties.headers["x-death"][0]["queue"], "emails")
        self.assertEqual((drain(self.amqp, "emails"), length(self.amqp, "emails_error")), (["other"], 0))

    def test_move_stops_when_the_destination_is_full_and_keeps_the_order(self):
        self.declare("large")
        self.declare("small", max_length=7, overflow="reject-publish")
        publish_numbers(self.amqp, "", "large", 20)

        self.assert_command_fails(self.admin.try_command("move large small --yes", HOST), "BACKLOG_FULL")

        self.assertEqual(drain(self.amqp, "small"), [str(number) for number in range(7)])
        self.assertEqual(drain(self.amqp, "large"), [str(number) for number in range(7, 20)])

    def test_move_that_would_lose_or_repeat_messages_is_refused(self):
        self.declare("source")
        self.declare("history", queue_type="stream")
        publish_numbers(self.amqp, "", "source", 2)

        refusals = {
            "source source": "queue that they are in",
            "source --topic amq.default": "default exchange",
            "source missing": "QUEUE_NOT_FOUND",
            "source --topic missing": "TOPIC_NOT_FOUND",
            "history source": "it is a stream",
        }
        for words, pattern in refusals.items():
            self.assert_command_fails(self.admin.try_command(f"move {words} --yes", HOST), pattern)

        wait_for_lengths(self.amqp, {"source": 2})

    def test_move_does_not_delete_a_queue_that_is_deleted_with_its_last_consumer(self):
        self.declare("lasting")
        self.amqp.queue_declare("temporary", auto_delete=True)
        publish_numbers(self.amqp, "", "temporary", 2)

        self.admin.command("move temporary lasting --count=1", HOST)

        wait_for_lengths(self.amqp, {"lasting": 1, "temporary": 1})

    def test_move_evicts_no_message_from_its_destination(self):
        self.declare("many")
        self.declare("newest", max_length=3)
        publish_numbers(self.amqp, "", "many", 5)

        self.assert_command_fails(self.admin.try_command("move many newest --yes", HOST), "BACKLOG_FULL")

        self.assertEqual((drain(self.amqp, "newest"), drain(self.amqp, "many")), (["0", "1", "2"], ["3", "4"]))

    def test_command_publishes_to_a_queue_with_properties(self):
        self.declare("tests")
        words = "publish --queue tests hello --property=content_type=text/plain --header=tier=gold --header=tries:=3"

        self.assert_command_fails(self.clerk.try_command(words, HOST), "PERMISSION_DENIED")
        self.admin.command(words, HOST)

        method, properties, body = next_message(self.amqp, "tests")
        self.assertEqual((method.exchange, method.routing_key, body), ("", "tests", b"hello"))
        self.assertEqual((properties.content_type, properties.headers), ("text/plain", {"tier": "gold", "tries": 3}))
        self.assertEqual(length(self.amqp, "tests"), 0)

    def test_deleting_an_exchange_counts_only_the_messages_that_it_takes_along(self):
        self.declare("reminders")
        self.amqp.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        self.amqp.exchange_declare("now", "fanout")
        for exchange in ("later", "now"):
            self.amqp.queue_bind("reminders", exchange)
            self.amqp.basic_publish(exchange, "", exchange, pika.BasicProperties(headers={"x-delay": 600_000}))

        self.assert_command_fails(self.admin.try_command("topic delete later", HOST), "has 1 delayed message")
        self.admin.command("topic delete now", HOST)

        self.assertEqual(drain(self.amqp, "reminders"), ["now"])

    def test_connection_that_floods_a_queue_is_found_and_told_why_it_is_closed(self):
        self.declare("flooded")
        flooder = self.channel(self.admin, "messages")
        for _ in range(4):
            flooder.connection.channel()
        publish_numbers(flooder, "", "flooded", 50)
        flooder.basic_ack(next_message(flooder, "flooded")[0].delivery_tag)
        length(flooder, "flooded")

        [found] = self.connections("--contains=flooded")
        self.assertEqual((found["channels"], found["published"]), (5, 50))
        self.assertGreater(found["published_per_second"], 0)
        self.assertEqual(self.connections("--sort=channels")[0]["connection"], found["connection"])
        self.assert_command_fails(self.clerk.try_command("connection list --contains=flooded"), "PERMISSION_DENIED")

        [channel] = [one for one in self.admin.get("vhosts/messages/channels") if one["message_stats"]["publish"] == 50]
        stats = channel["message_stats"]
        self.assertEqual((stats["deliver_get"], stats["ack"]), (1, 1))
        path = f"connections/{quote(channel['connection_name'])}"
        self.assertEqual(self.admin.get(path)["message_stats"]["publish"], 50)

        self.assertEqual(self.admin.request("DELETE", path, **{"X-Reason": "too fast"}).status, 204)
        with self.assertRaises(pika.exceptions.ConnectionClosedByBroker) as caught:
            flooder.connection.sleep(10)
        self.assertEqual((caught.exception.reply_code, caught.exception.reply_text), (320, "CONNECTION_FORCED - too fast"))


class MoveDuringFailureTest(OwnClusterTest):
    def test_each_message_is_moved_once_and_in_order_although_the_leader_is_killed(self):
        count = 3_000
        observer = User(self.cluster)
        victim, observer.node = self.cluster.nodes[:2]
        channel = self.channel(observer)
        for queue in ("from", "to"):
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
        self.admin.command("publish --queue from", stdin="".join(f"{number}\n" for number in range(count)))
        eventually(lambda: self.cluster.make_leader(victim))

        def has_started():
            if length(channel, "to") == 0:
                raise Failure("no message was moved")

        with ThreadPoolExecutor() as pool:
            moving = pool.submit(self.cluster.run, "move from to --yes --credit=4")
            eventually(has_started)
            victim.kill()
            self.assertFalse(moving.done(), "the move was too fast for this test")
            self.assertEqual(json.loads(moving.result()), {"moved": count, "unknown": 0})

        peeked = observer.command(f"queue peek to --output=json --linearizable --limit={2 * count}")
        self.assertEqual([int(json.loads(line)["payload"]) for line in peeked.splitlines()], list(range(count)))
        self.assertEqual(observer.command("queue peek from --output=json --linearizable"), "")
