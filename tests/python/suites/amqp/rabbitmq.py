"""Starts the RabbitMQ with which random programs are compared."""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from typing import NamedTuple

from cluster import Failure, free_ports

START_TIMEOUT_S = 120


class Reference(NamedTuple):
    url: str
    api_url: str


@contextlib.contextmanager
def rabbitmq(directory):
    """Runs `rabbitmq-server` from the PATH on the loopback interface, with its files in the directory."""
    if not shutil.which("rabbitmq-server"):
        raise Failure("rabbitmq-server 4.2 is not on the PATH; conda-forge has a package")

    ports = free_ports()
    amqp, api, distribution, epmd = (next(ports) for _ in range(4))
    (directory / "enabled_plugins").write_text("[rabbitmq_management].")
    (directory / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{amqp}\n"
        f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {api}\n"
        "distribution.listener.interface = 127.0.0.1\nlog.console.level = error\n"
    )
    environment = os.environ | {
        "HOME": str(directory),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(epmd),
        "RABBITMQ_CONFIG_FILE": str(directory / "rabbitmq.conf"),
        "RABBITMQ_DIST_PORT": str(distribution),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "enabled_plugins"),
        "RABBITMQ_LOG_BASE": str(directory / "rabbitmq"),
        "RABBITMQ_MNESIA_BASE": str(directory / "rabbitmq"),
        "RABBITMQ_NODENAME": "reference@localhost",
    }

    log = directory / "rabbitmq.log"
    with contextlib.ExitStack() as stack, open(log, "w") as output:
        # RabbitMQ would otherwise start epmd as a daemon, which outlives the test.
        for program in ["epmd", "rabbitmq-server"]:
            process = subprocess.Popen(program, env=environment, stdout=output, stderr=output, start_new_session=True)
            stack.callback(os.killpg, process.pid, signal.SIGKILL)

        deadline = time.monotonic() + START_TIMEOUT_S
        while "completed with" not in log.read_text():
            if time.monotonic() > deadline:
                raise Failure("RabbitMQ did not start")
            time.sleep(0.2)
        yield Reference(f"amqp://127.0.0.1:{amqp}/", f"http://127.0.0.1:{api}")
