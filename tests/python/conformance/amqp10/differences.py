"""The intended differences between Quorate and RabbitMQ that random programs meet.

The programs use no bare addresses, and `modified` has no annotations in them. The cases cover those two differences.
"""


def is_rabbitmq(connection):
    """Quorate announces the product RabbitMQ for the sake of clients, and gives its own name as the platform."""
    return "Quorate" not in connection.remote.properties.get("platform", "Quorate")


def can_abort(is_rabbitmq):
    """RabbitMQ ignores the flag `aborted`. It receives no such transfer, and Quorate must behave as if it had received none."""
    return not is_rabbitmq


def outcome(outcome, is_rabbitmq):
    """Returns a publisher's outcome as Quorate gives it. RabbitMQ does not say that a full queue is the cause of a rejection."""
    return "rejected amqp:resource-limit-exceeded" if is_rabbitmq and outcome == "rejected" else outcome


def delivery_count(message, queue_type, releases, is_rabbitmq):
    """Returns the count as RabbitMQ gives it, or None if it cannot be compared."""
    count = message.header.delivery_count or 0

    # RabbitMQ's classic queue counts no deliveries.
    if queue_type == "classic":
        return None
    # Quorate also counts `released`, `modified` without `delivery-failed`, and the detach of a link.
    return count if is_rabbitmq else count - releases
