"""Checks the files that `quorate cluster init`, `init-node` and `renew-certificates` write."""

import shutil
import subprocess
import tomllib

import pytest

from . import binary, render

HOSTS = [f"quorate-{node}.internal" for node in (1, 2, 3)]

pytestmark = pytest.mark.needs("openssl")


@pytest.fixture
def directory(tmp_path):
    """The directory that `cluster init` has written."""
    directory = tmp_path / "cluster"
    run_cluster(directory, "init", *HOSTS, "--alias=broker.example")
    return directory


def test_configuration_equals_the_example(directory):
    example = tomllib.loads((render.DEPLOY / "quorate.toml").read_text())
    assert config_of(directory, 1) == example | {"join": False}


def test_each_node_has_its_own_id_and_certificate(directory):
    for node, host in enumerate(HOSTS, start=1):
        assert config_of(directory, node)["node"] == node
        assert [name for name in HOSTS if is_valid(directory, node, name)] == [host]


def test_secrets_are_private_and_no_node_gets_the_key_of_the_ca(directory, tmp_path):
    for pattern in ["cluster", "node-*", "*.key", "admin-password"]:
        assert {path.stat().st_mode & 0o077 for path in tmp_path.rglob(pattern)} == {0}, pattern

    key = (directory / "ca.key").read_text()
    assert [path.name for path, text in files(tmp_path).items() if key in text] == ["ca.key"]


def test_profile_names_all_nodes(directory):
    environment = {"QUORATE_PROFILES_FILE": str(directory / "profiles.toml")}
    result = binary.run("profile", "list", environment=environment)

    assert result.returncode == 0, result.stderr
    assert all(f"{host}:" in result.stdout for host in HOSTS), result.stdout


def test_added_node_joins_through_the_remaining_nodes(directory):
    shutil.rmtree(directory / "node-3")
    run_cluster(directory, "init-node", "4", "fd00::4")

    config = config_of(directory, 4)
    assert config["join"]
    assert config["peers"] == config_of(directory, 1)["peers"][:2]
    assert config["listen"]["peer"] == "[::]:7421"
    assert config["auth"] == {"enabled": True}
    assert is_valid(directory, 4, "fd00::4", "-verify_ip")


def test_node_that_is_added_after_a_promotion_joins_through_the_standby(directory):
    run_cluster(directory, "init-node", "9", "standby.internal", "--standby")
    assert config_of(directory, 9)["standby"] and config_of(directory, 9)["join"]
    assert config_of(directory, 9)["peers"] == config_of(directory, 1)["peers"]

    run_cluster(directory, "init-node", "10", "new.internal")
    assert "9=standby.internal:7421" in config_of(directory, 10)["peers"]
    assert "standby" not in config_of(directory, 10)


def test_renewal_replaces_only_certificates_and_keys_and_keeps_the_names(directory, tmp_path):
    before = files(tmp_path)
    run_cluster(directory, "renew-certificates")

    changed = [path.name for path, text in files(tmp_path).items() if before.get(path) != text]
    assert sorted(changed) == sorted(["node.crt", "node.key"] * len(HOSTS))
    for name in [HOSTS[1], "broker.example", "localhost"]:
        assert is_valid(directory, 2, name), name


def test_refused_command_changes_nothing(directory, tmp_path):
    before = files(tmp_path)
    for words in ["init other", "init-node 3 other", "init-node 0 other", f"init-node 4 {HOSTS[0]}"]:
        run_cluster(directory, *words.split(), status=2)

    directory = tmp_path / "missing"
    for words in ["init a b A", "init a:7411", "init-node 4 other", "renew-certificates"]:
        run_cluster(directory, *words.split(), status=2)

    assert files(tmp_path) == before


def run_cluster(directory, *arguments, status=0):
    result = binary.run("cluster", *arguments, f"--dir={directory}")
    assert result.returncode == status, result.stderr


def config_of(directory, node):
    """Returns a node's configuration, after checking that the binary accepts it."""
    path = directory / f"node-{node}" / "quorate.toml"
    result = binary.run("serve", f"--config={path}", "--print-config")
    assert result.returncode == 0, result.stderr
    return tomllib.loads(path.read_text())


def files(root):
    return {path: path.read_text() for path in root.rglob("*") if path.is_file()}


def is_valid(directory, node, name, option="-verify_hostname"):
    """Whether OpenSSL accepts a node's certificate for a name, from both a server and a client."""
    verify = ["openssl", "verify", "-x509_strict", "-CAfile", "ca.crt", option, name, "-purpose"]
    commands = [[*verify, purpose, f"node-{node}/node.crt"] for purpose in ("sslserver", "sslclient")]
    return all(subprocess.run(command, cwd=directory, capture_output=True).returncode == 0 for command in commands)
