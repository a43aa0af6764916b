"""Logs in with RabbitMQ's three clients on the port with TLS: with a password, a client certificate and tokens.

The arguments of a program are the method, the broker's URL and the URL of a token endpoint. It finds the certificates in its
directory. With tokens, it refreshes them until the first one has expired. It then publishes a message with the user ID `admin`,
which the broker refuses from any other user, and prints the outcome.
"""

import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from support.ports import free_ports

from . import brokers, programs

# On a busy machine, the Java client needs several seconds to connect after it has fetched a token.
# Login.java waits a little longer than its lifetime.
TOKEN_LIFETIMES_S = {"python": 5, "go": 5, "java": 20}
CLIENTS = {
    "python": lambda: programs.python(programs.CLIENTS / "python/login.py"),
    "go": lambda: programs.go("login"),
    "java": lambda: programs.java("Login"),
}


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=brokers.NAMES)
def broker(request, cluster):
    with brokers.start(request.param, cluster) as broker:
        yield broker


@pytest.fixture(scope="module")
def certificates(cluster):
    """Returns the directory of the certificates, after adding the format that Java reads."""
    command = "openssl pkcs12 -export -in admin.crt -inkey admin.key -out admin.p12 -passout pass:admin"
    subprocess.run(command.split(), cwd=cluster.directory, check=True)
    return cluster.directory


@pytest.fixture(scope="module")
def token_url(cluster):
    """Runs an OAuth 2.0 token endpoint that accepts every request. The path is the name of the client."""

    class Endpoint(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            lifetime_s = TOKEN_LIFETIMES_S[self.path.removeprefix("/")]
            claims = f"--issuer ops --audience quorate --subject admin --role admin --valid {lifetime_s}s"
            token = cluster.run_offline(f"token create --key-file issuer.pem {claims}").strip()

            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps({"access_token": token, "expires_in": lifetime_s}).encode())

    with HTTPServer(("127.0.0.1", next(free_ports())), Endpoint) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize("method", ["password", "certificate", "token"])
@pytest.mark.parametrize("client", ["python", *(pytest.param(name, marks=pytest.mark.slow) for name in ("go", "java"))])
def test_client_logs_in(broker, client, method, cluster, certificates, token_url, tmp_path):
    if (broker.name, client, method) == ("rabbitmq", "python", "password"):
        pytest.xfail("RabbitMQ offers EXTERNAL to clients without a certificate, and Proton then always chooses it")

    credentials = f"admin:{cluster.password}@" if method == "password" else ""
    url = f"amqps://{credentials}localhost:{broker.tls_port}"

    command = [*CLIENTS[client](), method, url, f"{token_url}/{client}"]
    assert programs.run(command, tmp_path / client, cwd=certificates) == ["accepted"]
