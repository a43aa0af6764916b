"""Connections, sessions and links, and what a server refuses."""

import secrets

from conformance.amqp10.kit import ACCEPTED, BOTH, SETTLED, Composite, Symbol, Typed, address, allow, bodies, case, encode_message
from conformance.amqp10.kit.client import AMQP_HEADER
from conformance.amqp10.kit.links import MIXED, UNSETTLED

SECOND = 1  # The receiver settles only after the sender has settled.
ONLY_THE_LINK = "Quorate ends only the link."


def give_credit(receiver, credit):
    receiver.flow(credit, echo=True)
    receiver.answer()


@case()
def server_identifies_itself(t):
    """RabbitMQ's clients check these properties."""
    remote = t.dial().open().remote
    return {
        "product": remote.properties["product"],
        "version": remote.properties["version"].rpartition(".")[0],
        "has node": type(remote.properties["node"]) is str,
        "keys are symbols": all(isinstance(key, Symbol) for key in remote.properties),
        "capabilities": sorted({"ANONYMOUS-RELAY", "LINK_PAIR_V1_0"} & set(remote.offered_capabilities)),
        "frame size": remote.max_frame_size,
        "channel max": remote.channel_max,
    }


@case()
def login(t):
    """A client that skips SASL receives the header of SASL."""
    wrong, without_sasl = t.dial(), t.dial()
    mechanisms = wrong.start()
    without_sasl.write(AMQP_HEADER)
    return {"plain": "PLAIN" in mechanisms, "wrong password": wrong.login("wrong"), "without SASL": list(without_sasl.read(8))}


@allow("missing", "connection amqp:*", "Quorate says why it closes the connection.")
@case()
def hostname_selects_the_virtual_host(t):
    """Only a hostname that begins with "vhost:" does."""
    hostnames = {"other": "broker.example", "absent": None, "missing": "vhost:missing"}
    
    def begin_session(hostname):
        """A server that refuses a connection still sends its open, and then a close."""
        t.dial().open(hostname=hostname).session()

    return {name: t.outcome(begin_session, hostname) for name, hostname in hostnames.items()}


@case()
def server_sends_heartbeats(t):
    """It honours the client's idle timeout."""
    connection = t.dial().open(idle_time_out=1000)
    return {"received": connection.wait(lambda: connection.heartbeats_received >= 2)}


@case()
def settle_modes_of_a_receiver(t):
    """The server never chooses for each message."""
    queue = t.fill(t.queue(), 3)
    receivers = {
        name: t.receiver(queue, snd_settle_mode=mode)
        for name, mode in [("unsettled", UNSETTLED), ("settled", SETTLED), ("mixed", MIXED)]
    }
    return {name: [receiver.remote.snd_settle_mode, receiver.receive().is_settled] for name, receiver in receivers.items()}


@case()
def unsettled_disposition_is_answered(t):
    """The server applies the outcome, and settles the delivery."""
    queue = t.fill(t.queue(), 1)
    receiver = t.receiver(queue)
    message = receiver.receive()
    receiver.session.settle(message.id, None, ACCEPTED, settled=False)

    is_settled = receiver.wait(lambda: message.id in receiver.session.settled_ids)
    receiver.detach()
    return {"settled": is_settled, "left": bodies(t.receiver(queue).drain())}


@case()
def delivery_count_of_a_sender_wraps(t):
    """The server renews the credit across the end of the range."""
    queue = t.queue()
    sender = t.sender(address("queues", queue), initial_delivery_count=2**32 - 10)
    ids = [sender.transfer(encode_message("m")) for _ in range(1000)]
    return {"outcomes": sorted(set(map(sender.outcome, ids))), "counts": t.counts(queue)}


@case(BOTH)
def session_window_holds_back_transfers(t):
    """The kit fails on a transfer beyond its window."""
    session = t.session(incoming_window=2)
    receiver = session.receiver(address("queues", t.fill(t.queue(), 5)))
    receiver.flow(5)
    first = receiver.take(2)

    session.incoming_window = 3
    session.flow()
    return {"first": bodies(first), "then": bodies(receiver.take(3))}


@case(BOTH)
def receiver_without_credit_holds_back_nothing(t):
    """Settling gives no credit, so the other receiver gets all remaining messages."""
    queue = t.fill(t.queue(), 4)
    idle, busy = t.receiver(queue), t.receiver(queue)
    idle.settle(idle.receive())

    busy.flow(10)
    return {"received": sorted(bodies(busy.take(3))), "idle": bodies(idle.drain(0))}


@case(BOTH)
def receiver_with_priority_is_served_first(t):
    """The link property is the consumer priority of 0-9-1."""
    queue = t.queue()
    low, high = [t.receiver(queue, properties={Symbol("rabbitmq:priority"): Typed("int", priority)}) for priority in (0, 5)]
    give_credit(low, 5)
    give_credit(high, 2)

    # An echo can overtake the credit on its way to the queue. A request on the same connection cannot.
    for receiver in (low, high):
        receiver.session.management.call("GET", address("queues", queue))
    t.fill(queue, 3)
    return {"high": bodies(high.take(2)), "low": bodies(low.take(1))}


@case(BOTH)
def single_active_consumer(t):
    """The second receiver takes over when the first detaches."""
    queue = t.fill(t.queue(x_single_active_consumer=True), 2)
    first, second = t.receiver(queue), t.receiver(queue)
    second.flow(5)
    first.settle(message := first.receive())

    first.detach()
    return {"first": message.text, "second": bodies(second.take(1))}


@allow("outcomes", ["accepted"] + 2 * ["rejected amqp:resource-limit-exceeded"], "Quorate says why it rejects a message.")
@case()
def full_queue_rejects(t):
    """The link stays usable."""
    sender = t.sender(address("queues", t.queue(x_max_length=1, x_overflow="reject-publish")))
    return {"outcomes": [sender.send("m") for _ in range(3)]}


@case()
def unsupported_features(t):
    """Each is refused when the link attaches."""
    path = address("queues", t.queue())
    attempts = {
        "transactions": lambda: t.sender(None, target=Composite("coordinator", capabilities=["amqp:local-transactions"])),
        "resumption": lambda: t.sender(path, unsettled={b"tag": None}),
        "incomplete resumption": lambda: t.sender(path, incomplete_unsettled=True),
        "sender with mode second": lambda: t.sender(path, rcv_settle_mode=SECOND),
        "receiver with mode second": lambda: t.session().receiver(path, rcv_settle_mode=SECOND),
    }
    return {name: t.outcome(attach) for name, attach in attempts.items()}


@case()
def unknown_handle_ends_the_session(t):
    """The connection stays usable."""
    session = t.session()
    session.flow(handle=7, delivery_count=0, link_credit=1)
    return {"flow": session.wait_for_error(), "connection": t.outcome(session.connection.session)}


@allow("*", "link amqp:link:message-size-exceeded", ONLY_THE_LINK)
@case()
def receiver_limits_the_message_size(t):
    """The server does not send a larger message."""
    queue = t.queue()
    t.send(queue, "m" * 2000)
    return {"receive": t.outcome(t.receiver(queue, max_message_size=1000).receive)}


@allow("*", "link amqp:unauthorized-access", ONLY_THE_LINK)
@allow("declare", ["403", "(text)"], "Quorate answers the request instead of ending the session.")
@case(needs_api=True)
def permissions(t):
    """The user has access to the virtual host, but to nothing in it."""
    path = address("queues", t.queue())
    user, password = t.name("user"), secrets.token_hex(16)
    t.api.request("PUT", f"users/{user}", {"password": password, "tags": ""})
    t.api.request("PUT", f"permissions/{{vhost}}/{user}", {"configure": "^$", "write": "^$", "read": "^$"})
    url = f"amqp://{user}:{password}@{t.url.removeprefix('amqp://').rpartition('@')[2]}"

    t.management = t.session(url).management
    return {
        "send": t.result(lambda: t.session(url).sender(path).send("m")),
        "receive": t.outcome(t.session(url).receiver, path),
        "declare": t.result(t.manage, "PUT", path, {}),
    }
