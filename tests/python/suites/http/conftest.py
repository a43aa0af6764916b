"""The cluster that the HTTP tests share, and its clients."""

import pika
import pytest

from support.cluster import ALLOW_LOCAL_LINKS

from .api import Api


@pytest.fixture(scope="package")
def secrets_directory(tmp_path_factory):
    return tmp_path_factory.mktemp("secrets")


@pytest.fixture(scope="package")
def cluster(start_cluster, secrets_directory):
    with start_cluster(ALLOW_LOCAL_LINKS, f"--links-secrets-dir={secrets_directory}") as cluster:
        yield cluster


@pytest.fixture
def api(request, cluster):
    """Each test has a name of its own for a topic and a queue."""
    return Api(cluster, request.node.name)


@pytest.fixture
def channel(cluster):
    """An AMQP channel with confirms."""
    with pika.BlockingConnection(pika.URLParameters(f"{cluster.nodes[0].url}/?heartbeat=0")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel
