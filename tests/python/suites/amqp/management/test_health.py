"""Each health check of RabbitMQ's API gives a true answer, while nodes fail and limits are reached."""

import json

import pytest

from support.user import User
from support.waiting import eventually

LEADERS = "quorum-queues-without-elected-leaders"
CHECKS = [
    "alarms",
    "local-alarms",
    "is-in-service",
    "below-node-connection-limit",
    "ready-to-serve-clients",
    "virtual-hosts",
    "node-is-quorum-critical",
    "reached-target-cluster-size",
    "metadata-store/initialized",
    "metadata-store/initialized/with-data",
    "protocol-listener/AMQPS,mqtt+tls,web-mqtt%2Ftls,cli",
    f"{LEADERS}/all-vhosts/",
    f"{LEADERS}/all-vhosts/pattern/%5Ejob",
    f"{LEADERS}/vhost/%2F",
    f"{LEADERS}/vhost/%2F/pattern/unused",
]
CONNECTIONS_MAX = 12


@pytest.fixture
def own_cluster(start_cluster):
    with start_cluster(f"--connections-max={CONNECTIONS_MAX}", has_tls=True) as cluster:
        yield cluster


def failures(admin):
    """The body of each check that fails."""
    responses = {check: admin.request("GET", f"health/checks/{check}") for check in CHECKS}
    assert {response.status for response in responses.values()} <= {200, 503}, responses

    return {check: json.loads(response.text) for check, response in responses.items() if response.status == 503}


def wait_for_failures(admin, expected):
    def check():
        failed = failures(admin)
        assert failed.keys() == expected
        return failed

    return eventually(check)


def test_checks_follow_the_loss_of_nodes(own_cluster):
    admin = User(own_cluster)
    admin.put("queues/%2F/jobs", {"durable": True})
    wait_for_failures(admin, set())

    own_cluster.nodes[2].kill()
    failed = wait_for_failures(admin, {"node-is-quorum-critical", "reached-target-cluster-size"})
    assert [queue["name"] for queue in failed["node-is-quorum-critical"]["queues"]] == ["jobs"]
    assert (failed["reached-target-cluster-size"]["online"], failed["reached-target-cluster-size"]["target"]) == (2, 3)

    own_cluster.nodes[1].kill()
    leaderless = {check for check in CHECKS if check.startswith(LEADERS) and not check.endswith("unused")}
    failed = wait_for_failures(admin, {*failed, *leaderless, "virtual-hosts", "is-in-service", "ready-to-serve-clients"})
    assert failed["virtual-hosts"]["virtual-hosts"] == ["/"]
    assert [queue["name"] for queue in failed[f"{LEADERS}/vhost/%2F"]["queues"]] == ["jobs"]


def test_checks_report_the_connection_limit(own_cluster, open_channel):
    admin = User(own_cluster)

    # The connection of the check takes the last place.
    for _ in range(CONNECTIONS_MAX - 1):
        open_channel(admin)

    def check():
        for name in ["below-node-connection-limit", "ready-to-serve-clients"]:
            response = admin.request("GET", f"health/checks/{name}")
            assert response.status == 503 and json.loads(response.text).get("status") == "failed", response

    eventually(check)


def test_old_check_fails_during_an_alarm(own_cluster):
    admin = User(own_cluster)
    admin.node.kill()
    admin.node.options = ["--disk-free-bytes-min=1000TiB"]
    admin.node.start()
    eventually(lambda: own_cluster.run("vhost list", via=[admin.node]))

    def check():
        response = admin.request("GET", "healthchecks/node")
        assert response.status == 503 and "alarms" in json.loads(response.text), response

    eventually(check)
    assert [node["disk_free_limit"] == 1000 << 40 for node in admin.get("nodes")] == [True, False, False]


def test_nagios_finds_the_realm_and_the_node(admin):
    host = admin.node.addresses["management"].rpartition(":")[0]

    assert admin.fetch("GET", "/api/overview").headers["WWW-Authenticate"] == 'Basic realm="RabbitMQ Management"'
    assert admin.get(f"nodes/rabbit@{host.partition('.')[0]}")["name"] == "quorate@node-1"
    assert all(admin.get("nodes/rabbit@node-1")[name] > 0 for name in ["proc_used", "sockets_used", "sockets_total"])
    assert admin.get("nodes/rabbit@node-2")["name"] == "quorate@node-2"
    assert admin.request("GET", "nodes/rabbit@elsewhere").status == 404
