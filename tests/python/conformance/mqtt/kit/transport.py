"""Byte streams to a server: TCP or WebSocket, each with or without TLS."""

import base64
import contextlib
import hashlib
import http.client
import io
import itertools
import os
import socket
import ssl
from typing import NamedTuple
from urllib.parse import urlsplit

from .wire import ProtocolError, encode_integer

TIMEOUT_S = 10  # The longest wait for something that must arrive. Only a failing case waits this long.
DEFAULT_PORTS = {"mqtt": 1883, "mqtts": 8883, "ws": 80, "wss": 443}


class Options(NamedTuple):
    tls: ssl.SSLContext | None = None  # Replaces the system's authorities, and can have a client certificate.
    origin: str | None = None  # The page for which a browser would open the WebSocket.


def open_transport(url, options):
    parts = urlsplit(url)
    return WebSocket(parts, options) if parts.scheme in ("ws", "wss") else Tcp(parts, options)


class Tcp:
    def __init__(self, url, options):
        self.socket = socket.create_connection((url.hostname, url.port or DEFAULT_PORTS[url.scheme]), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if url.scheme in ("mqtts", "wss"):
            context = options.tls or ssl.create_default_context()
            self.socket = context.wrap_socket(self.socket, server_hostname=url.hostname)

    def write(self, data):
        self.socket.settimeout(TIMEOUT_S)
        # If the server has closed the socket, the next read reports it.
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            self.socket.sendall(data)

    def read(self, timeout):
        """Returns some bytes. Raises TimeoutError, or EOFError if the server has closed the connection."""
        self.socket.settimeout(timeout)
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            if data := self.socket.recv(1 << 18):
                return data
        raise EOFError("the server closed the connection")

    def close(self):
        self.socket.close()


class WebSocket:
    """The client side of RFC 6455. Each write is one binary frame."""

    OPCODES = {"continuation": 0, "text": 1, "binary": 2, "close": 8, "ping": 9, "pong": 10}
    KINDS = {opcode: kind for kind, opcode in OPCODES.items()}
    ACCEPT_SUFFIX = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"

    def __init__(self, url, options):
        self.tcp = Tcp(url, options)
        self.buffer = bytearray()
        self.pongs = []
        self.subprotocol = self._upgrade(url, options.origin)["Sec-WebSocket-Protocol"]

    def write(self, data, kind="binary", is_final=True):
        if len(data) < 126:
            length = bytes([0x80 | len(data)])
        elif len(data) < 65536:
            length = b"\xfe" + encode_integer(len(data), 2)
        else:
            length = b"\xff" + encode_integer(len(data), 8)

        mask = os.urandom(4)
        masked = bytes(byte ^ key for byte, key in zip(data, itertools.cycle(mask)))
        self.tcp.write(bytes([is_final << 7 | self.OPCODES[kind]]) + length + mask + masked)

    def read(self, timeout):
        """Returns the data of the next frame. A control frame has none."""
        kind, data = self._read_frame(timeout)
        if kind in ("binary", "continuation"):
            return data

        if kind == "ping":
            self.write(data, "pong")
        elif kind == "pong":
            self.pongs.append(data)
        elif kind == "close":
            raise EOFError("the server closed the connection")
        else:
            raise ProtocolError(f"a WebSocket frame of the kind {kind}")
        return b""

    def close(self):
        self.tcp.close()

    def _upgrade(self, url, origin):
        """Performs the opening handshake, and returns the headers of the response."""
        key = base64.b64encode(os.urandom(16))
        request = [f"GET {url.path or '/'} HTTP/1.1", f"Host: {url.netloc.rpartition('@')[2]}", "Upgrade: websocket",
                   "Connection: Upgrade", f"Sec-WebSocket-Key: {key.decode()}", "Sec-WebSocket-Version: 13",
                   "Sec-WebSocket-Protocol: mqtt", *([f"Origin: {origin}"] if origin else []), "", ""]
        self.tcp.write("\r\n".join(request).encode())

        while b"\r\n\r\n" not in self.buffer:
            self.buffer += self.tcp.read(TIMEOUT_S)
        response = io.BytesIO(self.buffer)
        status = response.readline()
        headers = http.client.parse_headers(response)
        del self.buffer[:response.tell()]

        accept = base64.b64encode(hashlib.sha1(key + self.ACCEPT_SUFFIX).digest()).decode()
        if status.split()[1] != b"101" or headers["Sec-WebSocket-Accept"] != accept:
            raise ProtocolError(f"the WebSocket handshake failed: {status!r}")
        return headers

    def _read_frame(self, timeout):
        self._fill(2, timeout)
        kind = self.KINDS.get(self.buffer[0] & 15)
        start = {126: 4, 127: 10}.get(self.buffer[1], 2)

        self._fill(start, timeout)
        end = start + (int.from_bytes(self.buffer[2:start], "big") if start > 2 else self.buffer[1])

        self._fill(end, timeout)
        data = bytes(self.buffer[start:end])
        del self.buffer[:end]
        return kind, data

    def _fill(self, size, timeout):
        while len(self.buffer) < size:
            self.buffer += self.tcp.read(timeout)
