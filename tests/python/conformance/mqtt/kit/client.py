"""A blocking MQTT client that exposes every packet and sends whatever a case asks for."""

import contextlib
import itertools
import time
from urllib.parse import unquote, urlsplit

from .transport import TIMEOUT_S, Options, open_transport
from .wire import (FIRST_ERROR_CODE, MQTT_5, ProtocolError, encode_integer, encode_packet, encode_properties,
                   encode_string, take_packet, to_bytes)

QUIET_S = 0.3  # After a ping, the time during which the client listens for packets that must not arrive.
CLOSE_S = 3  # The longest wait for the server to close the socket after DISCONNECT.
WINDOW_MAX = 20  # The most publishes that `publish_all` has in flight. MQTT 3.1.1 cannot announce a limit.


class Closed(Exception):
    """The server closed the connection."""


class Refused(Exception):
    """The server answered with an error code."""


def payloads(messages):
    return [message.payload.decode(errors="backslashreplace") for message in messages]


def topics(messages):
    """Returns the sorted topic names, because MQTT promises no order between topics."""
    return sorted(message.topic for message in messages)


def describe(messages):
    """Returns a line such as "~/lamp on qos1 retain dup" for each message."""
    return [f"{message.topic} {payload or '(empty)'} qos{message.qos}" + " retain" * message.retain
            + " dup" * message.dup for message, payload in zip(messages, payloads(messages))]


class Client:
    """One connection. In topic names and filters, `~` stands for `root`, which is unique to the running case."""

    def __init__(self, url, version, root, client_id, options=Options()):
        self.url = urlsplit(url)
        self.transport = open_transport(url, options)
        self.version = version
        self.root = root
        self.client_id = client_id
        self.connack = None
        self.inbox = []  # The packets that no call has taken yet.
        self.log = []  # All received packets in order of arrival.
        self.is_closed = False
        self.retained_topics = set()  # For the cleanup.
        self.most_unacked = 0  # The highest number of deliveries that were incomplete at the same time.
        self._unacked_ids = set()
        self._buffer = bytearray()
        self._packet_ids = itertools.cycle(range(1000, 65536))  # Lower identifiers are left to the cases.

    # The connection

    def encode_connect(self, clean=True, keep_alive=0, will=None, protocol="MQTT", level=None, flags=0, **properties):
        flags |= clean << 1
        payload = encode_string(self.client_id)

        if will:
            flags |= 0x04 | will.qos << 3 | will.retain << 5
            payload += encode_properties(self.version, will.properties)
            payload += self._encode_topic(will.topic) + encode_string(will.payload)
            if will.retain:
                self.retained_topics.add(will.topic)
        if self.url.username:
            flags |= 0xC0
            payload += encode_string(unquote(self.url.username)) + encode_string(unquote(self.url.password or ""))

        header = encode_string(protocol) + bytes([level or self.version, flags]) + encode_integer(keep_alive)
        return encode_packet("CONNECT", header + encode_properties(self.version, properties) + payload)

    def connect(self, **options):
        self.write(self.encode_connect(**options))
        self.connack = self.wait("CONNACK")
        if self.connack.code:
            raise Refused(f"CONNACK {self.connack.code:#04x}")
        return self

    @property
    def session_present(self):
        return self.connack.session_present

    def disconnect(self, code=0, **properties):
        """Sends DISCONNECT and lets the server close the socket, so that it has processed all earlier packets."""
        body = bytes([code]) + encode_properties(self.version, properties) if code or properties else b""
        self.write(encode_packet("DISCONNECT", body))
        self.wait_for_close(CLOSE_S)
        self.drop()

    def drop(self):
        """Closes the socket without DISCONNECT."""
        self.is_closed = True
        self.transport.close()

    def ping(self):
        self.write(encode_packet("PINGREQ"))
        self.wait("PINGRESP")

    def status(self):
        """Returns "open" if the server still answers, or else "closed"."""
        with contextlib.suppress(Closed):
            self.ping()
        return self.wait_for_close(QUIET_S)

    def wait_for_close(self, timeout=TIMEOUT_S):
        """Returns "closed", or "open" after the timeout."""
        with contextlib.suppress(Closed):
            self.listen(timeout)
        return "closed" if self.is_closed else "open"

    # Subscribing

    def encode_subscribe(self, *filters, qos=1, no_local=False, retain_as_published=False, retain_handling=0,
                         packet_id=None, **properties):
        """`qos` is one number, or a list with a number for each filter."""
        options = no_local << 2 | retain_as_published << 3 | retain_handling << 4
        levels = qos if isinstance(qos, list) else [qos] * len(filters)

        body = self._encode_id(packet_id) + encode_properties(self.version, properties)
        body += b"".join(self._encode_topic(text) + bytes([options | level]) for text, level in zip(filters, levels))
        return encode_packet("SUBSCRIBE", body)

    def subscribe(self, *filters, **options):
        """Returns the granted QoS of each filter."""
        packet_id = next(self._packet_ids)
        self.write(self.encode_subscribe(*filters, packet_id=packet_id, **options))

        codes = self.wait("SUBACK", packet_id).codes
        if max(codes) >= FIRST_ERROR_CODE:
            raise Refused(f"SUBACK {max(codes):#04x}")
        return codes

    def unsubscribe(self, *filters):
        """Returns the reason code of each filter. MQTT 3.1.1 has none."""
        packet_id = next(self._packet_ids)
        body = encode_integer(packet_id) + encode_properties(self.version, {})
        self.write(encode_packet("UNSUBSCRIBE", body + b"".join(map(self._encode_topic, filters))))
        return self.wait("UNSUBACK", packet_id).codes

    # Publishing

    def encode_publish(self, topic, payload="m", qos=1, retain=False, dup=False, packet_id=None, **properties):
        if retain and topic:
            self.retained_topics.add(topic)

        body = self._encode_topic(topic) + (self._encode_id(packet_id) if qos else b"")
        body += encode_properties(self.version, properties) + to_bytes(payload)
        return encode_packet("PUBLISH", body, dup << 3 | qos << 1 | retain)

    def publish(self, topic, payload="m", qos=1, packet_id=None, release=True, **options):
        """Waits until the server has acknowledged the message. Without `release`, QoS 2 stops after PUBREC."""
        if packet_id is None:
            packet_id = next(self._packet_ids)
        self.write(self.encode_publish(topic, payload, qos, packet_id=packet_id, **options))

        if qos:
            self._wait_for_success("PUBACK" if qos == 1 else "PUBREC", packet_id)
        if qos == 2 and release:
            self.release(packet_id)

    def publish_all(self, messages, **options):
        """Publishes pairs of a topic and a payload with QoS 1, several at a time."""
        messages = iter(messages)
        while batch := list(itertools.islice(messages, self.window())):
            self.write(b"".join(self.encode_publish(topic, payload, **options) for topic, payload in batch))
            for _ in batch:
                self._wait_for_success("PUBACK")

    def window(self):
        """Returns how many publishes may be in flight."""
        return min(WINDOW_MAX, self.connack.properties.get("receive_maximum", WINDOW_MAX))

    def release(self, packet_id):
        """Sends PUBREL, and returns the reason code of PUBCOMP."""
        self.send("PUBREL", packet_id)
        return self.wait("PUBCOMP", packet_id).code

    # Receiving messages

    def message(self):
        """Returns the next message without acknowledging it."""
        return self.wait("PUBLISH")

    def messages(self, at_least=0, ack=True):
        """Waits for this many messages, then listens for surplus ones. Returns all that arrived."""
        messages = []
        with contextlib.suppress(TimeoutError):
            while len(messages) < at_least:
                messages.append(self._take_message(ack))

        self.ping()
        self.listen(QUIET_S)
        surplus = sum(packet.name == "PUBLISH" for packet in self.inbox)
        return messages + [self._take_message(ack) for _ in range(surplus)]

    def messages_slowly(self, at_least):
        """Like `messages`, but acknowledges only when the server has stopped sending."""
        messages = []
        while len(messages) < at_least and (held := self.messages(1, ack=False)):
            for message in held:
                self.ack(message)
            messages += held
        return messages + self.messages()

    def ack(self, message, complete=True):
        """Acknowledges a message as its QoS requires. Without `complete`, QoS 2 stops before PUBCOMP."""
        if message.qos == 1:
            self.send("PUBACK", message.packet_id)
        elif message.qos == 2:
            self.send("PUBREC", message.packet_id)
            self.wait("PUBREL", message.packet_id)
            if complete:
                self.send("PUBCOMP", message.packet_id)

    # Single packets

    def write(self, data):
        self.transport.write(data)

    def send(self, name, packet_id, code=0):
        """Sends PUBACK, PUBREC, PUBREL or PUBCOMP."""
        reason = bytes([code]) if code and self.version == MQTT_5 else b""
        self.write(encode_packet(name, encode_integer(packet_id) + reason))
        if name in ("PUBACK", "PUBCOMP") or code >= FIRST_ERROR_CODE:
            self._unacked_ids.discard(packet_id)

    def wait(self, name, packet_id=None):
        """Takes the first received packet that has this name, and this identifier if one is given."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            for packet in self.inbox:
                if packet.name == name and packet_id in (None, packet.packet_id):
                    self.inbox.remove(packet)
                    return packet
            if not self._receive(deadline):
                raise TimeoutError(f"no {name} within {TIMEOUT_S} s")

    def listen(self, seconds):
        """Receives packets for this long."""
        deadline = time.monotonic() + seconds
        while self._receive(deadline):
            pass

    def received(self, name):
        """Returns all packets with this name that have arrived, including those that were taken."""
        return [packet for packet in self.log if packet.name == name]

    def _receive(self, deadline):
        """Adds one packet to the inbox. Returns False if none arrived before the deadline."""
        while not (packet := take_packet(self._buffer, self.version)):
            if self.is_closed:
                codes = [f"DISCONNECT {packet.code:#04x}" for packet in self.received("DISCONNECT")]
                raise Closed(", ".join(codes) or "socket closed")
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                return False
            try:
                self._buffer += self.transport.read(remaining)
            except TimeoutError:
                return False
            except EOFError:
                self.is_closed = True

        self._accept(packet)
        return True

    def _accept(self, packet):
        if not self.log and packet.name != "CONNACK":
            raise ProtocolError(f"{packet.name} before CONNACK")

        if packet.qos:
            if packet.packet_id in self._unacked_ids and not packet.dup:
                raise ProtocolError(f"a new PUBLISH has the identifier {packet.packet_id}, which is in use")
            self._unacked_ids.add(packet.packet_id)
            self.most_unacked = max(self.most_unacked, len(self._unacked_ids))

        packet.topic = packet.topic.replace(self.root, "~")
        self.inbox.append(packet)
        self.log.append(packet)

    def _take_message(self, ack):
        message = self.message()
        if ack:
            self.ack(message)
        return message

    def _wait_for_success(self, name, packet_id=None):
        code = self.wait(name, packet_id).code
        if code >= FIRST_ERROR_CODE:
            raise Refused(f"{name} {code:#04x}")

    def _encode_id(self, packet_id):
        return encode_integer(next(self._packet_ids) if packet_id is None else packet_id)

    def _encode_topic(self, topic):
        return encode_string(to_bytes(topic).replace(b"~", self.root.encode()))
