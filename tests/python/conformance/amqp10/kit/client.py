"""A blocking AMQP 1.0 client that exposes every frame and sends whatever a test asks for."""

import contextlib
import functools
import io
import itertools
import socket
import struct
import time
from urllib.parse import quote, unquote, urlsplit

from conformance.amqp.kit.client import TIMEOUT_S, Closed, ProtocolError

from .codec import Composite, decode, encode
from .links import RECEIVER, Endpoint, Management, Receiver, Sender

SASL_HEADER = b"AMQP\x03\x01\x00\x00"
AMQP_HEADER = b"AMQP\x00\x01\x00\x00"
AMQP_FRAME, SASL_FRAME = 0, 1
# Size, offset of the body in words, type and channel.
FRAME_HEADER = struct.Struct(">IBBH")
WINDOW = 2**30  # More transfers than any test receives.


def address(kind, *names):
    """Returns an address such as /exchanges/orders/eu%2Fwest."""
    return "/".join(["", kind, *(quote(name, safe="") for name in names)])


def encode_frame(body, channel=0, frame_type=AMQP_FRAME):
    return FRAME_HEADER.pack(FRAME_HEADER.size + len(body), 2, frame_type, channel) + body


class Connection(Endpoint):
    """A TCP connection. `open` performs the whole handshake. Tests of the handshake call the single steps instead."""

    def __init__(self, url):
        super().__init__(None)
        self.url = urlsplit(url)
        self.user = unquote(self.url.username or "guest")
        self.socket = socket.create_connection((self.url.hostname, self.url.port or 5672), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sessions = []  # The index is the client's channel.
        self.heartbeats_received = 0
        self._frame_bytes_max = 2**20
        self._remote_channels = {}
        self._buffer = bytearray()

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.drop()

    def start(self):
        """Sends the protocol header, and returns the server's SASL mechanisms."""
        self.exchange_headers(SASL_HEADER)
        return self._read_sasl().mechanisms

    def login(self, password=None):
        """Returns the code of the SASL outcome, which is 0 after a success."""
        response = f"\0{self.user}\0{password or unquote(self.url.password or 'guest')}".encode()
        self.write(encode_frame(encode(Composite("sasl-init", mechanism="PLAIN", initial_response=response)), 0, SASL_FRAME))
        return self._read_sasl().code

    def exchange_headers(self, header):
        self.write(header)
        if (answer := self.read(len(header))) != header:
            raise ProtocolError(f"the server answered {header} with {answer}")

    def open(self, **fields):
        self.start()
        if code := self.login():
            raise Closed(f"sasl {code}")
        self.exchange_headers(AMQP_HEADER)

        vhost = unquote(self.url.path[1:]) or "/"
        self._frame_bytes_max = fields.get("max_frame_size", self._frame_bytes_max)
        self.send(0, Composite("open", **{"container_id": "quorate-tests", "hostname": f"vhost:{vhost}"} | fields))
        self.wait(lambda: self.remote)
        return self

    def session(self, **fields):
        return Session(self, **fields)

    def close(self):
        self.send(0, Composite("close"))
        self.wait_for_error()
        self.drop()

    def drop(self):
        """Closes the socket without a close frame."""
        self.socket.close()

    def send(self, channel, performative, payload=b""):
        self.write(encode_frame(encode(performative) + payload, channel))

    def write(self, data):
        # If the server has closed the socket, the next read reports how.
        with contextlib.suppress(ConnectionError):
            self.socket.sendall(data)

    def read(self, size):
        while len(self._buffer) < size:
            try:
                data = self.socket.recv(1 << 16)
            except ConnectionError:
                data = b""
            if not data:
                raise Closed("socket closed")
            self._buffer += data

        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def wait(self, condition):
        deadline = time.monotonic() + TIMEOUT_S
        while not (result := condition()):
            if self.ending:
                raise self.closed()
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
            self._dispatch(*self._read_frame())
        return result

    def _read_frame(self):
        size, offset, _, channel = FRAME_HEADER.unpack(self.read(FRAME_HEADER.size))
        if size > self._frame_bytes_max:
            raise ProtocolError(f"a frame has {size} bytes")
        return channel, self.read(size - FRAME_HEADER.size)[4 * offset - FRAME_HEADER.size :]

    def _read_sasl(self):
        _, body = self._read_frame()
        return decode(io.BytesIO(body))

    def _dispatch(self, channel, body):
        if not body:
            self.heartbeats_received += 1
            return

        source = io.BytesIO(body)
        frame = decode(source)
        match frame.kind:
            case "open":
                self.remote = frame
            case "close":
                self.ending = frame
            case _:
                if frame.kind == "begin":
                    self._remote_channels[channel] = self.sessions[frame.remote_channel]
                self._remote_channels[channel].on_frame(frame, source.read())


class Session(Endpoint):
    def __init__(self, connection, incoming_window=WINDOW):
        super().__init__(connection)
        self.connection = connection
        self.channel = len(connection.sessions)
        self.handles = itertools.count()
        self.delivery_ids = itertools.count()
        self.links = {}  # By name and role.
        self.outcomes = {}  # The state of each delivery that the server has settled as its receiver.
        self.settled_ids = set()  # The deliveries that the server has settled as their sender.
        self.incoming_window = incoming_window
        self.next_incoming_id = None
        self.next_outgoing_id = 0
        self.outgoing_limit = 0  # The first transfer ID beyond the server's window.
        self._remote_handles = {}

        connection.sessions.append(self)
        self.send("begin", next_outgoing_id=0, incoming_window=incoming_window, outgoing_window=WINDOW)
        self.wait(lambda: self.remote)

    def sender(self, address, **fields):
        return Sender(self, address, **fields)

    def receiver(self, address, **fields):
        return Receiver(self, address, **fields)

    @functools.cached_property
    def management(self):
        return Management(self)

    def send(self, kind, payload=b"", **fields):
        self.connection.send(self.channel, Composite(kind, **fields), payload)

    def flow(self, **link_fields):
        incoming = {"next_incoming_id": self.next_incoming_id, "incoming_window": self.incoming_window}
        self.send("flow", **incoming, next_outgoing_id=self.next_outgoing_id, outgoing_window=WINDOW, **link_fields)

    def settle(self, first, last, state, settled=True):
        self.send("disposition", role=RECEIVER, first=first, last=last, state=state, settled=settled)

    def end(self):
        self.send("end")
        self.connection.wait(lambda: self.ending)

    def on_frame(self, frame, payload):
        match frame.kind:
            case "begin":
                self.remote = frame
                self.next_incoming_id = frame.next_outgoing_id
                self.outgoing_limit = frame.incoming_window
            case "attach":
                self._remote_handles[frame.handle] = self.links[frame.name, not frame.role]
                self._remote_handles[frame.handle].remote = frame
            case "flow":
                self.outgoing_limit = frame.next_incoming_id + frame.incoming_window
                if frame.handle is not None:
                    self._remote_handles[frame.handle].on_flow(frame)
            case "transfer":
                self._on_transfer(frame, payload)
            case "disposition":
                self._on_disposition(frame)
            case "detach":
                self._remote_handles.pop(frame.handle).ending = frame
            case "end":
                self.ending = frame

    def _on_transfer(self, transfer, payload):
        if self.incoming_window == 0:
            raise ProtocolError("a transfer exceeds the session's window")
        self.incoming_window -= 1
        self.next_incoming_id += 1
        self._remote_handles[transfer.handle].on_transfer(transfer, payload)

    def _on_disposition(self, disposition):
        ids = range(disposition.first, (disposition.last or disposition.first) + 1)
        if disposition.role == RECEIVER:
            self.outcomes |= dict.fromkeys(ids, disposition.state)
        else:
            self.settled_ids.update(ids)
