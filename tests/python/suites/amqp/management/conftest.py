"""The clusters that the management tests share."""

import contextlib

import pika
import pytest

from support.cluster import ALLOW_LOCAL_LINKS
from support.user import User


@pytest.fixture(scope="package")
def shared_cluster(start_cluster):
    """The cluster for all tests that can stay within virtual hosts of their own."""
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="package")
def linking_cluster(start_cluster):
    """Like `shared_cluster`, but its links may connect to this machine."""
    with start_cluster(ALLOW_LOCAL_LINKS, has_tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def cluster(shared_cluster):
    return shared_cluster


@pytest.fixture(scope="module")
def admin(cluster):
    return User(cluster)


@pytest.fixture
def open_channel(cleanup):
    """Opens a channel with confirms, on a connection that ends with the test."""

    def open_channel(user, virtual_host="/"):
        connection = user.connect(virtual_host)
        cleanup.callback(close_quietly, connection)

        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    return open_channel


def close_quietly(connection):
    with contextlib.suppress(pika.exceptions.AMQPError):
        connection.close()
