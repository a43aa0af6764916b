"""Checks the sizes, ages, states and rates that monitoring agents read."""

import json
import threading
import time

import pytest

from suites.amqp.clients import next_message, publish_numbers
from support.user import User, basic_login
from support.waiting import eventually

NODES = ["quorate@node-1", "quorate@node-2", "quorate@node-3"]


@pytest.fixture(scope="module", autouse=True)
def create_objects(admin):
    admin.put("vhosts/figures")


@pytest.fixture
def amqp(admin, open_channel):
    return open_channel(admin, "figures")


def get_queue(admin, name):
    return admin.get(f"queues/figures/{name}?disable_stats=true")


def test_queue_has_its_size_age_and_replicas(admin, amqp):
    for name, arguments in {"sized": {}, "limited": {"x-max-length-bytes": 1_000_000}}.items():
        amqp.queue_declare(name, durable=True, arguments=arguments)
        assert get_queue(admin, name)["head_message_timestamp"] is None

        for size in (3_000, 1_000, 1_000):
            amqp.basic_publish("", name, b"x" * size)
        amqp.basic_get(name)

    fields = ["message_bytes", "message_bytes_ready", "message_bytes_unacknowledged"]
    assert [get_queue(admin, "limited")[field] for field in fields] == [5_000, 2_000, 3_000]

    queue = get_queue(admin, "sized")
    for field, expected in zip(fields, [5_000, 2_000, 3_000]):
        assert queue[field] == pytest.approx(expected, abs=150), field
    assert queue["head_message_timestamp"] == pytest.approx(time.time(), abs=60)
    assert [sorted(queue["members"]), sorted(queue["online"])] == [NODES, NODES]
    assert queue["leader"] in NODES


def test_first_answer_of_a_node_has_the_real_rate(cluster, amqp):
    amqp.queue_declare("polled", durable=True)
    publish_numbers(amqp, "", "polled", 1)

    other = User(cluster)
    other.node = cluster.nodes[2]
    answers = []
    poll = threading.Thread(target=lambda: answers.append(other.get("queues/figures/polled")))
    poll.start()
    while poll.is_alive():
        publish_numbers(amqp, "", "polled", 1)

    assert answers[0]["message_stats"]["publish_details"]["rate"] > 0


def test_consumers_have_their_states(admin, amqp):
    amqp.queue_declare("single", durable=True, arguments={"x-single-active-consumer": True})
    amqp.queue_declare("private", durable=True)
    assert get_queue(admin, "single")["consumer_utilisation"] == 0

    for tag, queue in {"first": "single", "second": "single", "only": "private"}.items():
        amqp.basic_consume(queue, lambda *_delivery: None, consumer_tag=tag, exclusive=queue == "private")

    consumers = admin.get("consumers/figures")
    assert {one["consumer_tag"]: (one["active"], one["activity_status"], one["exclusive"]) for one in consumers} == {
        "first": (True, "single_active", False),
        "second": (False, "waiting", False),
        "only": (True, "up", True),
    }
    assert get_queue(admin, "single")["consumer_utilisation"] == 1


def test_arguments_show_a_changed_limit(admin, amqp):
    amqp.queue_declare("capped", durable=True, arguments={"x-max-length": 5, "team": "a"})
    admin.command("queue configure capped --vhost figures --max-length 9")

    assert get_queue(admin, "capped")["arguments"] == {"x-queue-type": "classic", "x-max-length": 9, "team": "a"}


def test_arguments_name_the_type_and_declare_the_queue_again(admin, amqp):
    amqp.queue_declare("classic", durable=True)
    admin.command("queue create standard --vhost figures")
    for name in ["quorum", "stream"]:
        amqp.queue_declare(name, durable=True, arguments={"x-queue-type": name})

    for name in ["classic", "standard", "quorum", "stream"]:
        arguments = get_queue(admin, name)["arguments"]
        assert arguments == {"x-queue-type": name}
        amqp.queue_declare(name, durable=True, arguments=arguments)


def test_message_at_the_default_delivery_limit_counts_as_dead(admin, amqp):
    amqp.queue_declare("poison", durable=True, arguments={"x-queue-type": "quorum"})
    publish_numbers(amqp, "", "poison", 1)
    for _ in range(21):
        amqp.basic_nack(next_message(amqp, "poison")[0].delivery_tag)

    def check():
        queue = get_queue(admin, "poison")
        assert [queue["messages"], queue["messages_dead"]] == [0, 1], (
            f"the kept message is not counted: {queue}"
        )

    eventually(check)


def test_binding_returns_its_arguments(admin, amqp):
    amqp.queue_declare("bound", durable=True)
    path = "bindings/figures/e/amq.topic/q/bound"
    admin.call("POST", path, {"routing_key": "a", "arguments": {"team": "a"}})

    assert [binding["arguments"] for binding in admin.get(path)] == [{"team": "a"}]


def test_nodes_count_their_files_and_answer_the_old_check(admin):
    for node in admin.get("nodes"):
        assert node["sockets_used"] < node["fd_used"] < node["fd_total"], node

    assert admin.get("healthchecks/node") == {"status": "ok"}
    assert admin.get(f"healthchecks/node/{NODES[1]}") == {"status": "ok"}
    assert admin.request("GET", "healthchecks/node/unknown").status == 404


def test_definitions_can_be_uploaded_as_a_form(admin):
    def upload(field):
        file = json.dumps({"queues": [{"name": "uploaded", "vhost": "figures"}]})
        body = f'--cut\r\nContent-Disposition: form-data; name="{field}"; filename="d.json"\r\n\r\n{file}\r\n--cut--\r\n'
        headers = {"Authorization": basic_login("admin", admin.password), "Content-Type": "multipart/form-data; boundary=cut"}
        return admin.fetch("POST", "/api/definitions", body, headers).status

    assert [upload("other"), upload("file")] == [400, 204]
    assert "uploaded" in admin.names("queues/figures?columns=name")
