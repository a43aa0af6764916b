"""Message TTL, queue expiry, length limits and message priorities. Cases sleep only to let a TTL pass."""

import time

from conformance.amqp.kit import BOTH, Field, bodies, case, history


@case(BOTH)
def queue_ttl_expires_messages(t):
    """Messages expire without a consumer or basic.get, and then leave the count."""
    queue = t.fill(t.queue(x_message_ttl=100), 3)
    time.sleep(0.3)
    return {"counts": t.eventually(lambda: t.counts(queue), [0, 0]), "bodies": bodies(t.drain(queue))}


@case(BOTH)
def ttl_zero_reaches_a_waiting_consumer(t):
    """LavinMQ dropped such messages although a consumer was ready. Source: LavinMQ's changelog, 1.1.7."""
    queue, dead = t.queue_with_dead_letters(x_message_ttl=0)
    t.publish("", queue, "no consumer")
    seen = {"dead": bodies(t.drain(dead, 1))}
    consumer = t.other()
    consumer.consume(queue)
    consumer.status()
    t.publish("", queue, "waiting consumer")
    return seen | {"delivered": bodies(consumer.deliveries(1))}


@case(BOTH)
def unacked_message_expires_only_when_requeued(t):
    """The TTL does not take a message from its consumer, and a requeue does not restart the TTL."""
    queue, dead = t.queue_with_dead_letters(x_message_ttl=1000)
    channel = t.channel()
    channel.consume(queue, "c")
    t.fill(queue, 1)
    message = channel.delivery()
    channel.cancel("c")
    time.sleep(1.3)
    seen = {"dead while unacked": bodies(t.drain(dead))}
    channel.nack(message, requeue=True)
    channel.status()
    return seen | {"ready after requeue": bodies(t.drain(queue)), "dead after requeue": bodies(t.drain(dead, 1))}


@case(BOTH)
def expired_message_behind_the_head_is_not_delivered(t):
    """A consumer skips expired messages in the middle of the queue."""
    queue = t.queue()
    for body, expiration in (("first", "600000"), ("expired", "50"), ("last", "600000")):
        t.publish("", queue, body, expiration=expiration)
    time.sleep(0.5)
    t.ch.consume(queue)
    return {"bodies": bodies(t.ch.deliveries(2))}


@case(BOTH)
def ttl_of_years(t):
    """The delay chains of Celery and NServiceBus declare TTLs of up to 2^27 seconds."""
    queue = t.fill(t.queue(x_message_ttl=Field("l", 2**27 * 1000), x_expires=Field("l", 2**32 + 50)), 1)
    time.sleep(0.3)
    return {"bodies": bodies(t.drain(queue))}


@case(BOTH)
def queue_expiry_starts_after_the_last_consumer(t):
    """LavinMQ deleted the queue as soon as a long-lived consumer left. Source: cloudamqp/lavinmq#924."""
    queue = t.queue(x_expires=2000)
    t.ch.consume(queue, "c")
    time.sleep(2.5)
    t.ch.cancel("c")
    time.sleep(0.2)
    seen = {"exists after cancel": t.queue_exists(queue)}
    time.sleep(4)
    return seen | {"exists later": t.queue_exists(queue)}


@case(BOTH)
def max_length_drops_the_oldest(t):
    """The default overflow behaviour is drop-head. All publishes are acked."""
    queue = t.queue(x_max_length=2)
    return {"confirms": [t.publish("", queue, f"m{number}") for number in range(1, 5)], "kept": bodies(t.drain(queue))}


@case(BOTH)
def max_length_excludes_unacked_messages(t):
    """Only ready messages count."""
    queue = t.fill(t.queue(x_max_length=2), 2)
    held = [t.ch.get(queue), t.ch.get(queue)]
    for body in ("a", "b"):
        t.publish("", queue, body)
    return {"held": bodies(held), "ready": bodies(t.drain(queue))}


@case()
def max_length_zero(t):
    """The value 0 is a limit, not "unlimited". A waiting consumer still receives the message."""
    queue = t.queue(x_max_length=0)
    seen = {"confirm": t.publish("", queue, "dropped"), "stored": bodies(t.drain(queue))}
    t.ch.consume(queue)
    t.publish("", queue, "delivered")
    return seen | {"consumed": bodies(t.ch.deliveries(1))}


@case(BOTH)
def max_length_bytes_counts_bodies_only(t):
    """Properties and routing keys do not count towards the limit."""
    queue = t.queue(x_max_length_bytes=10)
    for body in ("aaaa", "bbbbb", "ccccc"):
        t.publish("", queue, body, headers={"padding": "x" * 100})
    seen = {"exactly full": bodies(t.drain(queue))}
    t.publish("", queue, "small")
    t.publish("", queue, "larger than the limit")
    return seen | {"after an oversized message": bodies(t.drain(queue))}


@case()
def reject_publish_dlx(t):
    """The refused message is nacked and also dead-lettered."""
    queue, dead = t.queue_with_dead_letters(x_max_length=1, x_overflow="reject-publish-dlx")
    return {"confirms": [t.publish("", queue, body) for body in ("kept", "refused")], "kept": bodies(t.drain(queue)),
            "dead": [[message.body, message.headers["x-first-death-reason"]] for message in t.drain(dead, 1)]}


@case()
def one_of_two_queues_refuses(t):
    """RabbitMQ nacks the publish, but the other queue keeps the message."""
    exchange = t.exchange(type="fanout")
    t.fill(t.bind(t.queue("full", x_max_length=1, x_overflow="reject-publish"), exchange), 1)
    free = t.bind(t.queue("free"), exchange)
    return {"confirm": t.publish(exchange, ""), "other queue": bodies(t.drain(free))}


@case()
def reject_publish_without_confirms(t):
    """The message is dropped silently. It is not returned, because it was routed."""
    queue, channel = t.fill(t.queue(x_max_length=1, x_overflow="reject-publish"), 1), t.channel()
    channel.publish("", queue, "refused", mandatory=True)
    return {"status": channel.status(), "received": channel.names_received(), "kept": bodies(t.drain(queue))}


@case()
def priority_order(t):
    """No priority means 0. Priorities above the maximum count as the maximum, and the property is unchanged."""
    queue = t.queue(x_max_priority=5)
    t.publish("", queue, "none")
    for priority in (0, 3, 5, 200, 1, 6):
        t.publish("", queue, str(priority), priority=priority)
    return {"order": [[message.body, message.properties.get("priority")] for message in t.drain(queue)]}


@case(BOTH)
def priority_without_max_priority(t):
    """A classic queue ignores priorities unless it is declared with them. A quorum queue has two levels."""
    queue = t.queue()
    for priority in (1, 4, 5, 9):
        t.publish("", queue, str(priority), priority=priority)
    return {"order": bodies(t.drain(queue))}


@case()
def requeue_in_a_priority_queue(t):
    """A requeued message returns to the front of its own priority."""
    queue = t.queue(x_max_priority=10)
    for body in ("low 1", "low 2"):
        t.publish("", queue, body, priority=1)
    held = t.ch.get(queue)
    t.publish("", queue, "high", priority=9)
    t.ch.nack(held, requeue=True)
    t.eventually(lambda: t.counts(queue), [3, 0])
    return {"order": history(t.drain(queue))}


@case()
def max_length_in_a_priority_queue(t):
    """drop-head removes the message that would be delivered next, which has the highest priority."""
    queue = t.queue(x_max_priority=10, x_max_length=2)
    for priority in (1, 9, 5):
        t.publish("", queue, str(priority), priority=priority)
    return {"kept": bodies(t.drain(queue))}
