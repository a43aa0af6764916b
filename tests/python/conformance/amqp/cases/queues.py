"""Declaring, redeclaring, purging and deleting queues; exclusive and auto-delete queues."""

from conformance.amqp.kit import BOTH, Field, allow, bodies, case, history


@case()
def server_generates_a_name(t):
    """An empty name asks the server for a new one. AoP did not support this. Source: streamnative/aop#42."""
    first, second = (t.ch.call("queue.declare", exclusive=True).queue for _ in range(2))
    t.publish("", first)
    return {"name": first, "distinct": first != second, "bodies": bodies(t.drain(first)),
            "passive": t.attempt("queue.declare", queue=first, passive=True),
            "redeclare": t.attempt("queue.declare", queue=first, exclusive=True)}


@case()
def empty_name_means_the_last_declared_queue(t):
    """In queue.bind, an empty queue name with an empty key also makes the queue's name the key."""
    exchange, channel = t.exchange(), t.channel()
    channel.call("queue.declare", queue=t.name("q"), durable=True)
    channel.call("queue.bind", queue="", exchange=exchange, routing_key="")
    t.publish(exchange, t.name("q"), "name as key")
    t.publish(exchange, "", "empty key")
    return {"get": bodies(channel.drain("")), "purge": channel.attempt("queue.purge"),
            "consume": channel.attempt("basic.consume"), "delete": channel.attempt("queue.delete"),
            "exists": t.queue_exists(t.name("q"))}


@case()
def reserved_prefix(t):
    """Clients cannot create a queue whose name begins with "amq."."""
    return {"declare": t.attempt("queue.declare", queue="amq." + t.name("q"), durable=True),
            "passive": t.attempt("queue.declare", queue="amq." + t.name("q"), passive=True)}


@case()
def line_breaks_are_removed_from_names(t):
    """RabbitMQ removes CR and LF from a declared name, but not from a routing key."""
    queue = t.queue("a\r\nb\n")
    t.publish("", t.name("ab"), "clean key")
    t.publish("", t.name("a\r\nb\n"), "original key")
    return {"name": queue, "bodies": bodies(t.drain(queue)),
            "passive with the original name": t.attempt("queue.declare", queue=t.name("a\r\nb\n"), passive=True)}


@allow("*", "channel.close 406 queue.declare: *", "Quorate requires UTF-8 names without control characters.")
@case()
def names_that_are_not_text(t):
    """The name contains a control character, or a byte that is not valid in UTF-8."""
    return {"tab": t.try_queue("a\tb"), "invalid UTF-8": t.try_queue("a\udcffb")}


@case()
def missing_queue(t):
    """Each method reports itself as the cause. Qpid also refused queue.delete.

    Source: spring-projects/spring-boot#7018.
    """
    queue = t.name("missing")
    return {"passive": t.attempt("queue.declare", queue=queue, passive=True),
            **{method: t.attempt(method, queue=queue)
               for method in ("queue.purge", "basic.get", "basic.consume", "queue.delete")}}


@case(BOTH)
def message_count_excludes_unacked_messages(t):
    """KEDA scales by this count, which covers ready messages only. Source: kedacore/keda#5050."""
    queue, channel = t.fill(t.queue(), 5), t.other()
    channel.qos(2)
    channel.consume(queue)
    channel.deliveries(2)
    return {"counts": t.eventually(lambda: t.counts(queue), [3, 1])}


@case()
def message_count_is_exact_after_confirms(t):
    """A confirmed message is counted at once, also on another connection."""
    queue, other, counts = t.queue(), t.other(), []
    for _ in range(5):
        t.fill(queue, 10)
        counts.append(other.call("queue.declare", queue=queue, durable=True).message_count)
    return {"counts": counts}


@case(BOTH)
def redeclare_adds_a_known_argument(t):
    """The arguments that the queue type knows must be equal."""
    t.queue()
    arguments = {"x_message_ttl": 1000, "x_expires": 60_000, "x_max_length": 5, "x_max_length_bytes": 500,
                 "x_overflow": "reject-publish", "x_dead_letter_exchange": "dlx", "x_single_active_consumer": True,
                 "x_max_priority": 5, "x_delivery_limit": 5}
    return {key: t.try_queue(**{key: value}) for key, value in arguments.items()}


@case(BOTH)
def redeclare_ignores_unknown_arguments(t):
    """LavinMQ compares the whole table of arguments. Source: cloudamqp/lavinmq#2193."""
    t.queue(x_custom="a")
    return {"changed": t.try_queue(x_custom="b"), "omitted": t.try_queue(), "added": t.try_queue(x_ha_policy="all")}


@case(BOTH)
def redeclare_with_another_integer_type(t):
    """Clients in different languages encode the same number with different types."""
    t.queue(x_message_ttl=Field("I", 100))
    return {tag: t.try_queue(x_message_ttl=Field(tag, 100)) for tag in "bBsuil"}


@allow("*quorum*", "ok", "In Quorate, a missing x-queue-type equals both classic and quorum.")
@case()
def redeclare_with_and_without_the_queue_type(t):
    """No type means classic. RabbitMQ once refused the explicit form. Source: rabbitmq/rabbitmq-common#341."""
    t.queue("implicit")
    t.queue("classic", x_queue_type="classic")
    t.queue("quorum", x_queue_type="quorum")
    return {"none, then classic": t.try_queue("implicit", x_queue_type="classic"),
            "classic, then none": t.try_queue("classic"),
            "none, then quorum": t.try_queue("implicit", x_queue_type="quorum"),
            "quorum, then none": t.try_queue("quorum")}


@case(BOTH)
def arguments_out_of_range(t):
    """An invalid argument closes the channel and creates no queue."""
    arguments = [("x_message_ttl", -1), ("x_expires", 0), ("x_max_length", -1), ("x_max_length_bytes", -1),
                 ("x_queue_type", "nonsense")]
    seen = {f"{key} {value}": t.try_queue(**{key: value}) for key, value in arguments}
    return seen | {"exists": t.queue_exists(t.name("q"))}


@case(BOTH)
def flags_that_depend_on_the_queue_type(t):
    """Quorum queues must be durable and shared."""
    return {"transient": t.try_queue("a", durable=False), "exclusive": t.try_queue("b", exclusive=True),
            "auto_delete": t.try_queue("c", auto_delete=True)}


@case()
def transient_shared_queue(t):
    """Celery declares such queues, and RabbitMQ 4.3 refuses them by default. Source: celery/kombu#2237."""
    queue, consumer = t.queue(durable=False, auto_delete=True), t.other()
    consumer.consume(queue)
    t.publish("", queue)
    return {"bodies": bodies(consumer.deliveries(1))}


@case()
def exclusive_queue_belongs_to_the_connection(t):
    """The queue outlives the channel that declared it, and is deleted when the connection closes."""
    channel, queue = t.other(), t.name("q")
    channel.call("queue.declare", queue=queue, exclusive=True, durable=True)
    channel.close()
    seen = {"another channel": channel.connection.channel().attempt("basic.consume", queue=queue),
            "owner redeclares as shared": channel.connection.channel().attempt("queue.declare", queue=queue,
                                                                              durable=True)}
    channel.connection.close()
    return seen | {"exists after close-ok": t.queue_exists(queue)}


@case()
def auto_delete_after_the_last_consumer(t):
    """Only the end of the last consumer deletes the queue. basic.get does not count as a consumer."""
    queue, first, second = t.fill(t.queue(auto_delete=True), 1), t.channel(), t.other()
    getter = t.channel()
    getter.get(queue, no_ack=True)
    getter.close()
    seen = {"after a get": t.queue_exists(queue)}
    first.consume(queue, "c")
    second.consume(queue, "c")
    first.cancel("c")
    seen["one consumer left"] = t.queue_exists(queue)
    second.close()
    return seen | {"no consumer left": t.eventually(lambda: t.queue_exists(queue), False)}


@case(BOTH)
def purge_keeps_unacked_messages(t):
    """queue.purge removes and counts ready messages only."""
    queue = t.fill(t.queue(), 4)
    held = t.ch.get(queue)
    purged = t.ch.call("queue.purge", queue=queue).message_count
    t.ch.nack(held, requeue=True)
    return {"purged": purged, "left": history(t.drain(queue, 1))}


@case()
def conditional_delete(t):
    """if_empty looks at messages, and if_unused looks at consumers."""
    full, used = t.fill(t.queue("full"), 1), t.queue("used")
    t.other().consume(used)
    return {"full, if_empty": t.attempt("queue.delete", queue=full, if_empty=True),
            "used, if_unused": t.attempt("queue.delete", queue=used, if_unused=True),
            "full, if_unused": t.attempt("queue.delete", queue=full, if_unused=True),
            "used, if_empty": t.attempt("queue.delete", queue=used, if_empty=True)}
