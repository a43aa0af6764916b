"""A request that closely follows other work."""

import pytest

from suites.amqp.clients import wait_for_lengths


@pytest.mark.parametrize("step", ["delete", "unbind"])
def test_dead_letters_pass_a_route_before_it_is_removed(admin, open_channel, cleanup, step):
    admin.put("vhosts/races")
    cleanup.callback(admin.call, "DELETE", "vhosts/races")
    channel = open_channel(admin, "races")
    channel.exchange_declare("bridge", "fanout")
    channel.queue_declare("old", durable=True, arguments={"x-dead-letter-exchange": "bridge"})
    channel.queue_declare("new", durable=True)
    channel.queue_bind("new", "bridge")

    for _ in range(20):
        channel.basic_publish("", "old", bytes(1_000_000))
        channel.basic_get("old")
    channel.basic_nack(multiple=True, requeue=False)
    channel.queue_delete("old", if_empty=True)
    channel.exchange_delete("bridge") if step == "delete" else channel.queue_unbind("new", "bridge")

    wait_for_lengths(channel, {"new": 20})
