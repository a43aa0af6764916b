"""tx.select, tx.commit and tx.rollback."""

from conformance.amqp.kit import BOTH, allow, bodies, case, history


def transactional(t):
    channel = t.channel()
    channel.call("tx.select")
    return channel


@case()
def commit_without_select(t):
    """Both methods need tx.select first. LavinMQ did not check this. Source: LavinMQ's changelog, 1.0.0-beta.8."""
    return {"commit": t.attempt("tx.commit"), "rollback": t.attempt("tx.rollback")}


@case(BOTH)
def publishes_appear_at_commit(t):
    """A rollback discards publishes. The next transaction begins without another tx.select."""
    queue, channel = t.queue(), transactional(t)
    channel.publish("", queue, "rolled back")
    channel.call("tx.rollback")
    channel.publish("", queue, "a")
    channel.publish("", queue, "b")
    channel.barrier()
    seen = {"before commit": bodies(t.drain(queue))}
    channel.call("tx.commit")
    channel.publish("", queue, "never committed")
    channel.close()
    return seen | {"after commit and close": bodies(t.drain(queue))}


@case(BOTH)
def rollback_does_not_requeue(t):
    """After a rollback, an acked message is unacked again, and the client can ack it once more."""
    queue, channel = t.fill(t.queue(), 2), transactional(t)
    first, second = channel.get(queue), channel.get(queue)
    channel.ack(second, multiple=True)
    channel.call("tx.rollback")
    seen = {"ready after rollback": bodies(t.drain(queue))}
    channel.ack(first)
    channel.call("tx.commit")
    channel.close()
    return seen | {"ready after close": history(t.drain(queue, 1))}


@case()
def double_ack_in_a_transaction(t):
    """The second ack fails at once, not at the commit. Source: LavinMQ's changelog, 1.0.0-beta.8."""
    queue, channel = t.fill(t.queue(), 1), transactional(t)
    message = channel.get(queue)
    channel.ack(message)
    channel.ack(message)
    return {"status": channel.status(), "left": history(t.drain(queue, 1))}


@case(BOTH)
def uncommitted_ack_holds_the_prefetch(t):
    """The next message is delivered after the commit."""
    queue, channel = t.fill(t.queue(), 2), transactional(t)
    channel.qos(1)
    channel.consume(queue)
    channel.ack(channel.delivery())
    seen = {"before commit": bodies(channel.deliveries())}
    channel.call("tx.commit")
    return seen | {"after commit": bodies(channel.deliveries(1))}


@case()
def return_precedes_commit_ok(t):
    """An unroutable message is returned at the commit, and the rest of the transaction succeeds."""
    queue, channel = t.queue(), transactional(t)
    channel.publish("", t.name("missing"), mandatory=True)
    channel.publish("", queue, mandatory=True)
    channel.status()
    before = channel.names_received()
    channel.call("tx.commit")
    return {"before commit": before, "after commit": channel.names_received(), "stored": bodies(t.drain(queue))}


@case()
def missing_exchange_in_a_transaction(t):
    """The publish fails before the commit, and the transaction stores nothing."""
    queue, channel = t.queue(), transactional(t)
    channel.publish("", queue)
    channel.publish(t.name("missing"), "")
    return {"status": channel.status(), "stored": bodies(t.drain(queue))}


@allow("other queue", [], "In Quorate, a commit is atomic.")
@case()
def commit_into_a_full_queue(t):
    """RabbitMQ reports a partial commit, and keeps what the other queues accepted."""
    full, free = t.fill(t.queue("full", x_max_length=1, x_overflow="reject-publish"), 1), t.queue()
    channel = transactional(t)
    channel.publish("", free)
    channel.publish("", full)
    return {"commit": channel.attempt("tx.commit"), "other queue": bodies(t.drain(free))}
