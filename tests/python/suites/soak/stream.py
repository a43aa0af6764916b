"""Numbered messages from one publisher to one consumer, and the checks of what arrives."""

import itertools
import secrets
import threading
import time

# Low enough that the nodes and the clients together need only a part of one core.
MESSAGES_PER_S = 5
NUMBER_DIGITS = 10


class Stream:
    """The name is the routing key of the messages, and the name of the queue or MQTT session that receives them."""

    def __init__(self, name, payload_bytes, vhost="/"):
        self.name = name
        # The virtual host of the consumer. All publishers use `/`.
        self.vhost = vhost
        # Messages are confirmed in order, so this is also the number of the next message.
        self.confirmed = 0
        self.is_publishing = True
        self.is_subscribed = False
        self.pause_s_max = 0

        self._filler = secrets.token_hex(payload_bytes)[: payload_bytes - NUMBER_DIGITS].encode()
        self._first_publish_at = None
        self._last_arrival_at = None
        self._lock = threading.Lock()
        self._deliveries = 0
        self._received = set()
        self._numbers_by_position = {}

    def payload(self, number):
        return b"%0*d" % (NUMBER_DIGITS, number) + self._filler

    def next_payload(self):
        """Waits until the first unconfirmed message is due, and returns it. After an outage, the publisher catches up."""
        self._first_publish_at = self._first_publish_at or time.monotonic()
        time.sleep(max(0, self._first_publish_at + self.confirmed / MESSAGES_PER_S - time.monotonic()))
        return self.payload(self.confirmed)

    def confirm(self):
        self.confirmed += 1

    def receive(self, payload, position=None):
        """Records a delivery. Only gRPC reports the position in the queue, which a redelivery keeps."""
        digits = payload[:NUMBER_DIGITS]
        assert digits.isdigit() and int(digits) <= self.confirmed and payload == self.payload(int(digits)), (
            f"{self.name} received {len(payload)} bytes that were not published: {payload[:40]!r}"
        )
        number = int(digits)

        now = time.monotonic()
        self.pause_s_max = max(self.pause_s_max, now - (self._last_arrival_at or now))
        self._last_arrival_at = now

        with self._lock:
            self._deliveries += 1
            self._received.add(number)
            if position is not None:
                first = self._numbers_by_position.setdefault(position, number)
                assert first == number, f"{self.name} received two different messages at position {position}"

    def check_subscribed(self):
        assert self.is_subscribed, f"the consumer of {self.name} has not subscribed"

    def check_arrived(self, count):
        """Checks that the first `count` messages were confirmed and have arrived."""
        assert self.confirmed >= count, f"the publisher of {self.name} is stuck at message {self.confirmed}"

        with self._lock:
            missing = set(range(count)) - self._received
        assert not missing, f"{len(missing)} confirmed messages of {self.name} have not arrived; the first is {min(missing)}"

    def check_stored_once_in_order(self):
        """Checks the content of the consumer's queue. A redelivery after a lost ack is not a second copy."""
        with self._lock:
            stored = [number for _, number in sorted(self._numbers_by_position.items())]

        for expected, number in itertools.zip_longest(range(max(self.confirmed, len(stored))), stored):
            assert number == expected, f"the queue of {self.name} had message {number} in the place of message {expected}"

    def summary(self):
        repeated = self._deliveries - len(self._received)
        return f"{self.name}: all {self.confirmed} messages arrived, {repeated} again; the longest pause was {self.pause_s_max:.1f} s"
