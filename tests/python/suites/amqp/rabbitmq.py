"""Starts the RabbitMQ that the tests compare with Quorate, or migrate to it."""

import contextlib
import os
from typing import NamedTuple

from support.ports import free_ports
from support.program import Program

START_TIMEOUT_S = 120


class Reference(NamedTuple):
    url: str
    api_url: str
    tls_url: str


@contextlib.contextmanager
def rabbitmq(directory, certificate=None, plugins=(), settings=None, advanced="[]."):
    """Runs `rabbitmq-server` from the PATH on the loopback interface, with its files in the directory.

    The plugins are enabled in addition to the usual ones. The settings are further lines of `rabbitmq.conf`, and `advanced` is
    the text of `advanced.config`.
    """
    ports = free_ports()
    amqp, amqps, api, distribution, epmd = (next(ports) for _ in range(5))
    tls = (
        f"listeners.ssl.1 = 127.0.0.1:{amqps}\n"
        f"ssl_options.certfile = {certificate}.crt\nssl_options.keyfile = {certificate}.key\n"
    )
    settings = ({"ssl_options.verify": "verify_none"} if certificate else {}) | (settings or {})
    plugins = ["rabbitmq_management", "rabbitmq_shovel", *plugins]

    (directory / "enabled_plugins").write_text(f"[{', '.join(plugins)}].")
    (directory / "advanced.config").write_text(advanced)
    (directory / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{amqp}\n"
        f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {api}\n"
        "distribution.listener.interface = 127.0.0.1\nlog.console.level = error\n"
        + (tls if certificate else "")
        + "".join(f"{name} = {value}\n" for name, value in settings.items())
    )
    environment = os.environ | {
        "HOME": str(directory),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(epmd),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(directory / "advanced.config"),
        "RABBITMQ_CONFIG_FILE": str(directory / "rabbitmq.conf"),
        "RABBITMQ_DIST_PORT": str(distribution),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "enabled_plugins"),
        "RABBITMQ_LOG_BASE": str(directory / "rabbitmq"),
        "RABBITMQ_MNESIA_BASE": str(directory / "rabbitmq"),
        "RABBITMQ_NODENAME": "reference@localhost",
    }

    # RabbitMQ would otherwise start epmd as a daemon, which outlives the test.
    with (
        Program(["epmd"], directory / "epmd", env=environment),
        Program(["rabbitmq-server"], directory / "rabbitmq", env=environment) as server,
    ):
        server.wait_for_line("completed with", START_TIMEOUT_S)
        yield Reference(f"amqp://127.0.0.1:{amqp}/", f"http://127.0.0.1:{api}", f"amqps://127.0.0.1:{amqps}")
