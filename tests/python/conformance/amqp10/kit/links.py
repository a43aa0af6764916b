"""The client's ends of links. They count credit, and fail if the server exceeds it."""

import itertools

from conformance.amqp.kit.client import Closed, ProtocolError

from .codec import Composite, Symbol
from .messages import Message, encode_message

SENDER, RECEIVER = False, True  # Roles.
UNSETTLED, SETTLED, MIXED = range(3)  # Settle modes of a sender.
SERIAL_NUMBERS = 2**32

ACCEPTED = Composite("accepted")
REJECTED = Composite("rejected")
RELEASED = Composite("released")


def modified(**fields):
    return Composite("modified", **fields)


def describe_error(scope, error):
    """Returns a text such as "link amqp:not-found". Descriptions differ between servers, so it has none."""
    return f"{scope} {error.condition}" if error else scope


class Endpoint:
    """A connection, a session or a link."""

    def __init__(self, parent):
        self.parent = parent
        self.remote = None  # The server's open, begin or attach.
        self.ending = None  # The server's close, end or detach.

    def wait(self, condition):
        """Reads frames until the function returns a true value, and returns that value.

        Raises Closed if the server ends this endpoint or its parents first, and TimeoutError after the deadline.
        """
        result = self.parent.wait(lambda: condition() or self.ending)
        if result is self.ending:
            raise self.closed()
        return result

    def wait_for_error(self):
        """Returns how the server ends this endpoint or one of its parents."""
        try:
            self.wait(lambda: False)
        except Closed as error:
            return str(error)

    def closed(self):
        """Returns an exception such as Closed("link amqp:not-found"). Descriptions differ, so they are only a note."""
        scope = {"detach": "link", "end": "session", "close": "connection"}[self.ending.kind]
        error = Closed(describe_error(scope, self.ending.error))
        error.add_note(repr(self.ending))
        return error


class Link(Endpoint):
    def __init__(self, session, role, name=None, **fields):
        super().__init__(session)
        self.session = session
        self.handle = next(session.handles)
        self.name = name or f"link-{session.channel}-{self.handle}"
        self.role = role
        self.delivery_count = fields.get("initial_delivery_count")
        self.credit = 0

        session.links[self.name, role] = self
        session.send("attach", name=self.name, handle=self.handle, role=role, **fields)

        # A server refuses a link with an attach that lacks its terminus, followed by a detach.
        self.wait(lambda: self.remote and (self.remote.source if role == RECEIVER else self.remote.target))

    def detach(self):
        self.session.send("detach", handle=self.handle, closed=True)
        self.session.wait(lambda: self.ending)


class Sender(Link):
    def __init__(self, session, address, **fields):
        defaults = {"source": Composite("source"), "target": Composite("target", address=address), "initial_delivery_count": 0}
        super().__init__(session, SENDER, **defaults | fields)

    def send(self, text=None, **sections):
        """Sends a message, and returns its outcome."""
        return self.outcome(self.transfer(encode_message(text, **sections)))

    def transfer(self, payload, settled=False, frame_bytes=60_000, aborted=False):
        """Sends an encoded message as soon as the link has credit. Returns its delivery ID."""
        self.wait_for_credit()
        self.credit -= 1
        self.delivery_count = (self.delivery_count + 1) % SERIAL_NUMBERS

        delivery_id = next(self.session.delivery_ids)
        fields = {"delivery_id": delivery_id, "delivery_tag": delivery_id.to_bytes(4), "message_format": 0, "settled": settled}
        for start in range(0, len(payload), frame_bytes):
            end = start + frame_bytes
            self.send_part(payload[start:end], more=aborted or end < len(payload), **fields)
            fields = {}

        if aborted:
            self.send_part(b"", aborted=True)
        return delivery_id

    def wait_for_credit(self):
        self.wait(lambda: self.credit > 0)
        return self.credit

    def send_part(self, payload, **fields):
        """Sends one transfer frame as soon as the session's window allows it. Ignores the link's credit."""
        self.wait(lambda: self.session.next_outgoing_id < self.session.outgoing_limit)
        self.session.next_outgoing_id += 1
        self.session.send("transfer", payload, handle=self.handle, **fields)

    def outcome(self, delivery_id):
        """Returns a text such as "accepted" or "rejected amqp:not-found"."""
        state = self.wait(lambda: self.session.outcomes.get(delivery_id))
        return describe_error(state.kind, state.fields.get("error"))

    def on_flow(self, flow):
        in_flight = (self.delivery_count - flow.delivery_count) % SERIAL_NUMBERS
        self.credit = flow.link_credit - in_flight


class Receiver(Link):
    def __init__(self, session, address, **fields):
        self.inbox = []  # Messages that no call has taken yet.
        self.flows = []
        self._parts = []

        defaults = {"source": Composite("source", address=address), "target": Composite("target")}
        super().__init__(session, RECEIVER, **defaults | fields)
        self.delivery_count = self.remote.initial_delivery_count

    def flow(self, credit, **flags):
        self.credit = credit
        self.flows.clear()
        self.session.flow(handle=self.handle, delivery_count=self.delivery_count, link_credit=credit, **flags)

    def answer(self):
        """Returns the server's answer to the last flow, which must have had `echo` or `drain`."""
        return self.wait(lambda: self.flows)[-1]

    def take(self, count):
        """Waits for this many messages, without giving credit."""
        self.wait(lambda: len(self.inbox) >= count)
        messages, self.inbox = self.inbox[:count], self.inbox[count:]
        return messages

    def receive(self):
        """Gives one credit, and waits for a message."""
        self.flow(1)
        return self.take(1)[0]

    def drain(self, credit=1000):
        """Returns the messages that are available now."""
        self.flow(credit, drain=True)
        self.answer()
        return self.take(len(self.inbox))

    def settle(self, message, state=ACCEPTED):
        self.session.settle(message.id, message.id, state)

    def on_flow(self, flow):
        self.flows.append(flow)
        if flow.drain and flow.link_credit == 0:
            self.delivery_count = flow.delivery_count
            self.credit = 0

    def on_transfer(self, transfer, payload):
        self._parts.append((transfer, payload))
        if transfer.more:
            return
        if self.credit == 0:
            raise ProtocolError(f"a delivery exceeds the credit of {self.name}")

        self.credit -= 1
        self.delivery_count = (self.delivery_count + 1) % SERIAL_NUMBERS

        first, _ = self._parts[0]
        self.inbox.append(Message(b"".join(part for _, part in self._parts), first.delivery_id, bool(first.settled)))
        self._parts = []


class Management:
    """The pair of links to the management node."""

    def __init__(self, session):
        shared = {"name": "management", "snd_settle_mode": SETTLED, "properties": {Symbol("paired"): True}}
        shared |= {kind: Composite(kind, address="/management") for kind in ("source", "target")}
        self.sender = session.sender(None, **shared)
        self.receiver = session.receiver(None, **shared)
        self._ids = itertools.count()

    def request(self, method, path, body=None):
        """Returns the response. Its subject is the status."""
        properties = {"message_id": f"request-{next(self._ids)}", "to": path, "subject": method, "reply_to": "$me"}
        if not self.receiver.credit:
            self.receiver.flow(100)
        self.sender.transfer(encode_message(properties=properties, value=body), settled=True)

        (response,) = self.receiver.take(1)
        if response.properties.correlation_id != properties["message_id"]:
            raise ProtocolError(f"the response to {properties} has {response.properties}")
        return response

    def call(self, method, path, body=None):
        """Sends a request that must succeed, and returns the body of the response."""
        response = self.request(method, path, body)
        assert response.properties.subject.startswith("2"), f"{method} {path} answered {response.show()}"
        return response.value
