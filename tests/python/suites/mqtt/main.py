"""Runs one MQTT check against a new cluster. `run` calls this program, with the helpers of tests/amqp on the path."""

import argparse
import subprocess
import sys
from pathlib import Path

from cluster import Cluster, Failure, run_in_new_directory
from crowd import check_crowd, raise_file_limit
from example import check_example
from failover import check_failover
from interoperability import check_interoperability
from logins import check_logins

HERE = Path(__file__).resolve().parent

# Most cases wait for intervals to pass, so more of them run at a time than there are cores.
JOBS = 8


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__, prog="tests/mqtt/run")
    parser.add_argument("binary", help=argparse.SUPPRESS)

    checks = parser.add_subparsers(dest="check", required=True)
    checks.add_parser("conformance").add_argument("pattern", nargs="?", default="")
    checks.add_parser("logins")
    checks.add_parser("example")
    checks.add_parser("interoperability").add_argument("checkout", type=Path)
    checks.add_parser("failover")
    checks.add_parser("crowd").add_argument("clients", nargs="?", type=int, default=7_000)
    return parser.parse_args()


def check_conformance(cluster, pattern):
    first, second, third = cluster.nodes
    login = f"admin:{cluster.password}"
    command = [
        sys.executable,
        HERE / "conformance/run.py",
        f"--url=mqtt://{login}@{first.addresses['mqtt']}",
        f"--url2=mqtt://{login}@{second.addresses['mqtt']}",
        f"--websocket=ws://{login}@{third.addresses['mqtt']}/mqtt",
        f"--amqp={third.url}",
        f"--jobs={JOBS}",
        pattern,
    ]
    if subprocess.run(command).returncode != 0:
        raise Failure("the conformance cases did not pass")


def check(options, directory):
    if options.check == "example":
        check_example(options.binary, directory)
    elif options.check == "interoperability":
        check_interoperability(options.binary, options.checkout, directory)
    elif options.check == "failover":
        with Cluster(options.binary, directory) as cluster:
            check_failover(cluster)
    elif options.check == "crowd":
        raise_file_limit()
        with Cluster(options.binary, directory, options=()) as cluster:
            check_crowd(cluster, options.clients)
    elif options.check == "logins":
        with Cluster(options.binary, directory, has_tls=True) as cluster:
            check_logins(cluster)
    else:
        with Cluster(options.binary, directory) as cluster:
            check_conformance(cluster, options.pattern)


if __name__ == "__main__":
    options = parse_arguments()
    sys.exit(run_in_new_directory("quorate-mqtt-", lambda directory: check(options, directory)))
