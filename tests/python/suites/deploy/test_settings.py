"""Checks that the binary accepts every setting, flag and command that the files in deploy/ use."""

import configparser
import re
import subprocess
import tomllib

import pytest
import yaml

from support.environment import ROOT, quorate_binary

from . import binary, consistency, render
from .binary import assert_command, effective_config
from .manifests import rendered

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


@pytest.fixture(scope="module", params=[*render.variants(), "everything"])
def objects(request):
    if request.param == "everything":
        return consistency.Objects(rendered("overlays/three-zones-tls", **ALL_FEATURES).values())
    return consistency.Objects(rendered(request.param).values())


def test_settings_of_every_pod_are_valid(objects, subtests):
    config = objects.named("ConfigMap", objects.name)["data"]["quorate.toml"]
    first = len(objects.environment(0)["QUORATE_PEERS"].split(","))
    for ordinal in range(objects.set["spec"]["replicas"]):
        with subtests.test(ordinal=ordinal):
            # Before Kubernetes 1.35 a pod does not know its zone.
            environment_vars = objects.environment(ordinal, zone="a" if ordinal else "")
            status, errors, printed = effective_config(environment_vars, config)
            assert (status, errors) == (0, []), printed
            assert printed["node"] == ordinal + 1
            assert len(printed["peers"]) == first
            defaults = {"dashboard": "127.0.0.1:7441", "amqp": "off", "amqps": "off", "management": "off"}
            defaults |= {"mqtt": "off", "mqtts": "off"}
            assert printed["listen"] == defaults | objects.config()["listen"]
            assert printed["advertise"]["client"] == environment_vars["QUORATE_ADVERTISE_CLIENT"]


def test_every_variable_is_a_setting(objects):
    named = {n for n in objects.env if n.startswith("QUORATE_")}
    assert named - binary.settings() == set()


def test_prestop_hook_is_a_valid_command(objects):
    assert_command(consistency.drain(objects)[1:])


def test_probed_http_paths_exist():
    served = (ROOT / "crates" / "broker" / "src" / "web" / "monitoring.rs").read_text()
    for page in [*consistency.PROBES.values(), "/metrics"]:
        assert f'.route("{page}"' in served


def test_shutdown_timeout_is_within_stop_seconds():
    serve = (ROOT / "crates" / "cli" / "src" / "commands" / "cluster" / "serve.rs").read_text()
    stop = re.search(r"STOP_WITHIN: Duration = Duration::from_millis\(([\d_]+)\)", serve)
    assert int(stop[1].replace("_", "")) <= consistency.STOP_SECONDS * 1000


def test_example_config_is_valid():
    text = (render.DEPLOY / "quorate.toml").read_text()
    status, errors, printed = effective_config({}, text)
    assert (status, errors) == (0, []), printed


def test_script_installs_every_file_of_the_example_config():
    named = re.findall(r'"(/etc/quorate/[^"]+)"', (render.DEPLOY / "quorate.toml").read_text())
    steps = (render.DEPLOY / "systemd" / "install").read_text()
    installed = re.findall(r"^ *install -m 640 -g quorate (.+) (\S+)$", steps, re.MULTILINE)
    assert set(named) == {f"{directory}/{file}" for files, directory in installed for file in files.split()}


@pytest.mark.needs("systemd-analyze")
def test_systemd_unit_is_valid(tmp_path):
    text = (render.DEPLOY / "systemd" / "quorate.service").read_text()
    unit = tmp_path / "quorate.service"
    unit.write_text(text.replace("/usr/local/bin/quorate", quorate_binary()))

    command = ["systemd-analyze", "verify", "--recursive-errors=no", str(unit)]
    verified = subprocess.run(command, capture_output=True, text=True)
    errors = [line for line in verified.stderr.splitlines() if "quorate" in line]
    assert (verified.returncode, errors) == (0, [])


def test_unit_has_a_valid_command_and_a_sufficient_stop_timeout():
    text = (render.DEPLOY / "systemd" / "quorate.service").read_text()
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.optionxform = str
    unit.read_string(text)
    service = unit["Service"]
    program, *arguments = service["ExecStart"].split()
    assert program == "/usr/local/bin/quorate"
    assert_command(arguments)
    assert int(service["TimeoutStopSec"].rstrip("s")) > consistency.STOP_SECONDS


def test_paths_in_the_readme_exist():
    text = (render.DEPLOY / "README.md").read_text()
    for path in re.findall(r"\bdeploy/[\w./-]+\b", text):
        assert (ROOT / path).exists(), path


@pytest.fixture
def dockerfile():
    return (render.DEPLOY / "docker/Dockerfile").read_text()


@pytest.fixture
def services():
    return yaml.safe_load((render.DEPLOY / "docker/compose.yaml").read_text())["services"]


def environment(service):
    return {n: str(v) for n, v in service.get("environment", {}).items()}


def test_compose_nodes_have_valid_settings_and_the_same_peers(services):
    lists = set()
    for number, (name, service) in enumerate(services.items(), start=1):
        environment_vars = environment(service)
        assert set(environment_vars) - binary.settings() == set()
        status, errors, printed = effective_config(environment_vars)
        assert (status, errors) == (0, []), printed
        assert printed["node"] == number
        assert f"{number}={name}:7421" in printed["peers"]
        lists.add(tuple(printed["peers"]))
    assert len(lists) == 1, "all nodes must have the same list of peers"
    assert len(lists.pop()) == len(services)


def test_compose_nodes_have_minimal_privileges(services, subtests):
    volumes = []
    for name, service in services.items():
        with subtests.test(name):
            assert service["read_only"]
            assert service["cap_drop"] == ["ALL"]
            assert service["security_opt"] == ["no-new-privileges:true"]
            assert int(service["stop_grace_period"].rstrip("s")) > consistency.STOP_SECONDS
            for port in service["ports"]:
                assert port.startswith("127.0.0.1:"), f"{port} is open to the network"
        volumes += service["volumes"]
    assert len(volumes) == len(set(volumes)), "nodes must not share a volume"


def test_image_runs_as_non_root_and_has_a_health_check(dockerfile):
    final = dockerfile.rpartition("\nFROM ")[2]
    assert final.startswith("scratch"), "the image must contain only the binary"
    assert re.search(r"\nENV QUORATE_RUN_AS=10001\n", final)
    health = re.search(r'HEALTHCHECK .*\\?\n?.*CMD \["/quorate", (.*)\]', final)
    assert_command(re.findall(r'"([^"]*)"', health[1]))
    [command] = re.findall(r"\nCMD (.*)", final)
    assert_command(re.findall(r'"([^"]*)"', command))
    toolchain = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]
    assert f"rust:{toolchain}" in dockerfile


def test_three_machines_need_at_most_ten_commands():
    page = (ROOT / "docs" / "operations" / "install.md").read_text()
    steps = page[page.index("## Build the binary") : page.index("## With Docker")]
    commands = "".join(re.findall(r"```sh\n(.*?)```", steps, re.DOTALL)).replace("\\\n", "")
    assert not re.search(r"[;&|]", commands), "each line must be one command"
    assert "quorate cluster init" in commands
    assert len(commands.splitlines()) <= 10


def test_documented_commands_exist(subtests):
    chart = [render.CHART / "README.md", render.CHART / "templates" / "NOTES.txt"]
    guide = [ROOT / "docs" / "operations" / name for name in ["alerts.md", "install.md", "monitoring.md"]]
    for document in [render.DEPLOY / "README.md", *guide, *chart]:
        named = re.findall(r"(?:`| /)quorate\s([a-z][a-z-]*(?:\s[a-z][a-z-]*)?)", document.read_text())
        assert named or document.name == "README.md", document
        for command in sorted(set(named)):
            with subtests.test(document.name, command=command):
                assert_command(command.split())
