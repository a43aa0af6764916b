"""Runs the features of RabbitMQ's Python client, and the generic clients Qpid Proton and rhea."""

import pika
import pytest

from ..amqp.clients import drain
from . import brokers, programs

SCENARIOS = ["routing", "queue_management", "outcomes", "full_queue", "temporary_queue", "direct_reply", "stream"]
GENERIC_CLIENTS = {
    "proton": lambda: programs.python(programs.CLIENTS / "python/proton_client.py"),
    "rhea": programs.node,
}


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=brokers.NAMES)
def broker(request, cluster):
    with brokers.start(request.param, cluster) as broker:
        yield broker


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_python_client_passes(broker, scenario, tmp_path):
    command = programs.python(programs.CLIENTS / "python/scenarios.py")
    programs.run([*command, scenario, broker.url, broker.other_url], tmp_path / scenario)


@pytest.mark.parametrize("client", GENERIC_CLIENTS)
@pytest.mark.parametrize("prefix", ["/queues/", ""], ids=["path", "bare_name"])
def test_generic_client_uses_an_existing_queue(broker, client, prefix, tmp_path):
    command = GENERIC_CLIENTS[client]()
    queue = tmp_path.name

    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.queue_declare(queue, durable=True)

        lines = programs.run([*command, broker.url, prefix + queue], tmp_path / client)
        assert lines == ["accepted", "received hello"]
        assert drain(channel, queue) == []
