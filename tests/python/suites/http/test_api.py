"""Tests the HTTP API together with AMQP and with the CloudEvents SDK. The contract suite has the rules of all protocols."""

import base64
import collections
import itertools
import json
import random
import re
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

import pika
import pytest
from cloudevents.v1.conversion import to_binary, to_structured
from cloudevents.v1.http import CloudEvent, from_http

from support.environment import ROOT
from support.user import basic_login
from support.waiting import DEADLINE_S, eventually

from .api import assert_problem, ok

GUIDE = ROOT / "docs/guides/http.md"


def test_amqp_consumer_receives_the_properties_of_a_request(api, channel):
    channel.exchange_declare(api.name, "headers")
    channel.queue_declare(api.name, durable=True)
    channel.queue_bind(api.name, api.name, arguments={"region": "eu"})

    headers = {"Content-Type": "text/plain", "Quorate-Correlation-Id": "7", "Quorate-Header-Region": "eu"}
    assert_problem(api.post(f"topics/{api.name}/messages", b"nowhere"), 409, "UNROUTABLE")
    assert api.publish(b"elsewhere", "mandatory=false", headers={"Quorate-Header-Region": "us"})["discarded"]
    api.publish(b"\xff", "routing_key=a.b&priority=3&ttl_ms=60000", headers)

    method, properties, body = next(channel.consume(api.name))
    assert (method.exchange, method.routing_key, body) == (api.name, "a.b", b"\xff")
    expected = pika.BasicProperties(
        content_type="text/plain", correlation_id="7", headers={"region": "eu"}, delivery_mode=2, priority=3, expiration="60000"
    )
    assert properties == expected


def test_default_exchange_works_in_both_directions(api, channel):
    channel.queue_declare(api.name, durable=True)

    properties = pika.BasicProperties(content_type="image/png", reply_to="me", headers={"Size": 7, "BCC": ["audit"]})
    channel.basic_publish("", api.name, b"\x89PNG", properties)
    [message] = api.pull()

    assert (message["topic"], message["routing_key"]) == ("amq.default", api.name)
    assert message["properties"] == {"content_type": "image/png", "reply_to": "me"}
    assert message["headers"] == {"Size": "7"}
    assert base64.b64decode(message["payload_base64"]) == b"\x89PNG"

    ok(api.post(f"topics/amq.default/messages?routing_key={api.name}", b"reply"))
    method, _, body = next(channel.consume(api.name))
    assert (method.exchange, body) == ("", b"reply")


def test_cloud_events_pass_in_both_modes_and_are_stored_once(api):
    api.create_queue(topic_options="--deduplication-window 10m")
    attributes = {"type": "order.paid", "source": "/shop", "datacontenttype": "application/json", "region": "eu"}

    for first_mode, second_mode in [(to_binary, to_structured), (to_structured, to_binary)]:
        event = CloudEvent(attributes, {"order": 7})
        for mode in (first_mode, second_mode):
            headers, body = mode(event)
            assert api.publish(body, headers=headers)["duplicate"] == (mode is second_mode)

        [message] = api.pull("max=10")
        headers = message["headers"] | {"content-type": message["properties"]["content_type"]}
        assert from_http(headers, message["payload"]) == event


@pytest.mark.needs("curl", "jq")
def test_worker_of_the_guide_answers_a_ticket(cluster, api):
    for words in [
        "topic create tickets",
        "topic create answers",
        "queue create support tickets",
        f"queue create {api.name} answers",
    ]:
        cluster.run(words)
    ok(api.post("topics/tickets/messages", b"help"))

    [script] = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    address = f"admin:{cluster.password}@{cluster.nodes[0].addresses['dashboard']}"
    subprocess.run(["sh", "-c", script.replace("127.0.0.1:7441", address)], check=True, capture_output=True)

    assert [message["payload"] for message in api.pull()] == ["Re: help"]


def test_idempotency_key_needs_a_window(cluster, api):
    api.create_queue()
    once = {"Idempotency-Key": "once"}
    paths = {"topic": f"topics/{api.name}/messages", "queue": f"topics/amq.default/messages?routing_key={api.name}"}

    for kind, path in paths.items():
        remedy = f"{kind} configure {api.name} --deduplication-window 10m"
        assert_problem(api.post(path, b"", once), 400, "INVALID_ARGUMENT", remedy)

        cluster.run(remedy)
        for node in range(3):
            ok(api.post(path, kind, {"Idempotency-Key": kind}, node))

    # A pull takes only the messages that its node knows of. This command waits until the node has caught up.
    cluster.run(f"queue describe {api.name}", via=[cluster.nodes[2]])
    assert [message["payload"] for message in api.pull("max=10", node=2)] == ["topic", "queue"]


def test_full_queue_refuses_the_message_for_all_queues(cluster, api):
    api.create_queue()
    cluster.run(f"queue create {api.name}.full {api.name} --max-length 1")
    api.publish(b"first")

    response = api.post(f"topics/{api.name}/messages", b"second")

    assert_problem(response, 429, "BACKLOG_FULL")
    assert response.headers["Retry-After"] == "1"
    api.wait_for_counters(routed=1)


def test_bad_requests_are_refused_and_change_nothing(cluster, api):
    api.create_queue()
    path = f"topics/{api.name}/messages"

    assert_problem(api.post(f"{path}?routingkey=a"), 400, "INVALID_ARGUMENT", "routingkey")
    assert_problem(api.post(path, headers={"Origin": "https://evil.test"}), 403, "PERMISSION_DENIED")
    assert_problem(api.post(path, headers={"Authorization": basic_login("admin", "wrong")}), 401, "UNAUTHENTICATED")
    assert_problem(api.post(path, iter([bytes(16 << 20), b"!"])), 413, "MESSAGE_TOO_LARGE")
    assert_problem(api.post("topics/amq.default/messages?routing_key=typo&mandatory=true"), 409, "UNROUTABLE")
    assert_problem(api.post(f"queues/{api.name}/settle", "[" * 100_000), 400, "INVALID_ARGUMENT")

    with send_head(cluster, path, "Content-Length: 10") as truncated:
        truncated.sendall(b"half")
        truncated.shutdown(socket.SHUT_WR)
        assert b"200 OK" not in truncated.recv(1_000)

    assert api.publish(b"")["offset"] == 0


def send_head(cluster, path, header):
    host, port = cluster.nodes[0].addresses["management"].split(":")
    login = basic_login("admin", cluster.password)

    connection = socket.create_connection((host, port))
    connection.sendall(
        f"POST /v1/vhosts/%2F/{path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {login}\r\n{header}\r\n\r\n".encode()
    )
    return connection


def test_waiting_pull_writes_nothing_and_returns_with_the_first_message(cluster, api):
    api.create_queue()

    def check_log_is_quiet():
        before = applied_index(cluster)
        for _ in range(20):
            if (messages := api.pull("wait_ms=50")) != []:
                pytest.fail(f"an empty queue has returned {messages}")

        entries = applied_index(cluster) - before
        assert entries < 10, f"20 empty pulls have written {entries} entries"

    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(api.pull, "wait_ms=50000&max=10", node=1)

        # The consumers of earlier tests may still be leaving.
        eventually(check_log_is_quiet)
        api.publish(b"at last")
        assert [message["payload"] for message in waiting.result(10)] == ["at last"]


def test_each_message_wakes_a_waiting_pull(api):
    api.create_queue()

    with ThreadPoolExecutor(8) as pool:
        waiting = [pool.submit(api.pull, "wait_ms=50000", node=1) for _ in range(8)]
        finished = as_completed(waiting, DEADLINE_S)

        # Without a wake-up, a pull would find its message only at its next check, every 2 s.
        delays = []
        for _ in waiting:
            api.publish(b"job")
            published_at = time.monotonic()
            assert len(next(finished).result()) == 1
            delays.append(time.monotonic() - published_at)

    assert max(delays) < 1.5


def test_message_returns_when_its_lease_ends(api):
    api.create_queue()
    api.publish(b"job")

    [first] = api.pull("lease_ms=300")
    [second] = api.pull("wait_ms=30000", node=1)

    assert (first["attempt"], second["attempt"]) == (1, 2)
    result = {"topic": api.name, "payload": "result"}
    assert_problem(api.settle(ack=[first["lease"]], publish=[result]), 409, "STALE_LEASE")
    ok(api.settle(ack=[second["lease"]], node=2))
    api.wait_for_counters(routed=1, acked=1)


def test_nack_delays_and_reject_makes_a_dead_letter(cluster, api):
    api.create_queue()
    api.publish(b"job")

    nacked_at = time.monotonic()
    ok(api.settle(nack=[api.pull()[0]["lease"]], delay_ms=1e3))
    [again] = api.pull("wait_ms=30000")
    assert time.monotonic() - nacked_at > 0.9

    ok(api.settle(reject=[again["lease"]], failure="no such customer"))
    assert "no such customer" in cluster.run(f"queue peek {api.name} --state dead")


def test_large_messages_beyond_the_limit_of_a_pull_keep_their_attempt(api):
    api.create_queue()
    for _ in range(3):
        api.publish(b"x" * (3 << 20))

    attempts = []
    while len(attempts) < 3:
        messages = api.pull("max=3&wait_ms=30000")
        assert len(messages) in (1, 2)
        attempts += [message["attempt"] for message in messages]

    assert attempts == [1, 1, 1]


def test_pull_keeps_a_queue_from_expiring_and_does_not_delete_it(api):
    api.create_queue("--expires 6s --auto-delete")
    assert api.pull("wait_ms=9000") == []

    for _ in range(2):
        api.publish(b"job")
        ok(api.settle(ack=[api.pull()[0]["lease"]]))


def test_pull_waits_for_a_paused_queue_and_refuses_a_single_active_consumer(cluster, api):
    api.create_queue()
    api.publish(b"job")
    cluster.run(f"queue pause {api.name}")
    assert api.pull("wait_ms=300") == []

    cluster.run(f"queue create {api.name}.single {api.name} --single-active-consumer")
    assert_problem(api.post(f"queues/{api.name}.single/pull"), 409, "QUEUE_EXCLUSIVE")


def test_pull_from_a_stream_does_not_claim_that_it_is_missing(api, channel):
    channel.queue_declare(api.name, durable=True, arguments={"x-queue-type": "stream"})

    assert_problem(api.post(f"queues/{api.name}/pull"), 400, "INVALID_ARGUMENT", "is a stream")


def test_workers_that_fail_at_random_process_each_job_exactly_once(cluster, api):
    api.create_queue("--backoff none")
    cluster.run(f"queue create {api.name}.results {api.name} unused")
    jobs = [str(number) for number in range(300)]
    ok(api.settle(publish=[{"topic": api.name, "payload": job} for job in jobs]))

    seeds = itertools.count()

    def run_workers():
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda seed: work(api, seed), itertools.islice(seeds, 4)))
        api.check_counters(acked=len(jobs))

    # A forgotten job can return after all workers have stopped.
    eventually(run_workers)
    results = collections.Counter()
    while messages := ok(api.post(f"queues/{api.name}.results/pull?max=100"))["messages"]:
        results.update(message["payload"] for message in messages)
    assert results == collections.Counter(jobs)


def work(api, seed):
    """Pulls and settles on random nodes. It nacks or forgets some jobs, and repeats some settles."""
    choices = random.Random(seed)

    while jobs := api.pull(f"max={choices.randint(1, 20)}&lease_ms=500&wait_ms=2000", choices.randrange(3)):
        body = {"ack": [], "nack": [], "publish": [], "delay_ms": 0}
        for job in jobs:
            verdict = choices.choice(["ack"] * 8 + ["nack", "forget"])
            body.get(verdict, []).append(job["lease"])
            if verdict == "ack":
                body["publish"].append({"topic": "amq.default", "routing_key": f"{api.name}.results", "payload": job["payload"]})

        for _ in range(choices.randint(1, 2)):
            response = api.settle(choices.randrange(3), **body)
            if response.status not in (200, 409):
                pytest.fail(f"status {response.status}: {response.json}")


def applied_index(cluster):
    groups = json.loads(cluster.run("cluster status"))["groups"]
    return max(
        replica["applied_index"] for group in groups if group.get("vhost") == "/" for replica in group["replicas"]
    )
