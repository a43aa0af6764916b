"""Runs one AMQP check against a new cluster. `run` calls this program after it has built what the check needs."""

import argparse
import subprocess
import sys
from pathlib import Path

from cluster import ENVIRONMENT, Cluster, Failure, run_in_new_directory
from failover import COMMANDS, check_failover
from frameworks.driver import FRAMEWORKS, check_framework
from frameworks.tutorials import check_tutorials
from guide import check_getting_started, check_guides
from reference import rabbitmq
from standby import check_standby

HERE = Path(__file__).resolve().parent
NEIGHBOURS_MEMORY_MB = 400


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the quorate binary")

    checks = parser.add_subparsers(dest="check", required=True)
    checks.add_parser("conformance").add_argument("pattern", nargs="?", default="")
    checks.add_parser("examples").add_argument("languages", nargs="+", choices=COMMANDS)
    checks.add_parser("framework").add_argument("name", choices=FRAMEWORKS)
    checks.add_parser("watermill-suite")
    checks.add_parser("tutorials").add_argument("checkout", type=Path)
    checks.add_parser("differ").add_argument("seeds", nargs="?", default="1..200")
    checks.add_parser("guide")
    checks.add_parser("migrate")
    checks.add_parser("getting-started")
    checks.add_parser("logins")
    checks.add_parser("image")
    checks.add_parser("haproxy")
    checks.add_parser("idle-hosts")
    checks.add_parser("prometheus")
    checks.add_parser("standby").add_argument("backlog_mb", nargs="?", type=int, default=2_000)

    neighbours = checks.add_parser("neighbours")
    neighbours.add_argument("--untimed", action="store_true", help="do not judge waiting times, as for a debug build")
    neighbours.add_argument("abuses", nargs="*")
    return parser.parse_args()


def check_conformance(cluster, pattern):
    command = [
        sys.executable,
        HERE / "conformance/run.py",
        f"--url={cluster.nodes[0].url}",
        f"--url2={cluster.nodes[1].url}",
        f"--api=http://{cluster.nodes[0].addresses['management']}",
        pattern,
    ]
    if subprocess.run(command).returncode != 0:
        raise Failure("the conformance cases did not pass")


def check_differences(cluster, seeds):
    node = cluster.nodes[0]
    with rabbitmq(cluster.directory) as reference:
        command = [
            sys.executable,
            "-B",
            HERE / "conformance/differ.py",
            f"--url={node.url}",
            f"--api=http://{node.addresses['management']}",
            f"--reference={reference.url}",
            f"--reference-api={reference.api_url}",
            f"--seeds={seeds}",
        ]
        if subprocess.run(command).returncode != 0:
            raise Failure("some programs behave differently on RabbitMQ")


def check_watermill_suite(cluster):
    """Runs the tests that are part of Watermill's Go module, in the version that the application uses."""
    command = ["go", "test", "-short", "-count=1", "-parallel=8", "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"]
    environment = {**ENVIRONMENT, "WATERMILL_TEST_AMQP_URI": cluster.nodes[0].url}

    with open(cluster.directory / "watermill-suite.log", "w") as log:
        result = subprocess.run(command, cwd=HERE / "frameworks/watermill", env=environment, stdout=log, stderr=log)

    if result.returncode != 0:
        raise Failure("Watermill's own tests did not pass")
    print("watermill-suite: all tests passed")


def check_with_cluster(options, directory):
    with Cluster(options.binary, directory, has_tls=options.check in ("logins", "idle-hosts")) as cluster:
        if options.check == "conformance":
            check_conformance(cluster, options.pattern)
        elif options.check == "differ":
            check_differences(cluster, options.seeds)
        elif options.check == "framework":
            check_framework(cluster, options.name)
        elif options.check == "watermill-suite":
            check_watermill_suite(cluster)
        elif options.check == "guide":
            check_guides(cluster)
        elif options.check == "getting-started":
            check_getting_started(cluster)
        elif options.check == "logins":
            # The other checks run without pika.
            from logins import check_logins
            check_logins(cluster)
        elif options.check == "prometheus":
            from prometheus import check_prometheus
            check_prometheus(cluster)
        elif options.check == "idle-hosts":
            from neighbours.idle_hosts import check_idle_hosts
            check_idle_hosts(cluster)
        elif options.check == "standby":
            check_standby(cluster, options.backlog_mb)
        else:
            check_failover(cluster, options.languages)


def check_with_little_memory(options, directory):
    from neighbours.driver import check_neighbours

    limits = [f"--memory-bytes-max={NEIGHBOURS_MEMORY_MB}MB", "--worker-threads=2"]
    with Cluster(options.binary, directory, has_tls=True, options=limits) as cluster:
        check_neighbours(cluster, options.abuses, NEIGHBOURS_MEMORY_MB, judges_time=not options.untimed)


def check_behind_haproxy(options, directory):
    from haproxy import PROXY, check_haproxy

    settings = [f"--proxy-protocol-from={PROXY}", "--worker-threads=1"]
    with Cluster(options.binary, directory, has_tls=True, options=settings) as cluster:
        check_haproxy(cluster)


def check_migration_from_rabbitmq(options, directory):
    from migration import check_migration

    with Cluster(options.binary, directory, options=["--links-allow=127.0.0.1:*", "--worker-threads=1"]) as cluster:
        check_migration(cluster)


def check(options, directory):
    if options.check == "tutorials":
        check_tutorials(options.binary, options.checkout, directory)
    elif options.check == "image":
        from image import check_image
        check_image(options.binary, directory)
    elif options.check == "haproxy":
        check_behind_haproxy(options, directory)
    elif options.check == "migrate":
        check_migration_from_rabbitmq(options, directory)
    elif options.check == "neighbours":
        check_with_little_memory(options, directory)
    else:
        check_with_cluster(options, directory)


if __name__ == "__main__":
    options = parse_arguments()
    sys.exit(run_in_new_directory("quorate-amqp-", lambda directory: check(options, directory)))
