"""`quorate tail` shows the messages of every type of exchange with their queues, and changes nothing."""

import json
import subprocess

import pika
import pytest

from suites.amqp.clients import next_message
from support.environment import ENVIRONMENT
from support.waiting import DEADLINE_S


@pytest.fixture
def amqp(admin, open_channel):
    return open_channel(admin)


@pytest.fixture
def start_tail(cluster, cleanup):
    """Starts the command, and waits until it watches. Returns a function that waits for its output."""

    def start_tail(words, count):
        login = [f"--ca={cluster.directory}/ca.crt", "--user=admin", f"--password-file={cluster.password_file}"]
        node = cluster.nodes[1].addresses["client"]
        command = [cluster.binary, "tail", *words.split(), f"--count={count}", f"--nodes={node}", *login]

        process = subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        cleanup.callback(process.kill)
        assert "atching" in process.stderr.readline()
        return lambda: process.communicate(timeout=DEADLINE_S)[0]

    return start_tail


def routes_of(output):
    messages = [json.loads(line) for line in output.splitlines()]
    return [sorted(f"{route['queue']} {route['cause']}".strip() for route in message["routes"]) for message in messages]


def bind_new_queue(amqp, queue, exchange, key="", arguments=None, binding_arguments=None):
    amqp.queue_declare(queue, arguments=arguments)
    amqp.queue_bind(queue, exchange, key, binding_arguments)


@pytest.mark.parametrize(
    ("kind", "key", "binding_arguments", "second"),
    [
        ("direct", "paid", None, "unrouted"),
        ("topic", "*", None, "unrouted"),
        ("fanout", "", None, None),
        ("headers", "", {"state": "paid"}, "unrouted"),
        ("x-consistent-hash", "1", None, None),
        ("x-modulus-hash", "", None, None),
    ],
)
def test_each_type_of_exchange_shows_its_routes(amqp, start_tail, kind, key, binding_arguments, second):
    name = f"tail-{kind}"
    amqp.exchange_declare(name, kind)
    bind_new_queue(amqp, name, name, key, binding_arguments=binding_arguments)
    output = start_tail(f"{name} --output=json", 2)

    for state in ["paid", "not.paid"]:
        amqp.basic_publish(name, state, b"", pika.BasicProperties(headers={"state": state}))

    assert routes_of(output()) == [[name], [second or name]]


def test_text_has_key_queues_headers_and_payload_but_no_bcc(amqp, start_tail):
    amqp.exchange_declare("tail-text", "topic")
    bind_new_queue(amqp, "tail-billing", "tail-text", "order.paid")
    bind_new_queue(amqp, "tail-full", "tail-text", "order.paid", {"x-max-length": 0, "x-overflow": "reject-publish"})
    text, lines = start_tail("tail-text order.*", 2), start_tail("tail-text --output=json", 3)

    amqp.basic_publish("tail-text", "filtered", b"")
    with pytest.raises(pika.exceptions.NackError):
        amqp.basic_publish("tail-text", "order.paid", b"a\nlamp", pika.BasicProperties(headers={"tier": 3, "BCC": ["spy"]}))
    with pytest.raises(pika.exceptions.UnroutableError):
        amqp.basic_publish("tail-text", "order.payed", b"\xff\x00", mandatory=True)

    shown = text()
    assert '"order.paid"  -> tail-billing, not tail-full (refused by the full queue)' in shown
    assert '"order.payed"  -> dropped: no binding matched' in shown
    assert "tier=3" in shown and r"a\nlamp" in shown and "ff00 (binary, 2 bytes)" in shown
    assert "filtered" not in shown and "spy" not in shown + lines()


def test_queues_behind_other_exchanges_count(amqp, start_tail):
    amqp.exchange_declare("tail-front", "direct", arguments={"alternate-exchange": "tail-rest"})
    for name in ["tail-middle", "tail-back", "tail-rest"]:
        amqp.exchange_declare(name, "fanout")
    amqp.exchange_bind("tail-middle", "tail-front", "known")
    amqp.exchange_bind("tail-back", "tail-middle")
    for name in ["tail-back", "tail-rest"]:
        bind_new_queue(amqp, name, name)
    front, middle = start_tail("tail-front --output=json", 3), start_tail("tail-middle --output=json", 1)

    # One commit stores all three together.
    channel = amqp.connection.channel()
    channel.tx_select()
    for key in ["other", "known", "other"]:
        channel.basic_publish("tail-front", key, b"")
    channel.tx_commit()

    assert routes_of(front()) == [["tail-rest"], ["tail-back"], ["tail-rest"]]
    assert routes_of(middle()) == [["tail-back"]]


def test_dead_letter_without_a_route_is_shown_with_its_new_key(amqp, start_tail):
    amqp.exchange_declare("tail-failed", "direct")
    amqp.queue_declare("tail-work", arguments={"x-dead-letter-exchange": "tail-failed", "x-dead-letter-routing-key": "dead"})
    amqp.basic_publish("", "tail-work", b"poison")
    output = start_tail("tail-failed dead --output=json", 1)

    amqp.basic_reject(next_message(amqp, "tail-work")[0].delivery_tag, requeue=False)

    shown = output()
    assert routes_of(shown) == [["unrouted"]] and json.loads(shown)["payload"] == "poison" and "x-death" in shown


def test_delayed_message_is_shown_when_it_arrives_and_when_it_is_due(amqp, start_tail):
    amqp.exchange_declare("tail-later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    bind_new_queue(amqp, "tail-reminders", "tail-later")
    output = start_tail("tail-later", 2)

    amqp.basic_publish("tail-later", "", b"", pika.BasicProperties(headers={"x-delay": 100}))

    assert [line.split(" -> ")[1] for line in output().splitlines() if " -> " in line] == ["the delay of tail-later", "tail-reminders"]


def test_default_exchange_and_stream_show_a_message_for_a_stream(amqp, start_tail):
    amqp.queue_declare("tail-log", durable=True, arguments={"x-queue-type": "stream"})
    outputs = [start_tail(f"{words} --output=json", 1) for words in ["amq.default tail-log", "tail-log"]]

    amqp.basic_publish("", "tail-log", b"")

    assert [routes_of(output()) for output in outputs] == [[["tail-log"]]] * 2


def test_name_of_a_header_cannot_forge_a_line(amqp, start_tail):
    amqp.exchange_declare("tail-hostile", "fanout")
    output = start_tail("tail-hostile", 1)

    amqp.basic_publish("tail-hostile", "", b"", pika.BasicProperties(headers={"\x1b[2J\nforged": 1}))

    assert "\\u001b[2J\\nforged=1" in output()
