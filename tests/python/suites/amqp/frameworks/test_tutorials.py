"""Runs RabbitMQ's six Python tutorials unchanged against `quorate dev`. The user provides the checkout."""

import contextlib
import subprocess
from dataclasses import dataclass
from pathlib import Path

from cluster import DEADLINE_S, ENVIRONMENT, Failure, eventually
from frameworks.driver import Program

# The directory of a Python that has pika.
PYTHON_DIRECTORY = Path(__file__).resolve().parents[3] / "examples/amqp/python/.venv/bin"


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


def check_tutorials(binary, checkout, directory):
    sources = checkout / "python"
    if not (sources / "send.py").is_file():
        raise Failure(f"{sources}/send.py does not exist; set RABBITMQ_TUTORIALS to a checkout of rabbitmq/rabbitmq-tutorials")

    with dev_cluster(binary, directory):
        for name, tutorial in TUTORIALS.items():
            check_tutorial(tutorial, sources, directory)
            print(f"tutorials: {name} passed", flush=True)


def check_tutorial(tutorial, sources, directory):
    with running(tutorial.receiver, sources, directory / "receiver") as receiver:
        # A receiver prints "Waiting" or "Awaiting" after it has bound its queue.
        eventually(lambda: check_printed("waiting", receiver.lines()))

        with running(tutorial.sender, sources, directory / "sender") as sender:
            if not sender.succeeds_within(DEADLINE_S):
                raise Failure(f"`{tutorial.sender}` failed")
            eventually(lambda: check_printed(tutorial.result, receiver.lines() + sender.lines()))


def check_printed(text, lines):
    if not any(text.lower() in line.lower() for line in lines):
        raise Failure(f"expected {text!r} in the output {lines}")


@contextlib.contextmanager
def running(command, sources, output_path):
    program = Program(f"python -u {command}", sources, {**ENVIRONMENT, "PATH": str(PYTHON_DIRECTORY)}, output_path)
    try:
        yield program
    finally:
        program.stop()


@contextlib.contextmanager
def dev_cluster(binary, directory):
    log_path = directory / "dev.log"
    with open(log_path, "w") as log:
        process = subprocess.Popen([binary, "dev", f"--dir={directory}/dev"], env=ENVIRONMENT, stdout=log, stderr=log)

    try:
        eventually(lambda: check_printed("amqp://", log_path.read_text().splitlines()))
        # If another broker has the port, `quorate dev` chooses a different one, and the tutorials would test that broker.
        if ":5672 " not in log_path.read_text():
            raise Failure("`quorate dev` could not use port 5672, which the tutorials need; free the ports 5672 to 5674")
        yield
    finally:
        process.terminate()
        process.wait()
