"""A web server that records the requests of a webhook, and answers as a test tells it to."""

import contextlib
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from support.waiting import eventually


class Request(NamedTuple):
    at: float
    path: str
    headers: dict
    body: bytes
    client_port: int


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = Request(time.monotonic(), self.path, headers, body, self.client_address[1])
        self.server.requests.append(request)

        with contextlib.suppress(OSError):
            self.server.answer(self, request)

    def reply(self, status, headers=None, body=b""):
        self.send_response(status)
        for name, value in ({"Content-Length": len(body)} | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments):
        pass


class Receiver(ThreadingHTTPServer):
    """`answer` takes a Handler and a Request. `certificate` is the common start of the paths of a certificate and its key."""

    request_queue_size = 128

    def __init__(self, answer, certificate=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.answer = answer
        self.requests = []
        self.url = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server_port}"

        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(f"{certificate}.crt", f"{certificate}.key")
            self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def wait_for(self, count):
        """Returns the first `count` requests."""

        def check():
            assert len(self.requests) >= count, f"{len(self.requests)} of {count} requests have arrived"
            return self.requests[:count]

        return eventually(check)

    def handle_error(self, _request, _address):
        """Nodes drop their connections on purpose."""

    def close(self):
        self.shutdown()
        self.server_close()
