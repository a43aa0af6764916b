"""Tests the HTTP API together with AMQP and with the CloudEvents SDK. The contract suite has the rules of all protocols."""

import base64
import collections
import itertools
import json
import random
import re
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import pika
from cloudevents.v1.conversion import to_binary, to_structured
from cloudevents.v1.http import CloudEvent, from_http
from cluster import DEADLINE_S, Failure, eventually
from fixture import ClusterTest, basic_login

GUIDE = Path(__file__).parents[2] / "docs/guides/http.md"


class InteroperabilityTest(ClusterTest):
    def test_amqp_consumer_receives_the_properties_of_a_request(self):
        channel = self.amqp_channel()
        channel.exchange_declare(self.name, "headers")
        channel.queue_declare(self.name, durable=True)
        channel.queue_bind(self.name, self.name, arguments={"region": "eu"})

        headers = {"Content-Type": "text/plain", "Quorate-Correlation-Id": "7", "Quorate-Header-Region": "eu"}
        self.assertTrue(self.publish(b"elsewhere", headers={"Quorate-Header-Region": "us"})["discarded"])
        self.publish(b"\xff", "routing_key=a.b&priority=3&ttl_ms=60000", headers)

        method, properties, body = next(channel.consume(self.name))
        self.assertEqual((method.exchange, method.routing_key, body), (self.name, "a.b", b"\xff"))
        expected = pika.BasicProperties(
            content_type="text/plain", correlation_id="7", headers={"region": "eu"}, delivery_mode=2, priority=3, expiration="60000"
        )
        self.assertEqual(properties, expected)

    def test_default_exchange_works_in_both_directions(self):
        channel = self.amqp_channel()
        channel.queue_declare(self.name, durable=True)

        properties = pika.BasicProperties(content_type="image/png", reply_to="me", headers={"Size": 7, "BCC": ["audit"]})
        channel.basic_publish("", self.name, b"\x89PNG", properties)
        [message] = self.pull()

        self.assertEqual((message["topic"], message["routing_key"]), ("amq.default", self.name))
        self.assertEqual(message["properties"], {"content_type": "image/png", "reply_to": "me"})
        self.assertEqual(message["headers"], {"Size": "7"})
        self.assertEqual(base64.b64decode(message["payload_base64"]), b"\x89PNG")

        self.ok(self.post(f"topics/amq.default/messages?routing_key={self.name}", b"reply"))
        method, _, body = next(channel.consume(self.name))
        self.assertEqual((method.exchange, body), ("", b"reply"))

    def test_cloud_events_pass_in_both_modes_and_are_stored_once(self):
        self.create_queue(topic_options="--message-id-window 10m")
        attributes = {"type": "order.paid", "source": "/shop", "datacontenttype": "application/json", "region": "eu"}

        for first_mode, second_mode in [(to_binary, to_structured), (to_structured, to_binary)]:
            event = CloudEvent(attributes, {"order": 7})
            for mode in (first_mode, second_mode):
                headers, body = mode(event)
                self.assertEqual(self.publish(body, headers=headers)["duplicate"], mode is second_mode)

            [message] = self.pull("max=10")
            headers = message["headers"] | {"content-type": message["properties"]["content_type"]}
            self.assertEqual(from_http(headers, message["payload"]), event)

    def test_worker_of_the_guide_answers_a_ticket(self):
        if not (shutil.which("curl") and shutil.which("jq")):
            self.skipTest("curl or jq is not installed")
        for words in ["topic create tickets", "topic create answers", "queue create support tickets", f"queue create {self.name} answers"]:
            self.cluster.run(words)
        self.ok(self.post("topics/tickets/messages", b"help"))

        [script] = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)
        address = f"admin:{self.cluster.password}@{self.cluster.nodes[0].addresses['dashboard']}"
        subprocess.run(["sh", "-c", script.replace("127.0.0.1:7441", address)], check=True, capture_output=True)

        self.assertEqual([message["payload"] for message in self.pull()], ["Re: help"])


class PublishTest(ClusterTest):
    def test_idempotency_key_needs_a_window(self):
        self.create_queue()
        once = {"Idempotency-Key": "once"}
        paths = {"topic": f"topics/{self.name}/messages", "queue": f"topics/amq.default/messages?routing_key={self.name}"}

        for kind, path in paths.items():
            remedy = f"{kind} configure {self.name} --message-id-window 10m"
            self.assert_problem(self.post(path, b"", once), 400, "INVALID_ARGUMENT", remedy)

            self.cluster.run(remedy)
            for node in range(3):
                self.ok(self.post(path, kind, {"Idempotency-Key": kind}, node))

        # A pull takes only the messages that its node knows of. This command waits until the node has caught up.
        self.cluster.run(f"queue describe {self.name}", via=[self.cluster.nodes[2]])
        self.assertEqual([message["payload"] for message in self.pull("max=10", node=2)], ["topic", "queue"])

    def test_full_queue_refuses_the_message_for_all_queues(self):
        self.create_queue()
        self.cluster.run(f"queue create {self.name}.full {self.name} --backlog-messages-max 1")
        self.publish(b"first")

        response = self.post(f"topics/{self.name}/messages", b"second")

        self.assert_problem(response, 429, "BACKLOG_FULL")
        self.assertEqual(response.headers["Retry-After"], "1")
        self.wait_for_counters(routed=1)

    def test_bad_requests_are_refused_and_change_nothing(self):
        self.create_queue()
        path = f"topics/{self.name}/messages"

        self.assert_problem(self.post(f"{path}?routingkey=a"), 400, "INVALID_ARGUMENT", "routingkey")
        self.assert_problem(self.post(path, headers={"Origin": "https://evil.test"}), 403, "PERMISSION_DENIED")
        self.assert_problem(self.post(path, headers={"Authorization": basic_login("admin", "wrong")}), 401, "UNAUTHENTICATED")
        self.assert_problem(self.post(path, iter([bytes(16 << 20), b"!"])), 413, "MESSAGE_TOO_LARGE")
        self.assert_problem(self.post("topics/amq.default/messages?routing_key=typo&mandatory=true"), 409, "UNROUTABLE")
        self.assert_problem(self.post(f"queues/{self.name}/settle", "[" * 100_000), 400, "INVALID_ARGUMENT")

        with self.send_head(path, "Content-Length: 10") as truncated:
            truncated.sendall(b"half")
            truncated.shutdown(socket.SHUT_WR)
            self.assertNotIn(b"200 OK", truncated.recv(1_000))

        self.assertEqual(self.publish(b"")["offset"], 0)

    def send_head(self, path, header):
        host, port = self.cluster.nodes[0].addresses["management"].split(":")
        login = basic_login("admin", self.cluster.password)

        connection = socket.create_connection((host, port))
        connection.sendall(f"POST /v1/namespaces/default/{path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {login}\r\n{header}\r\n\r\n".encode())
        return connection


class PullTest(ClusterTest):
    def test_waiting_pull_writes_nothing_and_returns_with_the_first_message(self):
        self.create_queue()

        def check_log_is_quiet():
            before = self.applied_index()
            for _ in range(20):
                self.assertEqual(self.pull("wait_ms=50"), [])

            if (entries := self.applied_index() - before) >= 10:
                raise Failure(f"20 empty pulls have written {entries} entries")

        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(self.pull, "wait_ms=50000&max=10", node=1)

            # The consumers of earlier tests may still be leaving.
            eventually(check_log_is_quiet)
            self.publish(b"at last")
            self.assertEqual([message["payload"] for message in waiting.result(10)], ["at last"])

    def test_each_message_wakes_a_waiting_pull(self):
        self.create_queue()

        with ThreadPoolExecutor(8) as pool:
            waiting = [pool.submit(self.pull, "wait_ms=50000", node=1) for _ in range(8)]
            finished = as_completed(waiting, DEADLINE_S)

            # Without a wake-up, a pull would find its message only at its next check, every 2 s.
            delays = []
            for _ in waiting:
                self.publish(b"job")
                published_at = time.monotonic()
                self.assertEqual(len(next(finished).result()), 1)
                delays.append(time.monotonic() - published_at)

        self.assertLess(max(delays), 1.5)

    def test_message_returns_when_its_lease_ends(self):
        self.create_queue()
        self.publish(b"job")

        [first] = self.pull("lease_ms=300")
        [second] = self.pull("wait_ms=30000", node=1)

        self.assertEqual((first["attempt"], second["attempt"]), (1, 2))
        result = {"topic": self.name, "payload": "result"}
        self.assert_problem(self.settle(ack=[first["lease"]], publish=[result]), 409, "STALE_LEASE")
        self.ok(self.settle(ack=[second["lease"]], node=2))
        self.wait_for_counters(routed=1, acked=1)

    def test_nack_delays_and_reject_makes_a_dead_letter(self):
        self.create_queue()
        self.publish(b"job")

        nacked_at = time.monotonic()
        self.ok(self.settle(nack=[self.pull()[0]["lease"]], delay_ms=1e3))
        [again] = self.pull("wait_ms=30000")
        self.assertGreater(time.monotonic() - nacked_at, 0.9)

        self.ok(self.settle(reject=[again["lease"]], failure="no such customer"))
        self.assertIn("no such customer", self.cluster.run(f"queue peek {self.name} --state dead"))

    def test_large_messages_beyond_the_limit_of_a_pull_keep_their_attempt(self):
        self.create_queue()
        for _ in range(3):
            self.publish(b"x" * (3 << 20))

        attempts = []
        while len(attempts) < 3:
            messages = self.pull("max=3&wait_ms=30000")
            self.assertIn(len(messages), (1, 2))
            attempts += [message["attempt"] for message in messages]

        self.assertEqual(attempts, [1, 1, 1])

    def test_pull_keeps_a_queue_from_expiring_and_does_not_delete_it(self):
        self.create_queue("--expires-after 6s --delete-when-unused")
        self.assertEqual(self.pull("wait_ms=9000"), [])

        for _ in range(2):
            self.publish(b"job")
            self.ok(self.settle(ack=[self.pull()[0]["lease"]]))

    def test_pull_waits_for_a_paused_queue_and_refuses_a_single_active_consumer(self):
        self.create_queue()
        self.publish(b"job")
        self.cluster.run(f"queue pause {self.name}")
        self.assertEqual(self.pull("wait_ms=300"), [])

        self.cluster.run(f"queue create {self.name}.single {self.name} --kind failover")
        self.assert_problem(self.post(f"queues/{self.name}.single/pull"), 409, "QUEUE_EXCLUSIVE")

    def test_pull_from_a_stream_does_not_claim_that_it_is_missing(self):
        self.amqp_channel().queue_declare(self.name, durable=True, arguments={"x-queue-type": "stream"})

        self.assert_problem(self.post(f"queues/{self.name}/pull"), 400, "INVALID_ARGUMENT", "is a stream")

    def test_namespace_with_several_shards_is_refused_with_that_reason(self):
        self.cluster.run("namespace create sharded --shards 2")

        def check():
            response = self.request("POST", "/v1/namespaces/sharded/queues/jobs/pull")
            if response.json["reason"] != "WRONG_SHARD":
                raise Failure(f"the answer is {response.json}")
            return response

        self.assert_problem(eventually(check), 409, "WRONG_SHARD", "has several shards")

    def test_workers_that_fail_at_random_process_each_job_exactly_once(self):
        self.create_queue("--backoff none")
        self.cluster.run(f"queue create {self.name}.results {self.name} unused")
        jobs = [str(number) for number in range(300)]
        self.ok(self.settle(publish=[{"topic": self.name, "payload": job} for job in jobs]))

        seeds = itertools.count()

        def run_workers():
            with ThreadPoolExecutor() as pool:
                list(pool.map(self.work, itertools.islice(seeds, 4)))
            self.check_counters(acked=len(jobs))

        # A forgotten job can return after all workers have stopped.
        eventually(run_workers)
        results = collections.Counter()
        while messages := self.ok(self.post(f"queues/{self.name}.results/pull?max=100"))["messages"]:
            results.update(message["payload"] for message in messages)
        self.assertEqual(results, collections.Counter(jobs))

    def work(self, seed):
        """Pulls and settles on random nodes. It nacks or forgets some jobs, and repeats some settles."""
        choices = random.Random(seed)

        while jobs := self.pull(f"max={choices.randint(1, 20)}&lease_ms=500&wait_ms=2000", choices.randrange(3)):
            body = {"ack": [], "nack": [], "publish": [], "delay_ms": 0}
            for job in jobs:
                verdict = choices.choice(["ack"] * 8 + ["nack", "forget"])
                body.get(verdict, []).append(job["lease"])
                if verdict == "ack":
                    body["publish"].append({"topic": "amq.default", "routing_key": f"{self.name}.results", "payload": job["payload"]})

            for _ in range(choices.randint(1, 2)):
                self.assertIn(self.settle(choices.randrange(3), **body).status, (200, 409))

    def applied_index(self):
        groups = json.loads(self.cluster.run("cluster status"))["groups"]
        return max(replica["applied_index"] for group in groups if group.get("namespace") == "default" for replica in group["replicas"])
