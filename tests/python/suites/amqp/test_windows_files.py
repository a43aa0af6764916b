"""A node and its client read their passwords, keys and definitions from files that Windows has saved."""

import json
import subprocess

import pytest

from support.text import assert_line_with
from support.waiting import eventually

from .test_image import Container

OPENSSL = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=node -keyout tls.key -out tls.crt"
    " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
)


@pytest.fixture
def container(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Container(tmp_path, "node")


def quorate(container, words):
    result = container.run([container.command[0], *words.split()])
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_node_and_client_read_files_with_a_mark(container, tmp_path, encoding):
    subprocess.run(OPENSSL.split(), capture_output=True, check=True)
    quorate(container, "token keys --key-file signing.key --jwks-file jwks")
    token = quorate(container, "token create --key-file signing.key --issuer i --audience a --subject ann --role admin")

    texts = {name: (tmp_path / name).read_text() for name in ["tls.crt", "tls.key", "jwks"]}
    texts |= {"token": token, "password": "correct-horse\n", "definitions": json.dumps({"vhosts": [{"name": "shop"}]})}
    for name, text in texts.items():
        (tmp_path / name).write_text(text, encoding, newline="\r\n")
    (tmp_path / "typed").write_text("correct-horse")

    container.command += ["--tls-client-cert=tls.crt", "--tls-client-key=tls.key", "--definitions-file=definitions"]
    container.command += ["--auth-jwks-file=jwks", "--auth-jwt-issuer=i", "--auth-jwt-audience=a"]
    with container.ready({"QUORATE_AUTH_ADMIN_PASSWORD_FILE": "password"}):
        for login in ["--user admin --password-file typed", "--token-file token"]:
            assert "shop" in quorate(container, f"vhost list --nodes 127.0.0.1:{container.ports['client']} --ca tls.crt {login}")


def test_bundle_of_files_with_a_mark_keeps_all_certificates(container, tmp_path):
    bundle = b""
    for _ in range(2):
        subprocess.run(OPENSSL.split(), capture_output=True, check=True)
        bundle += (tmp_path / "tls.crt").read_text().encode("utf-8-sig")
    (tmp_path / "bundle.crt").write_bytes(bundle)
    (tmp_path / "password").write_text("correct-horse")

    container.command += ["--tls-client-cert=tls.crt", "--tls-client-key=tls.key"]
    with container.ready({"QUORATE_AUTH_ADMIN_PASSWORD_FILE": "password"}):
        node = f"127.0.0.1:{container.ports['client']}"
        assert "/" in quorate(container, f"vhost list --nodes {node} --ca bundle.crt --user admin --password-file password")


def test_first_password_with_a_trailing_space_is_refused(container, tmp_path):
    (tmp_path / "password").write_text("correct-horse \n")

    with container.started({"QUORATE_AUTH_ADMIN_PASSWORD_FILE": "password"}):
        eventually(lambda: assert_line_with(container.log.read_text(), "not ready", "white space"))
