"""Checks the files that `quorate cluster init`, `init-node` and `renew-certificates` write."""

import pathlib
import shutil
import subprocess
import tempfile
import tomllib
import unittest

import binary
import render

HOSTS = [f"quorate-{node}.internal" for node in (1, 2, 3)]


@unittest.skipUnless(shutil.which("openssl"), "openssl is not installed: the files of `cluster init` were not checked")
class Init(unittest.TestCase):
    def setUp(self):
        self.root = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.directory = self.root / "cluster"
        self.cluster("init", *HOSTS, "--alias=broker.example")

    def test_configuration_equals_the_example(self):
        example = tomllib.loads((render.DEPLOY / "quorate.toml").read_text())
        self.assertEqual(self.config(1), example | {"join": False})

    def test_each_node_has_its_own_id_and_certificate(self):
        for node, host in enumerate(HOSTS, start=1):
            self.assertEqual(self.config(node)["node"], node)
            self.assertEqual([name for name in HOSTS if self.is_valid(node, name)], [host])

    def test_secrets_are_private_and_no_node_gets_the_key_of_the_ca(self):
        for pattern in ["cluster", "node-*", "*.key", "admin-password"]:
            self.assertEqual({path.stat().st_mode & 0o077 for path in self.root.rglob(pattern)}, {0}, pattern)

        key = (self.directory / "ca.key").read_text()
        self.assertEqual([path.name for path, text in self.files().items() if key in text], ["ca.key"])

    def test_added_node_joins_through_the_remaining_nodes(self):
        shutil.rmtree(self.directory / "node-3")
        self.cluster("init-node", "4", "fd00::4")

        config = self.config(4)
        self.assertTrue(config["join"])
        self.assertEqual(config["peers"], self.config(1)["peers"][:2])
        self.assertEqual(config["listen"]["peer"], "[::]:7421")
        self.assertEqual(config["auth"], {"enabled": True})
        self.assertTrue(self.is_valid(4, "fd00::4", "-verify_ip"))

    def test_node_that_is_added_after_a_promotion_joins_through_the_standby(self):
        self.cluster("init-node", "9", "standby.internal", "--standby")
        self.assertTrue(self.config(9)["standby"] and self.config(9)["join"])
        self.assertEqual(self.config(9)["peers"], self.config(1)["peers"])

        self.cluster("init-node", "10", "new.internal")
        self.assertIn("9=standby.internal:7421", self.config(10)["peers"])
        self.assertNotIn("standby", self.config(10))

    def test_renewal_replaces_only_certificates_and_keys_and_keeps_the_names(self):
        before = self.files()
        self.cluster("renew-certificates")

        changed = [path.name for path, text in self.files().items() if before.get(path) != text]
        self.assertCountEqual(changed, ["node.crt", "node.key"] * len(HOSTS))
        for name in [HOSTS[1], "broker.example", "localhost"]:
            self.assertTrue(self.is_valid(2, name), name)

    def test_refused_command_changes_nothing(self):
        before = self.files()
        for words in ["init other", "init-node 3 other", "init-node 0 other", f"init-node 4 {HOSTS[0]}"]:
            self.cluster(*words.split(), status=2)

        self.directory = self.root / "missing"
        for words in ["init a b A", "init a:7411", "init-node 4 other", "renew-certificates"]:
            self.cluster(*words.split(), status=2)

        self.assertEqual(self.files(), before)

    def cluster(self, *arguments, status=0):
        actual, output = binary.run("cluster", *arguments, f"--dir={self.directory}")
        self.assertEqual(actual, status, output)

    def config(self, node):
        """Returns a node's configuration, after checking that the binary accepts it."""
        path = self.directory / f"node-{node}" / "quorate.toml"
        status, output = binary.run("serve", f"--config={path}", "--print-config")
        self.assertEqual(status, 0, output)
        return tomllib.loads(path.read_text())

    def files(self):
        return {path: path.read_text() for path in self.root.rglob("*") if path.is_file()}

    def is_valid(self, node, name, option="-verify_hostname"):
        """Whether OpenSSL accepts a node's certificate for a name, from both a server and a client."""
        verify = ["openssl", "verify", "-x509_strict", "-CAfile", "ca.crt", option, name, "-purpose"]
        commands = [[*verify, purpose, f"node-{node}/node.crt"] for purpose in ("sslserver", "sslclient")]
        return all(subprocess.run(command, cwd=self.directory, capture_output=True).returncode == 0 for command in commands)


if __name__ == "__main__":
    unittest.main()
