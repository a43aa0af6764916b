"""The node does what its answers say: in the terminus of an attach, and in the status of an unbind."""

from urllib.parse import urlencode

import pytest

from conformance.amqp10.kit import SETTLED, Composite, Context, Described, Symbol, Typed, address, bodies
from conformance.amqp10.kit.links import UNSETTLED

REFUSED = "link amqp:not-implemented"
OFFSET = Symbol("rabbitmq:stream-offset-spec")
# Fields of a terminus that the node does not honour.
WISHES = {"durable": 2, "expiry_policy": "never", "timeout": 60, "capabilities": ["shared", "global"]}


@pytest.fixture
def t(cluster, cleanup):
    """The shortcuts of the conformance cases."""
    first, second, _ = cluster.nodes
    context = Context(first.url, second.url, f"http://{first.addresses['management']}", "classic")
    cleanup.callback(context.clean_up)
    return context


def attach(t, queue, settle_mode=UNSETTLED, **fields):
    source = Composite("source", address=address("queues", queue), **fields)
    return t.receiver(queue, source=source, snd_settle_mode=settle_mode)


@pytest.mark.parametrize("settle_mode", [SETTLED, UNSETTLED])
@pytest.mark.parametrize("options", [{}, {"x_queue_type": "quorum"}, {"auto_delete": True}], ids=str)
def test_browser_of_a_queue_is_refused_and_changes_nothing(t, options, settle_mode):
    queue = t.fill(t.queue(**options), 3)

    assert t.outcome(attach, t, queue, settle_mode, distribution_mode="copy") == REFUSED
    assert t.counts(queue) == [3, 0]


@pytest.mark.parametrize("fields", [{"address": "/management"}, {"dynamic": True, "capabilities": ["temporary-queue"]}])
def test_other_sources_refuse_to_copy(t, fields):
    source = Composite("source", distribution_mode="copy", **fields)

    assert t.outcome(t.session().receiver, None, source=source, properties={Symbol("paired"): True}) == REFUSED


def test_stream_copies_its_messages_in_every_mode(t):
    stream = t.fill(t.queue(x_queue_type="stream"), 2)

    for mode in ["move", "copy", None]:
        receiver = attach(t, stream, SETTLED, distribution_mode=mode, filter={OFFSET: Described(OFFSET, "first")})
        receiver.flow(2)

        assert receiver.remote.source.distribution_mode == "copy"
        assert bodies(receiver.take(2)) == ["m1", "m2"]


def test_terminus_repeats_nothing_that_the_node_ignores(t):
    queue = t.queue()
    source = attach(t, queue, distribution_mode="other", outcomes=["example:other:list"], **WISHES).remote.source
    target = t.sender(None, target=Composite("target", address=address("queues", queue), **WISHES)).remote.target

    for terminus in (source, target):
        assert (terminus.address, terminus.expiry_policy) == (address("queues", queue), "link-detach")
        assert not (terminus.durable or terminus.timeout or terminus.capabilities)
    assert source.distribution_mode == "move"
    assert list(source.outcomes) == [f"amqp:{name}:list" for name in ["accepted", "rejected", "released", "modified"]]


def test_settlement_without_an_outcome_has_the_default_outcome(t):
    receiver = attach(t, t.fill(t.queue(), 1), default_outcome=Composite("accepted"))
    assert receiver.remote.source.default_outcome.kind == "released"

    receiver.settle(receiver.receive(), None)
    assert receiver.receive().text == "m1"


def test_unbind_removes_exactly_the_listed_binding(t):
    exchange, queue = t.exchange(type="headers"), t.queue()
    # The first three are equal if they are read as UTF-8.
    remaining = [b"\xff", b"\xfe", "\ufffd", "text", Typed("double", 0.1 + 0.2), None]
    for value in remaining:
        t.management.call("POST", "/bindings", {"source": exchange, "destination_queue": queue, "arguments": {"id": value}})

    def locations():
        listed = t.management.call("GET", f"/bindings?{urlencode({'src': exchange, 'dstq': queue})}")
        return {plain(binding["arguments"]["id"]): binding["location"] for binding in listed}

    while remaining:
        assert locations().keys() == set(map(plain, remaining))
        t.management.call("DELETE", locations()[plain(remaining.pop(0))])
    assert not locations()


def plain(value):
    return getattr(value, "value", value)
