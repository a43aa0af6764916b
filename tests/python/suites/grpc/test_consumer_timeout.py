"""A new consumer timeout applies to the leases that a gRPC consumer already holds."""

import importlib
import time
from queue import SimpleQueue

import grpc
import pytest

from support.user import User, basic_login
from support.waiting import DEADLINE_S

SHORT_S = 3


@pytest.fixture(scope="module")
def admin(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield User(cluster)


@pytest.fixture
def consume(admin, stubs, monkeypatch, cleanup):
    """Publishes one job, and returns the deliveries of a consumer that never settles it."""
    monkeypatch.syspath_prepend(stubs)
    messages, services = (importlib.import_module(f"quorate.v1.consumer_{part}") for part in ["pb2", "pb2_grpc"])
    credentials = grpc.ssl_channel_credentials((admin.cluster.directory / "ca.crt").read_bytes())
    channel = cleanup.enter_context(grpc.secure_channel(admin.node.addresses["client"], credentials))

    def consume(queue):
        admin.command(f"publish amq.default --routing-key={queue}", stdin="job\n")

        requests = SimpleQueue()
        requests.put(messages.ConsumeRequest(attach=messages.Attach(queue=queue, credit=1)))
        cleanup.callback(requests.put, None)

        login = [("authorization", basic_login(admin.name, admin.password))]
        responses = services.ConsumerStub(channel).Consume(iter(requests.get, None), metadata=login, timeout=DEADLINE_S)
        return (response.deliveries for response in responses if response.HasField("deliveries"))

    return consume


def test_policy_ends_a_lease_that_had_no_timeout(admin, consume):
    admin.command("queue create hanging --type=classic")
    deliveries = consume("hanging")
    assert next(deliveries).consumer_timeout_ms == 0

    admin.put("policies/%2F/hanging", {"pattern": "^hanging$", "definition": {"consumer-timeout": 1_000}})

    again = next(deliveries)
    assert (again.deliveries[0].attempt, again.consumer_timeout_ms) == (2, 1_000)


def test_longer_timeout_prolongs_a_lease(admin, consume):
    admin.command(f"queue create slow --consumer-timeout={SHORT_S}s")
    started = time.monotonic()
    deliveries = consume("slow")
    next(deliveries)

    admin.command(f"queue configure slow --consumer-timeout={2 * SHORT_S}s")

    assert next(deliveries).deliveries[0].attempt == 2
    assert time.monotonic() - started >= 2 * SHORT_S
