"""Tests webhooks with the packages that their receivers use, and with receivers that fail."""

import base64
import collections
import itertools
import json
import os
import shutil
import threading
import time

import pika
from cloudevents.v1.conversion import to_binary, to_structured
from cloudevents.v1.http import CloudEvent, from_http
from cluster import DEADLINE_S, Failure, eventually
from fixture import ClusterTest, basic_login
from receiver import Receiver
from standardwebhooks import Webhook, WebhookVerificationError


def accept(handler, _request):
    handler.reply(204)


def verify(key, request):
    Webhook(key).verify(request.body, request.headers, json_parse=False)


class WebhookTest(ClusterTest):
    def start_receiver(self, answer=accept, certificate=None):
        receiver = Receiver(answer, certificate)
        self.addCleanup(receiver.close)
        return receiver

    def create_webhook(self, url, options="", name=None):
        """Returns the key."""
        name = name or self.name
        created = json.loads(self.cluster.run(f"webhook create {name} --queue {name} --url {url} {options}"))
        self.addCleanup(self.cluster.run, f"link delete {name}")
        return created["key"]

    def wait_for_state(self, state, text=""):
        def check():
            described = self.cluster.run(f"link describe {self.name}")
            if json.loads(described)["state"] != state or text not in described:
                raise Failure(described)
            return described

        return eventually(check)

    def publish_all(self, messages):
        self.ok(self.settle(publish=[{"topic": self.name} | message for message in messages]))

    def logs(self):
        return "".join(path.read_text() for path in self.cluster.directory.glob("node-*.log"))


class RequestTest(WebhookTest):
    def test_standard_packages_accept_a_cloud_event_in_both_modes(self):
        self.create_queue()
        receiver = self.start_receiver()
        key = self.create_webhook(f"{receiver.url}/hook?tenant=7")

        for count, mode in enumerate([to_binary, to_structured], start=1):
            event = CloudEvent({"type": "order.paid", "source": "/shop", "datacontenttype": "application/json"}, {"title": "Öl"})
            headers, body = mode(event)
            self.publish(body, "routing_key=paid", headers)

            request = receiver.wait_for(count)[-1]
            verify(key, request)
            self.assertEqual(from_http(request.headers, request.body), event)
            self.assertEqual((request.path, request.headers["quorate-routing-key"]), ("/hook?tenant=7", "paid"))

        self.wait_for_counters(acked=2)
        self.assertEqual(len({request.headers["webhook-id"] for request in receiver.requests}), 2)

    def test_publisher_cannot_set_the_login_and_no_output_shows_a_secret(self):
        self.create_queue()
        receiver = self.start_receiver(lambda handler, _: handler.reply(500, body=b"text-of-the-response"))
        key = self.create_webhook(receiver.url.replace("://", "://ann:open%20sesame@") + "/token-in-the-path")

        forged = {"Authorization": "forged", "Host": "forged", "webhook-id": "forged"}
        self.amqp_channel().basic_publish(self.name, "", b"a book", pika.BasicProperties(headers=forged))

        [request] = receiver.wait_for(1)
        verify(key, request)
        self.assertEqual(request.headers["authorization"], basic_login("ann", "open sesame"))
        self.assertEqual(request.headers["host"], receiver.url.removeprefix("http://"))
        self.assertEqual(request.headers["quorate-header-host"], "forged")

        output = self.wait_for_state("blocked", "status 500") + self.cluster.run("link list") + self.logs()
        for secret in [key.removeprefix("whsec_"), "sesame", "token-in-the-path", "text-of-the-response"]:
            self.assertNotIn(secret, output)

    def test_both_keys_sign_until_a_rotation_is_finished(self):
        self.create_queue()
        receiver = self.start_receiver()
        old_key = self.create_webhook(receiver.url)
        with self.assertRaisesRegex(Failure, "already exists"):
            self.create_webhook(receiver.url)

        def request_with_signatures(count):
            request = receiver.wait_for(self.publish(b"a book")["offset"] + 1)[-1]
            if len(request.headers["webhook-signature"].split()) != count:
                raise Failure("the change has not reached the link")
            return request

        new_key = json.loads(self.cluster.run(f"webhook rotate {self.name}"))["key"]
        request = eventually(lambda: request_with_signatures(2))
        verify(old_key, request)
        verify(new_key, request)

        self.cluster.run(f"webhook rotate {self.name} --finish")
        request = eventually(lambda: request_with_signatures(1))
        verify(new_key, request)
        self.assertRaises(WebhookVerificationError, verify, old_key, request)

    def test_key_and_authority_can_be_files_on_the_nodes(self):
        self.create_queue()
        receiver = self.start_receiver(certificate=self.cluster.directory / "node")
        self.publish(b"a book")

        key_file = self.cluster.directory / "key-name"
        key_file.write_text("secret:signing-key")
        self.create_webhook(receiver.url, f"--key-file {key_file} --server-ca ca.crt")
        self.wait_for_state("blocked", "signing-key")

        key = "whsec_" + base64.b64encode(os.urandom(32)).decode()
        secrets = self.cluster.directory / "secrets/default"
        secrets.mkdir(parents=True, exist_ok=True)
        shutil.copy(self.cluster.directory / "ca.crt", secrets)
        (secrets / "signing-key").write_text(key)
        self.cluster.run(f"link restart {self.name}")

        [request] = receiver.wait_for(1)
        verify(key, request)
        self.assertEqual(request.headers["quorate-attempt"], "1")

    def test_unknown_certificate_and_forbidden_host_get_no_request(self):
        self.create_queue()
        with self.assertRaisesRegex(Failure, "links.allow"):
            self.create_webhook("http://169.254.169.254/latest")

        receiver = self.start_receiver(certificate=self.cluster.directory / "node")
        self.create_webhook(receiver.url)
        self.publish(b"a book")

        self.wait_for_state("blocked", "certificate")
        self.assertEqual(receiver.requests, [])

    def test_webhook_for_a_missing_queue_is_refused(self):
        with self.assertRaisesRegex(Failure, "QUEUE_NOT_FOUND"):
            self.create_webhook("http://127.0.0.1:1")

        self.assertNotIn(self.name, self.cluster.run("link list"))

    def test_webhook_has_the_current_permissions_of_its_owner(self):
        self.create_queue()
        receiver = self.start_receiver()
        self.request("PUT", "/api/users/owner", json.dumps({"password": "of-the-owner", "tags": "policymaker"}))

        def permit(names):
            self.request("PUT", "/api/permissions/%2F/owner", json.dumps({"configure": "", "write": ".*", "read": names}))

        def put(source):
            value = {"src-uri": source, "src-queue": self.name, "dest-uri": receiver.url}
            login = {"Authorization": basic_login("owner", "of-the-owner")}
            return self.request("PUT", f"/api/parameters/shovel/%2F/{self.name}", json.dumps({"value": value}), login).status

        permit(".*")
        self.assertEqual([put("amqp:///other"), put("amqp://")], [400, 201])
        self.addCleanup(self.cluster.run, f"link delete {self.name}")
        self.wait_for_state("running")

        # A node lists the users only when it knows the change.
        permit("")
        for node in self.cluster.nodes:
            self.cluster.run("user list", via=[node])
        self.publish(b"a book")
        self.wait_for_state("blocked", "PERMISSION_DENIED")
        self.assertEqual(receiver.requests, [])

        permit(".*")
        self.assertEqual(receiver.wait_for(1)[0].headers["quorate-attempt"], "1")


class RetryTest(WebhookTest):
    def test_message_is_retried_after_the_requested_time_and_dies_only_at_the_limit_of_its_queue(self):
        self.create_queue("--max-attempts 2")
        receiver = self.start_receiver(lambda handler, _: handler.reply(503, {"Retry-After": 7}))
        self.create_webhook(receiver.url)
        self.publish(b"a book")

        first, second = receiver.wait_for(2)
        self.assertGreater(second.at - first.at, 6.9)
        self.assertEqual(first.headers["webhook-id"], second.headers["webhook-id"])

        self.wait_for_counters(dead=1)
        self.assertIn("status 503", self.cluster.run(f"queue peek {self.name} --state dead"))

        receiver.answer = accept
        self.cluster.run(f"redrive {self.name} --yes")
        self.wait_for_counters(acked=1)
        self.wait_for_state("running")

    def test_status_410_pauses_the_link_and_costs_no_attempt(self):
        self.create_queue("--max-attempts 1")
        receiver = self.start_receiver(lambda handler, _: handler.reply(410))
        self.create_webhook(receiver.url)
        self.publish(b"a book")

        self.wait_for_state("paused", "410 Gone")
        self.assertIn("410 Gone", self.cluster.run("link list"))
        self.assertIn("410 Gone", self.ok(self.request("GET", f"/api/shovels/vhost/%2F/{self.name}"))["reason"])
        self.wait_for_counters(ready=1)

        receiver.answer = accept
        self.cluster.run(f"link resume {self.name}")
        self.wait_for_counters(acked=1)
        self.assertEqual([request.headers["quorate-attempt"] for request in receiver.requests], ["1", "1"])

    def test_failing_server_does_not_use_up_the_attempts_of_the_backlog(self):
        self.create_queue("--max-attempts 1")
        self.publish_all([{"payload": str(number)} for number in range(200)])
        receiver = self.start_receiver(lambda handler, _: handler.reply(500 if len(handler.server.requests) <= 6 else 204))
        self.create_webhook(receiver.url, "--parallel 1")

        *_, fifth, sixth = receiver.wait_for(6)

        self.assertGreater(sixth.at - fifth.at, 4.9)
        self.wait_for_counters(dead=6, acked=194)

    def test_request_may_outlast_the_lease_timeout(self):
        self.create_queue("--lease-timeout 3s")
        receiver = self.start_receiver(lambda handler, _: (time.sleep(9), handler.reply(200)))
        self.create_webhook(receiver.url)
        self.publish(b"a book")

        self.wait_for_counters(acked=1)
        self.assertEqual(len(receiver.requests), 1)

    def test_each_key_stays_in_order_while_requests_fail_and_the_leader_dies(self):
        self.create_queue("--kind key-shared")
        leader = self.cluster.nodes[2]
        eventually(lambda: self.cluster.make_leader(leader))
        self.publish_all([{"key": f"k{number % 10}", "payload": str(number)} for number in range(300)])

        to_fail = {3, 14, 15, 92, 165, 258}
        accepted = collections.defaultdict(list)
        halfway, killed = threading.Event(), threading.Event()

        def answer(handler, request):
            number = int(request.body)
            if number in to_fail:
                to_fail.remove(number)
                return handler.reply(500)

            if number == 150:
                halfway.set()
                killed.wait(DEADLINE_S)
            accepted[request.headers["quorate-key"]].append(number)
            handler.reply(200)

        receiver = self.start_receiver(answer)
        self.create_webhook(receiver.url)

        self.assertTrue(halfway.wait(DEADLINE_S))
        leader.kill()
        killed.set()
        leader.start()
        self.wait_for_counters(acked=300)
        self.cluster.wait_until_healthy()

        # A failover can repeat only the last message of a key.
        for key in range(10):
            self.assertEqual([number for number, _ in itertools.groupby(accepted[f"k{key}"])], list(range(key, 300, 10)))
        self.assertEqual(len({(request.body, request.headers["webhook-id"]) for request in receiver.requests}), 300)
        self.assertEqual(len({request.headers["webhook-id"] for request in receiver.requests}), 300)
        self.assertLess(len({request.client_port for request in receiver.requests}), 100)


def send_forever(handler, start, piece, pause_s=0):
    handler.wfile.write(start)
    while True:
        handler.wfile.write(piece)
        time.sleep(pause_s)


def close(handler):
    handler.close_connection = True


# The answers of hostile servers, each with whether its message is delivered.
HOSTILE = {
    "silent": (lambda handler: handler.rfile.read(), False),
    "closing": (close, False),
    "garbage": (lambda handler: send_forever(handler, b"", bytes(1_000)), False),
    "slow head": (lambda handler: send_forever(handler, b"HTTP/1.1 200 OK\r\nX: ", b"x", 0.1), False),
    "endless head": (lambda handler: send_forever(handler, b"HTTP/1.1 200 OK\r\nX: ", b"x" * 65_536), False),
    "endless continue": (lambda handler: send_forever(handler, b"", b"HTTP/1.1 100 Continue\r\n\r\n" * 100), False),
    "redirect": (lambda handler: handler.reply(307, {"Location": "/elsewhere"}), False),
    "slow body": (lambda handler: send_forever(handler, b"HTTP/1.1 200 OK\r\n\r\n", b"x", 0.1), True),
    "endless body": (lambda handler: send_forever(handler, b"HTTP/1.1 200 OK\r\n\r\n", b"x" * 65_536), True),
}


class HostileServerTest(WebhookTest):
    def test_hostile_servers_cost_bounded_time_and_delay_no_other_webhook(self):
        self.create_queue()
        self.cluster.run(f"topic create {self.name}.hostile")
        memory_before = sum(node.memory_bytes() for node in self.cluster.nodes)

        hostile = self.start_receiver(lambda handler, request: HOSTILE[request.path[1:].replace("-", " ")][0](handler))
        names = {behaviour: f"{self.name}.{behaviour.replace(' ', '-')}" for behaviour in HOSTILE}
        for behaviour, name in names.items():
            self.cluster.run(f"queue create {name} {self.name}.hostile --max-attempts 1")
            self.create_webhook(f"{hostile.url}/{behaviour.replace(' ', '-')}", "--request-timeout 10s", name)

        receiver = self.start_receiver()
        self.create_webhook(receiver.url)
        self.wait_for_state("running")

        self.ok(self.post(f"topics/{self.name}.hostile/messages", b"a book"))
        attacked_at = hostile.wait_for(len(HOSTILE))[0].at
        self.publish(b"a book")
        self.assertLess(receiver.wait_for(1)[0].at - attacked_at, 10)

        for behaviour, (_, is_delivered) in HOSTILE.items():
            self.wait_for_counters(names[behaviour], acked=int(is_delivered), dead=int(not is_delivered))
        self.assertEqual(len(hostile.requests), len(HOSTILE))
        self.assertLess(sum(node.memory_bytes() for node in self.cluster.nodes) - memory_before, 100 << 20)

    def test_connection_that_the_server_has_closed_costs_no_attempt(self):
        self.create_queue("--max-attempts 1")
        receiver = self.start_receiver(lambda handler, _: (handler.reply(200), close(handler)))
        self.create_webhook(receiver.url, "--parallel 1")

        self.publish_all([{"payload": "a book"}] * 20)

        self.wait_for_counters(acked=20)
