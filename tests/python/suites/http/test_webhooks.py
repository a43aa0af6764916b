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
import pytest
from cloudevents.v1.conversion import to_binary, to_structured
from cloudevents.v1.http import CloudEvent, from_http
from standardwebhooks import Webhook, WebhookVerificationError

from support.cluster import CommandFailed
from support.user import basic_login
from support.waiting import DEADLINE_S, eventually

from .api import ok
from .receiver import Receiver


def accept(handler, _request):
    handler.reply(204)


def verify(key, request):
    Webhook(key).verify(request.body, request.headers, json_parse=False)


@pytest.fixture
def start_receiver(cleanup):
    def start_receiver(answer=accept, certificate=None):
        receiver = Receiver(answer, certificate)
        cleanup.callback(receiver.close)
        return receiver

    return start_receiver


@pytest.fixture
def create_webhook(cluster, api, cleanup):
    def create_webhook(url, options="", name=None):
        """Returns the key."""
        name = name or api.name
        created = json.loads(cluster.run(f"webhook create {name} --queue {name} --url {url} {options}"))
        cleanup.callback(cluster.run, f"link delete {name}")
        return created["signing_key"]

    return create_webhook


def wait_for_state(api, state, text=""):
    def check():
        described = api.cluster.run(f"link describe {api.name}")
        assert json.loads(described)["state"] == state and text in described, described
        return described

    return eventually(check)


def publish_all(api, messages):
    ok(api.settle(publish=[{"topic": api.name} | message for message in messages]))


def logs(cluster):
    return "".join(path.read_text() for path in cluster.directory.glob("node-*.log"))


def test_standard_packages_accept_a_cloud_event_in_both_modes(api, start_receiver, create_webhook):
    api.create_queue()
    receiver = start_receiver()
    key = create_webhook(f"{receiver.url}/hook?tenant=7")

    for count, mode in enumerate([to_binary, to_structured], start=1):
        event = CloudEvent({"type": "order.paid", "source": "/shop", "datacontenttype": "application/json"}, {"title": "Öl"})
        headers, body = mode(event)
        api.publish(body, "routing_key=paid", headers)

        request = receiver.wait_for(count)[-1]
        verify(key, request)
        assert from_http(request.headers, request.body) == event
        assert (request.path, request.headers["quorate-routing-key"]) == ("/hook?tenant=7", "paid")

    api.wait_for_counters(acked=2)
    assert len({request.headers["webhook-id"] for request in receiver.requests}) == 2


def test_publisher_cannot_set_the_login_and_no_output_shows_a_secret(cluster, api, channel, start_receiver, create_webhook):
    api.create_queue()
    receiver = start_receiver(lambda handler, _: handler.reply(500, body=b"text-of-the-response"))
    key = create_webhook(receiver.url.replace("://", "://ann:open%20sesame@") + "/token-in-the-path")

    forged = {"Authorization": "forged", "Host": "forged", "webhook-id": "forged"}
    channel.basic_publish(api.name, "", b"a book", pika.BasicProperties(headers=forged))

    [request] = receiver.wait_for(1)
    verify(key, request)
    assert request.headers["authorization"] == basic_login("ann", "open sesame")
    assert request.headers["host"] == receiver.url.removeprefix("http://")
    assert request.headers["quorate-header-host"] == "forged"

    output = wait_for_state(api, "blocked", "status 500") + cluster.run("link list") + logs(cluster)
    for secret in [key.removeprefix("whsec_"), "sesame", "token-in-the-path", "text-of-the-response"]:
        assert secret not in output


def test_both_keys_sign_until_a_rotation_is_finished(cluster, api, start_receiver, create_webhook):
    api.create_queue()
    receiver = start_receiver()
    old_key = create_webhook(receiver.url)
    with pytest.raises(CommandFailed, match="already exists"):
        create_webhook(receiver.url)

    def request_with_signatures(count):
        request = receiver.wait_for(api.publish(b"a book")["offset"] + 1)[-1]
        assert len(request.headers["webhook-signature"].split()) == count, "the change has not reached the link"
        return request

    new_key = json.loads(cluster.run(f"webhook rotate {api.name}"))["signing_key"]
    request = eventually(lambda: request_with_signatures(2))
    verify(old_key, request)
    verify(new_key, request)

    cluster.run(f"webhook rotate {api.name} --finish")
    request = eventually(lambda: request_with_signatures(1))
    verify(new_key, request)
    with pytest.raises(WebhookVerificationError):
        verify(old_key, request)


def test_key_and_authority_can_be_files_on_the_nodes(cluster, api, secrets_directory, start_receiver, create_webhook):
    api.create_queue()
    receiver = start_receiver(certificate=cluster.directory / "node")
    api.publish(b"a book")

    key_file = cluster.directory / "key-name"
    key_file.write_text("secret:signing-key")
    create_webhook(receiver.url, f"--key-file {key_file} --server-ca ca.crt")
    wait_for_state(api, "blocked", "signing-key")

    key = "whsec_" + base64.b64encode(os.urandom(32)).decode()
    secrets = secrets_directory / "%2F"
    secrets.mkdir(parents=True, exist_ok=True)
    shutil.copy(cluster.directory / "ca.crt", secrets)
    (secrets / "signing-key").write_text(key)
    cluster.run(f"link restart {api.name}")

    [request] = receiver.wait_for(1)
    verify(key, request)
    assert request.headers["quorate-attempt"] == "1"

    rotated = "whsec_" + base64.b64encode(os.urandom(32)).decode()
    (secrets / "signing-key").write_text(rotated)
    time.sleep(1.1)
    api.publish(b"a pen")
    verify(rotated, receiver.wait_for(2)[-1])


@pytest.mark.parametrize("status", [400, 502])
def test_refused_messages_hold_back_no_others(api, start_receiver, create_webhook, status):
    api.create_queue()
    for body in [b"bad"] * 40 + [b"good"]:
        api.publish(body)

    create_webhook(start_receiver(lambda handler, request: handler.reply(status if request.body == b"bad" else 204)).url)
    api.wait_for_counters(acked=1)


def test_unknown_certificate_and_forbidden_host_get_no_request(cluster, api, start_receiver, create_webhook):
    api.create_queue()
    with pytest.raises(CommandFailed, match="links.allow"):
        create_webhook("http://169.254.169.254/latest")

    receiver = start_receiver(certificate=cluster.directory / "node")
    create_webhook(receiver.url)
    api.publish(b"a book")

    wait_for_state(api, "blocked", "certificate")
    assert receiver.requests == []


def test_webhook_for_a_missing_queue_is_refused(cluster, api, create_webhook):
    with pytest.raises(CommandFailed, match="QUEUE_NOT_FOUND"):
        create_webhook("http://127.0.0.1:1")

    assert api.name not in cluster.run("link list")


def test_webhook_has_the_current_permissions_of_its_owner(cluster, api, start_receiver, cleanup):
    api.create_queue()
    receiver = start_receiver()
    api.request("PUT", "/api/users/owner", json.dumps({"password": "of-the-owner", "tags": "policymaker"}))

    def permit(names):
        api.request("PUT", "/api/permissions/%2F/owner", json.dumps({"configure": "", "write": ".*", "read": names}))

    def put(source):
        value = {"src-uri": source, "src-queue": api.name, "dest-uri": receiver.url}
        login = {"Authorization": basic_login("owner", "of-the-owner")}
        return api.request("PUT", f"/api/parameters/shovel/%2F/{api.name}", json.dumps({"value": value}), login).status

    permit(".*")
    assert [put("amqp:///other"), put("amqp://")] == [400, 201]
    cleanup.callback(cluster.run, f"link delete {api.name}")
    wait_for_state(api, "running")

    # A node lists the users only when it knows the change.
    permit("")
    for node in cluster.nodes:
        cluster.run("user list", via=[node])
    api.publish(b"a book")
    wait_for_state(api, "blocked", "PERMISSION_DENIED")
    assert receiver.requests == []

    permit(".*")
    assert receiver.wait_for(1)[0].headers["quorate-attempt"] == "1"


def test_message_is_retried_after_the_requested_time_and_dies_only_at_the_limit_of_its_queue(
    cluster, api, start_receiver, create_webhook
):
    api.create_queue("--delivery-limit 1")
    receiver = start_receiver(lambda handler, _: handler.reply(503, {"Retry-After": 7}))
    create_webhook(receiver.url)
    api.publish(b"a book")

    first, second = receiver.wait_for(2)
    assert second.at - first.at > 6.9
    assert first.headers["webhook-id"] == second.headers["webhook-id"]

    api.wait_for_counters(dead=1)
    assert "status 503" in cluster.run(f"queue peek {api.name} --state dead")

    receiver.answer = accept
    cluster.run(f"redrive {api.name} --yes")
    api.wait_for_counters(acked=1)
    wait_for_state(api, "running")


def test_status_410_pauses_the_link_and_costs_no_attempt(cluster, api, start_receiver, create_webhook):
    api.create_queue("--delivery-limit 0")
    receiver = start_receiver(lambda handler, _: handler.reply(410))
    create_webhook(receiver.url)
    api.publish(b"a book")

    wait_for_state(api, "paused", "410 Gone")
    assert "410 Gone" in cluster.run("link list")
    assert "410 Gone" in ok(api.request("GET", f"/api/shovels/vhost/%2F/{api.name}"))["reason"]
    api.wait_for_counters(ready=1)

    receiver.answer = accept
    cluster.run(f"link resume {api.name}")
    api.wait_for_counters(acked=1)
    assert [request.headers["quorate-attempt"] for request in receiver.requests] == ["1", "1"]


def test_failing_server_does_not_use_up_the_attempts_of_the_backlog(api, start_receiver, create_webhook):
    api.create_queue("--delivery-limit 0")
    publish_all(api, [{"payload": str(number)} for number in range(200)])
    receiver = start_receiver(lambda handler, _: handler.reply(500 if len(handler.server.requests) <= 6 else 204))
    create_webhook(receiver.url, "--parallel 1")

    *_, fifth, sixth = receiver.wait_for(6)

    assert sixth.at - fifth.at > 4.9
    api.wait_for_counters(dead=6, acked=194)


def test_request_may_outlast_the_consumer_timeout(api, start_receiver, create_webhook):
    api.create_queue("--consumer-timeout 3s")
    receiver = start_receiver(lambda handler, _: (time.sleep(9), handler.reply(200)))
    create_webhook(receiver.url)
    api.publish(b"a book")

    api.wait_for_counters(acked=1)
    assert len(receiver.requests) == 1


def test_requests_may_outlast_a_consumer_timeout_that_was_shortened(api, start_receiver, create_webhook):
    api.create_queue()
    receiver = start_receiver(lambda handler, _: (time.sleep(9), handler.reply(200)))
    create_webhook(receiver.url)
    api.publish(b"a book")

    def check_has_request():
        assert receiver.requests

    eventually(check_has_request)
    api.cluster.run(f"queue configure {api.name} --consumer-timeout 4s")

    # On a slow machine, the first lease is already older than the new timeout.
    api.wait_for_counters(acked=1)
    assert len(receiver.requests) <= 2


def test_each_key_stays_in_order_while_requests_fail_and_the_leader_dies(cluster, api, start_receiver, create_webhook):
    api.create_queue("--key-ordered")
    leader = cluster.nodes[2]
    eventually(lambda: cluster.make_leader(leader))
    publish_all(api, [{"key": f"k{number % 10}", "payload": str(number)} for number in range(300)])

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

    receiver = start_receiver(answer)
    create_webhook(receiver.url)

    assert halfway.wait(DEADLINE_S)
    leader.kill()
    killed.set()
    leader.start()
    api.wait_for_counters(acked=300)
    cluster.wait_until_healthy()

    # A failover can repeat only the last message of a key.
    for key in range(10):
        assert [number for number, _ in itertools.groupby(accepted[f"k{key}"])] == list(range(key, 300, 10))
    assert len({(request.body, request.headers["webhook-id"]) for request in receiver.requests}) == 300
    assert len({request.headers["webhook-id"] for request in receiver.requests}) == 300
    assert len({request.client_port for request in receiver.requests}) < 100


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


def test_hostile_servers_cost_bounded_time_and_delay_no_other_webhook(cluster, api, start_receiver, create_webhook):
    api.create_queue()
    cluster.run(f"topic create {api.name}.hostile")
    memory_before = sum(node.memory_bytes() for node in cluster.nodes)

    hostile = start_receiver(lambda handler, request: HOSTILE[request.path[1:].replace("-", " ")][0](handler))
    names = {behaviour: f"{api.name}.{behaviour.replace(' ', '-')}" for behaviour in HOSTILE}
    for behaviour, name in names.items():
        cluster.run(f"queue create {name} {api.name}.hostile --delivery-limit 0")
        create_webhook(f"{hostile.url}/{behaviour.replace(' ', '-')}", "--request-timeout 10s", name)

    receiver = start_receiver()
    create_webhook(receiver.url)
    wait_for_state(api, "running")

    ok(api.post(f"topics/{api.name}.hostile/messages", b"a book"))
    attacked_at = hostile.wait_for(len(HOSTILE))[0].at
    api.publish(b"a book")
    assert receiver.wait_for(1)[0].at - attacked_at < 10

    for behaviour, (_, is_delivered) in HOSTILE.items():
        api.wait_for_counters(names[behaviour], acked=int(is_delivered), dead=int(not is_delivered))
    assert len(hostile.requests) == len(HOSTILE)
    assert sum(node.memory_bytes() for node in cluster.nodes) - memory_before < 100 << 20


def test_connection_that_the_server_has_closed_costs_no_attempt(api, start_receiver, create_webhook):
    api.create_queue("--delivery-limit 0")
    receiver = start_receiver(lambda handler, _: (handler.reply(200), close(handler)))
    create_webhook(receiver.url, "--parallel 1")

    publish_all(api, [{"payload": "a book"}] * 20)

    api.wait_for_counters(acked=20)


def test_large_responses_cost_no_attempt(api, start_receiver, create_webhook):
    api.create_queue("--delivery-limit 0")
    receiver = start_receiver(lambda handler, _: handler.reply(200, {"X-Padding": "x" * 30_000}))
    create_webhook(receiver.url, "--parallel 1")

    publish_all(api, [{"payload": "a book"}] * 20)

    api.wait_for_counters(acked=20)
