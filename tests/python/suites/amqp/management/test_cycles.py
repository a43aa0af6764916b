"""A delivery limit loses no message, also if the dead-letter exchange leads back to the queue."""

import pytest

from suites.amqp.clients import length
from support.waiting import eventually


@pytest.mark.parametrize("entry", ["work", "retry"])
def test_message_at_its_delivery_limit_is_kept_instead_of_dropped_as_a_cycle(admin, open_channel, cleanup, entry):
    admin.put("vhosts/cycles")
    cleanup.callback(admin.call, "DELETE", "vhosts/cycles")
    channel = open_channel(admin, "cycles")
    work = {"x-queue-type": "quorum", "x-delivery-limit": 0}
    channel.queue_declare("work", durable=True, arguments=work | dead_letters_to("retry"))
    channel.queue_declare("retry", durable=True, arguments={"x-message-ttl": 10} | dead_letters_to("work"))
    channel.basic_publish("", entry, "job")

    def check_is_ready():
        assert length(channel, "work") == 1

    def check_is_kept():
        queue = admin.get("queues/cycles/work")
        assert (queue["messages_ready"], queue["messages_dead"]) == (0, 1)
        assert "max_attempts" in admin.command("queue peek work --state=dead -p cycles --output=json")

    # A message that fails again after its redrive is kept again.
    for _ in range(2):
        eventually(check_is_ready)
        method, _, body = channel.basic_get("work")
        assert body == b"job"

        channel.basic_reject(method.delivery_tag, requeue=True)
        eventually(check_is_kept)
        admin.command("redrive work -p cycles --yes")


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}
