"""The reference server of the MQTT suites."""

import pytest

from support.ports import free_ports, wait_for_port
from support.program import Program


@pytest.fixture(scope="module")
def mosquitto_port(tmp_path_factory):
    directory = tmp_path_factory.mktemp("mosquitto")
    port = next(free_ports())
    settings = [f"listener {port} 127.0.0.1", "allow_anonymous true", "set_tcp_nodelay true", "max_inflight_messages 1000"]
    (directory / "mosquitto.conf").write_text("\n".join(settings) + "\n")

    with Program(["mosquitto", "-c", directory / "mosquitto.conf"], directory / "mosquitto"):
        wait_for_port(port)
        yield port
