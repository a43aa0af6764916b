"""Runs Paho's interoperability tests against `quorate dev`, and against a Mosquitto from the PATH."""

import re
import subprocess
import sys

import pytest

from support.program import Program

# The scripts set these variables only when they run as programs, and then run all tests in one process.
RUN_ONE_TEST = """
import importlib, os, sys, unittest
module, test, port = sys.argv[1:]
suite = importlib.import_module(module)
prefix = "client_test5/" if module == "client_test5" else ""
suite.host, suite.port, suite.topic_prefix, suite.nosubscribe_topics = "127.0.0.1", int(port), prefix, ["test/nosubscribe"]
suite.topics = [prefix + name for name in ("TopicA", "TopicA/B", "Topic/C", "TopicA/C", "/TopicA")]
suite.wildtopics = [prefix + name for name in ("TopicA/+", "+/C", "#", "/#", "/+", "+/+", "TopicA/#")]
result = unittest.main(suite, argv=[module, f"Test.{test}"], exit=False).result
os._exit(not result.wasSuccessful())
"""

# The tests that Quorate fails, with the reason. Mosquitto 2.0 fails them too.
EXPLAINED = {
    "client_test.test_subscribe_failure": "It needs a server that forbids test/nosubscribe, and `quorate dev` has no users",
    "client_test5.test_subscribe_failure": "It needs a server that forbids test/nosubscribe, and `quorate dev` has no users",
    "client_test5.test_server_topic_alias": "Aliases towards clients are optional, and Quorate sends none",
    "client_test5.test_server_keep_alive": "It needs a server that lowers the keep-alive to 60 s, and Quorate accepts any",
    "client_test5.test_flow_control2": "It exceeds the server's receive maximum, and Quorate sets none",
}

pytestmark = [pytest.mark.slow, pytest.mark.needs("mosquitto")]


def pytest_generate_tests(metafunc):
    if checkout := metafunc.config.getoption("paho_checkout"):
        scripts = [checkout / "interoperability" / name for name in ("client_test.py", "client_test5.py")]
        names = [f"{script.stem}.{test}" for script in scripts for test in re.findall(r"def (test\w+)", script.read_text())]
    else:
        names = [pytest.param("all", marks=pytest.mark.skip("Paho's tests did not run, because --paho-checkout is not given"))]

    metafunc.parametrize("name", names)


def test_paho_test_passes(dev_urls, mosquitto_port, name, tmp_path, pytestconfig):
    def start(server, port):
        command = [sys.executable, "-B", "-c", RUN_ONE_TEST, *name.split("."), str(port)]
        return Program(command, tmp_path / server, cwd=pytestconfig.getoption("paho_checkout") / "interoperability")

    with start("quorate", dev_urls["mqtt"][0].rpartition(":")[2]) as ours, start("mosquitto", mosquitto_port) as theirs:
        result = result_of(ours)
        print(f"{name}: {result} with Quorate, {result_of(theirs)} with Mosquitto")

    if result != "passed" and name in EXPLAINED:
        pytest.xfail(EXPLAINED[name])
    assert result == "passed"


def result_of(program):
    try:
        return "failed" if program.wait() else "passed"
    except subprocess.TimeoutExpired:
        return "hung"
