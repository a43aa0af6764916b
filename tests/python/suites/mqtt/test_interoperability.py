"""Runs Paho's interoperability tests against `quorate dev`, and against a Mosquitto from the PATH."""

import re
import subprocess
import sys

from cluster import Failure, free_ports, wait_for_port
from dev import dev_cluster, running

TEST_TIMEOUT_S = 60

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
    "client_test5.test_subscribe_failure": "The same",
    "client_test5.test_server_topic_alias": "Aliases towards clients are optional, and Quorate sends none",
    "client_test5.test_server_keep_alive": "It needs a server that lowers the keep-alive to 60 s, and Quorate accepts any",
    "client_test5.test_flow_control2": "It exceeds the server's receive maximum, and Quorate sets none",
}


def check_interoperability(binary, checkout, directory):
    tests = checkout / "interoperability"
    port = next(free_ports())
    (directory / "mosquitto.conf").write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\n")
    unexplained = []

    with running(["mosquitto", "-c", directory / "mosquitto.conf"], directory / "mosquitto.log"):
        wait_for_port(port)

        with dev_cluster(binary, directory) as addresses:
            ports = [int(addresses["mqtt"][0].rpartition(":")[2]), port]
            print(f"{'test':50}{'Quorate':9}Mosquitto")

            for module in ("client_test", "client_test5"):
                for test in re.findall(r"def (test\w+)", (tests / f"{module}.py").read_text()):
                    name = f"{module}.{test}"
                    ours, theirs = run_test(tests, module, test, ports, directory)
                    print(f"{name:50}{ours:9}{theirs:11}{EXPLAINED.get(name, '')}", flush=True)

                    if ours != "passed" and name not in EXPLAINED:
                        unexplained.append(name)

    if unexplained:
        raise Failure(f"these tests failed without an explanation: {', '.join(unexplained)}")


def run_test(tests, module, test, ports, directory):
    """Runs the test against all servers at the same time, and returns their results."""
    processes = []
    for port in ports:
        with open(directory / f"{module}.{test}.{port}.txt", "w") as log:
            command = [sys.executable, "-B", "-c", RUN_ONE_TEST, module, test, str(port)]
            processes.append(subprocess.Popen(command, cwd=tests, stdout=log, stderr=log))

    return [result_of(process) for process in processes]


def result_of(process):
    try:
        return "failed" if process.wait(TEST_TIMEOUT_S) else "passed"
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        return "hung"
