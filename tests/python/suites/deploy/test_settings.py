"""Checks that the binary accepts every setting, flag and command that the files in deploy/ use."""

import configparser
import pathlib
import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest

import binary
import consistency
import render
import yaml

ROOT = render.DEPLOY.parent
ALL_FEATURES = {
    "insecure": False,
    "replicas": 5,
    "definitions": {"secret": "quorate-definitions"},
    "links": {"allow": ["rabbitmq.shop.svc:5672", "10.0.0.0/8:*"], "secrets": {"shop": "shop-links"}},
    "networkPolicy": {"egress": [{"ports": [{"port": 5672}]}]},
    "amqp": {"allowPlaintext": True},
    "mqtt": {"allowPlaintext": True},
    "management": {"expose": True, "allowPlaintext": True},
    "config": {"proxy_protocol_from": ["10.0.0.0/24"]},
    "tls": {"enabled": True, "clientCertificates": True},
    "auth": {"enabled": True, "jwksConfigMap": "tokens", "jwtIssuer": "https://issuer", "jwtAudience": "quorate"},
}


def effective_config(environment, config=None, arguments=()):
    """Runs `quorate serve --print-config`. Returns the exit status, the warnings and errors, and the effective configuration."""
    with tempfile.TemporaryDirectory() as directory:
        if config is not None:
            file = pathlib.Path(directory, "quorate.toml")
            file.write_text(config)
            arguments = [*arguments, "--config", str(file)]
        status, output = binary.run("serve", "--print-config", *arguments, environment=environment)
    errors = [line for line in output.splitlines() if line.startswith(("warning:", "error:"))]
    return status, errors, tomllib.loads(output) if status == 0 and not errors else output


class Kubernetes(unittest.TestCase):
    def variants(self):
        for directory, variant in render.variants().items():
            yield directory, consistency.Objects(render.helm(variant.merged()).values())
        everything = render.merge(render.variants()["overlays/three-zones-tls"].merged(), ALL_FEATURES)
        yield "everything", consistency.Objects(render.helm(everything).values())

    def test_settings_of_every_pod_are_valid(self):
        for directory, objects in self.variants():
            config = objects.named("ConfigMap", objects.name)["data"]["quorate.toml"]
            first = len(objects.environment(0)["QUORATE_PEERS"].split(","))
            for ordinal in range(objects.set["spec"]["replicas"]):
                with self.subTest(directory, ordinal=ordinal):
                    # Before Kubernetes 1.35 a pod does not know its zone.
                    environment_vars = objects.environment(ordinal, zone="a" if ordinal else "")
                    status, errors, printed = effective_config(environment_vars, config)
                    self.assertEqual((status, errors), (0, []), printed)
                    self.assertEqual(printed["node"], ordinal + 1)
                    self.assertEqual(len(printed["peers"]), first)
                    defaults = {"dashboard": "127.0.0.1:7441", "amqp": "off", "amqps": "off", "management": "off"}
                    defaults |= {"mqtt": "off", "mqtts": "off"}
                    self.assertEqual(printed["listen"], defaults | objects.config()["listen"])
                    self.assertEqual(printed["advertise"]["client"], environment_vars["QUORATE_ADVERTISE_CLIENT"])

    def test_every_variable_is_a_setting(self):
        for directory, objects in self.variants():
            named = {n for n in objects.env if n.startswith("QUORATE_")}
            with self.subTest(directory):
                self.assertEqual(named - binary.settings(), set())

    def test_prestop_hook_is_a_valid_command(self):
        for directory, objects in self.variants():
            with self.subTest(directory):
                assert_command(self, consistency.drain(objects)[1:])

    def test_probed_http_paths_exist(self):
        served = (ROOT / "crates" / "broker" / "src" / "web" / "monitoring.rs").read_text()
        for page in [*consistency.PROBES.values(), "/metrics"]:
            self.assertIn(f'.route("{page}"', served)

    def test_shutdown_timeout_is_within_stop_seconds(self):
        serve = (ROOT / "crates" / "cli" / "src" / "commands" / "serve.rs").read_text()
        stop = re.search(r"STOP_WITHIN: Duration = Duration::from_millis\(([\d_]+)\)", serve)
        self.assertLessEqual(int(stop[1].replace("_", "")), consistency.STOP_SECONDS * 1000)


def assert_command(case, words):
    """Asserts that the binary accepts a command and its flags, by running it with --help."""
    status, output = binary.run(*words, "--help")
    case.assertEqual(status, 0, f"quorate {' '.join(words)}: {output}")


class Machines(unittest.TestCase):
    def test_example_config_is_valid(self):
        text = (render.DEPLOY / "quorate.toml").read_text()
        status, errors, printed = effective_config({}, text)
        self.assertEqual((status, errors), (0, []), printed)

    def test_script_installs_every_file_of_the_example_config(self):
        named = re.findall(r'"(/etc/quorate/[^"]+)"', (render.DEPLOY / "quorate.toml").read_text())
        steps = (render.DEPLOY / "systemd" / "install").read_text()
        installed = re.findall(r"^ *install -m 640 -g quorate (.+) (\S+)$", steps, re.MULTILINE)
        self.assertEqual(set(named), {f"{directory}/{file}" for files, directory in installed for file in files.split()})

    def test_systemd_unit_is_valid(self):
        if not shutil.which("systemd-analyze"):
            self.skipTest("systemd-analyze is not installed: the unit was not verified")
        text = (render.DEPLOY / "systemd" / "quorate.service").read_text()
        with tempfile.TemporaryDirectory() as directory:
            unit = pathlib.Path(directory, "quorate.service")
            unit.write_text(text.replace("/usr/local/bin/quorate", binary.path()))
            command = ["systemd-analyze", "verify", "--recursive-errors=no", str(unit)]
            verified = subprocess.run(command, capture_output=True, text=True)
        errors = [line for line in verified.stderr.splitlines() if "quorate" in line]
        self.assertEqual((verified.returncode, errors), (0, []))

    def test_unit_has_a_valid_command_and_a_sufficient_stop_timeout(self):
        text = (render.DEPLOY / "systemd" / "quorate.service").read_text()
        unit = configparser.ConfigParser(strict=False, interpolation=None)
        unit.optionxform = str
        unit.read_string(text)
        service = unit["Service"]
        program, *arguments = service["ExecStart"].split()
        self.assertEqual(program, "/usr/local/bin/quorate")
        assert_command(self, arguments)
        self.assertGreater(int(service["TimeoutStopSec"].rstrip("s")), consistency.STOP_SECONDS)

    def test_paths_in_the_readme_exist(self):
        text = (render.DEPLOY / "README.md").read_text()
        for path in re.findall(r"\bdeploy/[\w./-]+\b", text):
            self.assertTrue((ROOT / path).exists(), path)


class Containers(unittest.TestCase):
    def setUp(self):
        docker = render.DEPLOY / "docker"
        self.dockerfile = (docker / "Dockerfile").read_text()
        self.services = yaml.safe_load((docker / "compose.yaml").read_text())["services"]

    def environment(self, service):
        return {n: str(v) for n, v in service.get("environment", {}).items()}

    def test_compose_nodes_have_valid_settings_and_the_same_peers(self):
        lists = set()
        for number, (name, service) in enumerate(self.services.items(), start=1):
            environment_vars = self.environment(service)
            self.assertEqual(set(environment_vars) - binary.settings(), set())
            status, errors, printed = effective_config(environment_vars)
            self.assertEqual((status, errors), (0, []), printed)
            self.assertEqual(printed["node"], number)
            self.assertIn(f"{number}={name}:7421", printed["peers"])
            lists.add(tuple(printed["peers"]))
        self.assertEqual(len(lists), 1, "all nodes must have the same list of peers")
        self.assertEqual(len(lists.pop()), len(self.services))

    def test_compose_nodes_have_minimal_privileges(self):
        volumes = []
        for name, service in self.services.items():
            with self.subTest(name):
                self.assertTrue(service["read_only"])
                self.assertEqual(service["cap_drop"], ["ALL"])
                self.assertEqual(service["security_opt"], ["no-new-privileges:true"])
                self.assertGreater(int(service["stop_grace_period"].rstrip("s")), consistency.STOP_SECONDS)
                for port in service["ports"]:
                    self.assertTrue(port.startswith("127.0.0.1:"), f"{port} is open to the network")
            volumes += service["volumes"]
        self.assertEqual(len(volumes), len(set(volumes)), "nodes must not share a volume")

    def test_image_runs_as_non_root_and_has_a_health_check(self):
        final = self.dockerfile.rpartition("\nFROM ")[2]
        self.assertTrue(final.startswith("scratch"), "the image must contain only the binary")
        self.assertRegex(final, r"\nUSER 10001:10001\n")
        health = re.search(r'HEALTHCHECK .*\\?\n?.*CMD \["/quorate", (.*)\]', final)
        assert_command(self, re.findall(r'"([^"]*)"', health[1]))
        [command] = re.findall(r"\nCMD (.*)", final)
        assert_command(self, re.findall(r'"([^"]*)"', command))
        toolchain = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]
        self.assertIn(f"rust:{toolchain}", self.dockerfile)


class Documents(unittest.TestCase):
    def test_three_machines_need_at_most_ten_commands(self):
        page = (ROOT / "docs" / "operations" / "install.md").read_text()
        steps = page[page.index("## Build the binary") : page.index("## With Docker")]
        commands = "".join(re.findall(r"```sh\n(.*?)```", steps, re.DOTALL)).replace("\\\n", "")
        self.assertNotRegex(commands, r"[;&|]", "each line must be one command")
        self.assertIn("quorate cluster init", commands)
        self.assertLessEqual(len(commands.splitlines()), 10)

    def test_documented_commands_exist(self):
        chart = [render.CHART / "README.md", render.CHART / "templates" / "NOTES.txt"]
        guide = [ROOT / "docs" / "operations" / name for name in ["alerts.md", "install.md", "monitoring.md"]]
        for document in [render.DEPLOY / "README.md", *guide, *chart]:
            named = re.findall(r"(?:`| /)quorate\s([a-z][a-z-]*(?:\s[a-z][a-z-]*)?)", document.read_text())
            self.assertTrue(named or document.name == "README.md", document)
            for command in sorted(set(named)):
                with self.subTest(document.name, command=command):
                    assert_command(self, command.split())


if __name__ == "__main__":
    unittest.main()
