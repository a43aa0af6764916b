"""The options, fixtures and reports that all suites share."""

import contextlib
import json
import signal

import pytest

from support import tools
from support.cluster import Cluster
from support.environment import ROOT, quorate_binary
from support.ports import free_block
from support.program import Program

LOG_LINES_SHOWN = 15


def pytest_addoption(parser):
    add = parser.getgroup("quorate", "Quorate (paths are relative to the repository)").addoption
    path = {"type": ROOT.joinpath, "metavar": "PATH"}

    add("--language", action="append", choices=["go", "python", "node", "java"], help="amqp: run only these examples")
    add("--build-image", action="store_true", help="deploy: also run the Dockerfile's build stage")
    add("--seeds", default="1..200", help="differ: one seed or a range (default: %(default)s)")
    add("--untimed", action="store_true", help="neighbours: do not judge waiting times")
    add("--backlog-mb", type=int, default=2_000, help="standby: size of the backlog (default: %(default)s)")
    add("--rabbitmq-dashboard", **path, help="prometheus: RabbitMQ-Overview.json, whose queries must have results")
    add("--rabbitmq-tutorials", **path, help="frameworks: a checkout of rabbitmq/rabbitmq-tutorials")
    add("--devices", type=int, default=7_000, help="mqtt-crowd: number of clients (default: %(default)s)")
    add("--sessions", type=int, default=245_000, help="mqtt-fleet: number of MQTT sessions (default: %(default)s)")
    add("--paho-checkout", **path, help="mqtt-paho: a checkout of eclipse-paho/paho.mqtt.testing")
    add("--schemathesis-args", default="", help="schemathesis: further arguments of `schemathesis run`")
    add("--duration", type=int, default=900, help="soak: seconds to run (default: %(default)s)")
    add("--fault-interval", type=int, default=90, help="soak: seconds between faults (default: %(default)s)")
    add("--payload-bytes", type=int, default=96 << 10, help="soak: size of a message (default: %(default)s)")


def pytest_configure():
    # Treat SIGTERM like Ctrl-C, so that the fixtures stop their programs.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_runtest_setup(item):
    for marker in item.iter_markers("needs"):
        tools.require(*marker.args)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of each log that has grown during a failed test to its report."""
    report = yield

    if report.failed and (directories := item.funcargs.get("tmp_path_factory")):
        for log in sorted({path.resolve() for path in directories.getbasetemp().glob("*/*.log")}):
            if log.stat().st_mtime >= call.start:
                lines = log.read_text(errors="replace").splitlines()
                report.sections.append((str(log), "\n".join(lines[-LOG_LINES_SHOWN:])))

    return report


def pytest_terminal_summary(terminalreporter):
    """Prints the lines from which `cargo xtask check` learns what did not run."""
    skips = [report.longrepr for report in terminalreporter.stats.get("skipped", [])]

    for reason in sorted({reason for _file, _line, reason in skips}):
        terminalreporter.write_line(f"SKIPPED: {reason.removeprefix('Skipped: ')}")


@pytest.fixture(scope="session")
def start_cluster(tmp_path_factory):
    """Takes the options of `Cluster`, and returns three nodes that run inside a `with` block."""
    tools.require("openssl")

    def start(*options, **settings):
        return Cluster(tmp_path_factory.mktemp("cluster"), options, **settings)

    return start


@pytest.fixture(scope="module")
def cluster(start_cluster):
    """The cluster of a file's tests. A file or folder overrides this fixture to change the options or the scope."""
    with start_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def dev_options():
    return [f"--base-port={free_block().start}"]


@pytest.fixture(scope="module")
def dev_urls(dev_options, tmp_path_factory):
    """Runs `quorate dev`, which has no authentication, and returns the URLs of its nodes for each protocol."""
    directory = tmp_path_factory.mktemp("dev")
    command = [quorate_binary(), "dev", "--output=json", f"--dir={directory}/data", *dev_options]

    with Program(command, directory / "dev", stop_signal=signal.SIGTERM) as dev:
        dev.wait_for_line("amqp://")
        yield json.loads(dev.lines()[0])


@pytest.fixture
def cleanup():
    """An ExitStack that closes at the end of the test."""
    with contextlib.ExitStack() as stack:
        yield stack
