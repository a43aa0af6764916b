"""Runs RabbitMQ's six Python tutorials unchanged against `quorate dev`. The user provides the checkout."""

import sys
from dataclasses import dataclass

import pytest

from support.program import Program
from support.waiting import eventually

pytestmark = pytest.mark.slow


@dataclass
class Tutorial:
    receiver: str
    sender: str
    # One of the two programs prints this text when the message has arrived.
    result: str


TUTORIALS = {
    "hello-world": Tutorial("receive.py", "send.py", "Received Hello World!"),
    "work-queues": Tutorial("worker.py", "new_task.py resize", "Received resize"),
    "publish-subscribe": Tutorial("receive_logs.py", "emit_log.py started", "[x] started"),
    "routing": Tutorial("receive_logs_direct.py error", "emit_log_direct.py error full", "[x] error:full"),
    "topics": Tutorial("receive_logs_topic.py *.error", "emit_log_topic.py disk.error full", "[x] disk.error:full"),
    "rpc": Tutorial("rpc_server.py", "rpc_client.py", "Got 832040"),
}


@pytest.fixture(scope="module")
def sources(pytestconfig):
    checkout = pytestconfig.getoption("rabbitmq_tutorials")
    if not checkout:
        pytest.skip("RabbitMQ's tutorials did not run, because --rabbitmq-tutorials is not given")

    assert (checkout / "python/send.py").is_file(), f"{checkout} is not a checkout of rabbitmq/rabbitmq-tutorials"
    return checkout / "python"


@pytest.fixture(scope="module")
def dev_options():
    """The tutorials connect to the default port."""
    return []


@pytest.mark.parametrize("tutorial", TUTORIALS.values(), ids=list(TUTORIALS))
def test_tutorial_delivers_its_message(sources, dev_urls, tutorial, tmp_path):
    # If another broker has the port, `quorate dev` chooses a different one, and the tutorials would test that broker.
    assert dev_urls["amqp"][0].endswith(":5672"), "the tutorials need the ports 5672 to 5674"

    with Program([sys.executable, "-u", *tutorial.receiver.split()], tmp_path / "receiver", cwd=sources) as receiver:
        # A receiver prints "Waiting" or "Awaiting" after it has bound its queue.
        eventually(lambda: check_printed("waiting", receiver.lines()))

        with Program([sys.executable, "-u", *tutorial.sender.split()], tmp_path / "sender", cwd=sources) as sender:
            assert sender.wait() == 0
            eventually(lambda: check_printed(tutorial.result, receiver.lines() + sender.lines()))


def check_printed(text, lines):
    assert any(text.lower() in line.lower() for line in lines), f"expected {text!r} in the output {lines}"
