"""Lets a real Prometheus scrape three nodes, and checks the queries of RabbitMQ's dashboard and alerts, and Quorate's own alerts."""

import contextlib
import json
import re
import time
from urllib.parse import urlencode
from urllib.request import urlopen

import pika
import pytest

from support.environment import ROOT
from support.ports import free_ports
from support.program import Program
from support.waiting import DEADLINE_S, eventually

ALERTS = ROOT / "deploy/helm/quorate/files/alerts.yaml"
JOBS = {
    "quorate": {},
    "per-object": {"metrics_path": "/metrics/per-object"},
    "detailed": {"metrics_path": "/metrics/detailed", "params": {"family": ["queue_coarse_metrics", "queue_metrics"]}},
}

# RabbitMQ's dashboard joins each series with the identity of its node.
IDENTITY = (
    '* on(instance, job) group_left(rabbitmq_cluster, rabbitmq_node) rabbitmq_identity_info{rabbitmq_endpoint="aggregated"}'
)

BODY = b"x" * 500
BEHIND_AFTER_S = 60
STEADY_RATE = 20

# The messages that stay in the queues.
MESSAGES = {"stalled": 30, "delay": 7, "audit": 4, "orphaned": 2, "work": 0, "short-delay": 0, "steady": 0}

# The sums over all nodes after `create_traffic` and `start_consumers`.
TOTALS = {
    "rabbitmq_build_info": 3,
    "rabbitmq_queues": len(MESSAGES),
    "rabbitmq_queue_messages_ready": 38,
    "rabbitmq_queue_messages_unacked": 5,
    "rabbitmq_queues_declared_total": 8,
    "rabbitmq_queues_created_total": 7,
    "rabbitmq_queues_deleted_total": 1,
    "rabbitmq_connections": 2,
    "rabbitmq_connections_opened_total": 3,
    "rabbitmq_connections_closed_total": 1,
    "rabbitmq_channels": 3,
    "rabbitmq_channels_closed_total": 1,
    "rabbitmq_global_publishers": 1,
    "rabbitmq_global_consumers": 2,
    "rabbitmq_global_messages_received_total": 58,
    "rabbitmq_global_messages_received_confirm_total": 56,
    "rabbitmq_global_messages_confirmed_total": 56,
    "rabbitmq_global_messages_routed_total": 53,
    "rabbitmq_channel_messages_unroutable_dropped_total": 3,
    "rabbitmq_channel_messages_unroutable_returned_total": 2,
    "rabbitmq_global_messages_delivered_total": 16,
    "rabbitmq_global_messages_delivered_consume_manual_ack_total": 16,
    "rabbitmq_global_messages_redelivered_total": 1,
    "rabbitmq_global_messages_acknowledged_total": 10,
    "rabbitmq_global_messages_get_empty_total": 1,
    "rabbitmq_message_size_bytes_sum": 58 * len(BODY),
    "rabbitmq_alarms_memory_used_watermark": 0,
    "rabbitmq_alarms_free_disk_space_watermark": 0,
}

# Each of these holds on every node.
NODE_CONDITIONS = [
    "rabbitmq_resident_memory_limit_bytes > rabbitmq_process_resident_memory_bytes > 0",
    "rabbitmq_disk_space_available_bytes > rabbitmq_disk_space_available_limit_bytes",
    "rabbitmq_process_max_fds > rabbitmq_process_open_fds > 10",
    "histogram_quantile(0.99, quorate_fsync_seconds_bucket) > 0",
]

pytestmark = [pytest.mark.slow, pytest.mark.needs("prometheus")]


class Prometheus:
    """A server that runs inside a `with` block. It scrapes every second, and its alerts fire without their waiting times."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.address = f"127.0.0.1:{next(free_ports())}"

    def __enter__(self):
        directory = self.cluster.directory
        (directory / "alerts.yaml").write_text(re.sub(r"^ +for: .*\n", "", ALERTS.read_text(), flags=re.MULTILINE))

        targets = [{"targets": [node.addresses["http"] for node in self.cluster.nodes]}]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{"job_name": job, "static_configs": targets, **settings} for job, settings in JOBS.items()],
        }
        (directory / "prometheus.yml").write_text(json.dumps(config))

        command = [
            "prometheus",
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            f"--web.listen-address={self.address}",
        ]
        self._server = Program(command, directory / "prometheus", cwd=directory)
        return self

    def __exit__(self, *_error):
        self._server.stop()

    def query(self, expression):
        """Returns the labels and the value of each series."""
        answer = json.loads(fetch(self.address, "/api/v1/query?" + urlencode({"query": expression})))
        return [(series["metric"], float(series["value"][1])) for series in answer["data"]["result"]]

    def expect(self, expression, expected, label=None):
        """Waits for one value, or with `label` for a value for each value of that label."""

        def check():
            actual = {labels.get(label): value for labels, value in self.query(expression)}
            assert actual == (expected if label else {None: expected}), f"{expression} is {actual}, but should be {expected}"

        eventually(check)


def test_series_and_alerts_stay_exact_while_leaders_change(cluster, pytestconfig):
    """The steps form one test, because each depends on the counters that the earlier steps have left."""
    cluster.run("vhost add shop")
    cluster.balance_leaders()

    with Prometheus(cluster) as prometheus:
        prometheus.expect("count(rabbitmq_identity_info)", len(JOBS) * len(cluster.nodes))
        consumers = connect(cluster.nodes[1])
        channel = create_traffic(cluster)
        start_consumers(consumers)

        check_totals(prometheus)
        check_queue_alerts(prometheus)
        if dashboard := pytestconfig.getoption("rabbitmq_dashboard"):
            check_dashboard(prometheus, dashboard.read_text())
        check_rates_while_leaders_move(cluster, prometheus, channel)
        check_own_alerts(prometheus)
        check_failover(cluster, prometheus)


def create_traffic(cluster):
    """Returns the publisher's channel."""
    channel = connect(cluster.nodes[2]).channel()
    channel.confirm_delivery()

    to_work = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work"}
    queues = {
        "stalled": {},
        "work": {},
        "delay": {"x-message-ttl": 3_600_000, **to_work},
        "short-delay": {"x-message-ttl": 100, **to_work},
        "steady": {"x-message-ttl": 100, "x-dead-letter-exchange": "amq.fanout"},
        "audit": {"x-queue-type": "stream"},
        "deleted": {},
    }
    for queue, arguments in queues.items():
        channel.queue_declare(queue, durable=True, arguments=arguments)
    channel.queue_delete("deleted")
    channel.basic_get("work")

    # A queue counts as a delay queue only after its destination has had a consumer.
    channel.basic_cancel(channel.basic_consume("work", lambda *_delivery: None))

    for key, count in {"stalled": 30, "delay": 7, "audit": 4, "short-delay": 10, "nowhere": 3}.items():
        for _ in range(count):
            channel.basic_publish("", key, BODY)
    for _ in range(2):
        with contextlib.suppress(pika.exceptions.UnroutableError):
            channel.basic_publish("", "nowhere", BODY, mandatory=True)

    with connect(cluster.nodes[0], "shop") as connection:
        shop = connection.channel()
        shop.queue_declare("orphaned", durable=True)
        # A short queue that has never had a consumer counts as parked, and raises no alert.
        shop.basic_cancel(shop.basic_consume("orphaned", lambda *_delivery: None))
        for _ in range(2):
            shop.basic_publish("", "orphaned", BODY)

    return channel


def start_consumers(connection):
    """One consumer hangs with five messages. The other requeues its first message, and then acks all ten."""
    hanging = connection.channel()
    hanging.basic_qos(prefetch_count=5)
    hanging.basic_consume("stalled", lambda *_delivery: None)

    worker = connection.channel()
    deliveries = worker.consume("work", inactivity_timeout=DEADLINE_S)
    worker.basic_nack(next(deliveries)[0].delivery_tag)
    for _ in range(10):
        worker.basic_ack(next(deliveries)[0].delivery_tag)


def check_totals(prometheus):
    for name, expected in TOTALS.items():
        prometheus.expect(f"sum({name} {IDENTITY})", expected)
    for condition in NODE_CONDITIONS:
        prometheus.expect(f"count(({condition}) {IDENTITY})", 3)

    print(f"prometheus: {len(TOTALS)} totals of RabbitMQ's dashboard are exact")


def check_queue_alerts(prometheus):
    prometheus.expect('sum(rabbitmq_queue_messages{job="per-object"}) by (queue)', MESSAGES, "queue")
    prometheus.expect('sum(rabbitmq_queue_messages_ready{job="per-object"}) by (queue) > 10', {"stalled": 25}, "queue")

    without_consumers = '(rabbitmq_detailed_queue_consumers{vhost="shop"} == 0) + rabbitmq_detailed_queue_messages > 0'
    prometheus.expect(without_consumers, {"orphaned": 2}, "queue")
    prometheus.expect('count(time() - rabbitmq_queue_head_message_timestamp{queue="stalled"} < 600)', 1)
    print("prometheus: RabbitMQ's alerts find the right queues")


def check_dashboard(prometheus, dashboard):
    """Runs every query of RabbitMQ's dashboard. Each must have a result."""
    [(labels, _), *_] = prometheus.query("rabbitmq_identity_info")
    variables = {
        "rabbitmq_cluster": labels["rabbitmq_cluster"],
        "vhost": "",
        "endpoint": "aggregated",
        "__rate_interval": "1m",
        "__range": "5m",
    }

    # Only Prometheus 3 stores the bounds of buckets in the dashboard's form, such as 1e+06.
    def in_both_forms(bound):
        return f'le=~\\"{bound[1].replace("+", ".")}|{float(bound[1])}'

    dashboard = re.sub(r'le=\\"(\d[\d.e+]*)', in_both_forms, dashboard)
    expressions = re.findall(r'"expr": (".*")', dashboard)

    def check():
        queries = [re.sub(r"\$(\w+)", lambda match: variables[match[1]], json.loads(text)) for text in expressions]
        empty = [query for query in queries if not prometheus.query(query)]
        assert not empty, "these queries of the dashboard have no result:\n" + "\n".join(empty)

    eventually(check)
    print(f"prometheus: all {len(expressions)} queries of the dashboard file have a result")


def check_rates_while_leaders_move(cluster, prometheus, channel):
    """A steady publisher must have a steady rate. If a node took over the totals of a queue, the rate would be several times as high."""
    started_at = time.monotonic()
    published = 0

    for leader in [cluster.nodes[1], cluster.nodes[2], cluster.nodes[0]]:
        for _ in range(8 * STEADY_RATE):
            channel.basic_publish("", "steady", BODY)
            published += 1
            time.sleep(1 / STEADY_RATE)
        cluster.make_leader(leader)

    received = "rabbitmq_global_messages_received_total"
    prometheus.expect(f"sum({received} {IDENTITY})", TOTALS[received] + published)
    prometheus.expect(f"sum(rabbitmq_queues_created_total {IDENTITY})", TOTALS["rabbitmq_queues_created_total"])

    seconds = int(time.monotonic() - started_at) - 5
    [(_, peak)] = prometheus.query(f"max_over_time(sum(rate({received}[4s]) {IDENTITY})[{seconds}s:1s])")
    assert STEADY_RATE / 4 < peak < STEADY_RATE * 1.2, (
        f"the highest rate is {peak}, but the publisher has sent up to {STEADY_RATE} messages per second"
    )
    print(f"prometheus: the highest rate during three changes of the leader is {peak:.1f}, with a limit of {STEADY_RATE}")


def check_own_alerts(prometheus):
    """The messages of the delay queue are old enough for an alert too."""
    prometheus.expect(f'count(time() - rabbitmq_queue_head_message_timestamp{{queue="delay"}} > {BEHIND_AFTER_S + 3})', 1)
    prometheus.expect('count(ALERTS{alertname="QuorateQueueBehind"}) by (queue)', {"stalled": 1, "orphaned": 1}, "queue")

    wrong = prometheus.query('last_over_time(ALERTS{queue=~"delay|short-delay|work|audit"}[1h])')
    assert not wrong, f"alerts have fired for healthy queues: {wrong}"
    print("prometheus: Quorate's alerts fire for the stalled queues, and not for the delay queues")


def check_failover(cluster, prometheus):
    """The old leader must not report its queues again when it wakes up, although it has not heard of its successor yet."""
    *others, old_leader = sorted(cluster.nodes, key=messages_on)
    total = sum(MESSAGES.values())

    def check_others():
        actual = sum(map(messages_on, others))
        assert actual == total, f"the remaining nodes report {actual} messages instead of {total}"

    with old_leader.frozen():
        eventually(check_others)
    assert messages_on(old_leader) == 0, "the old leader and the new leader both report the queues"

    cluster.wait_until_healthy()
    max(cluster.nodes, key=messages_on).kill()

    prometheus.expect(f"sum(rabbitmq_build_info {IDENTITY})", 2)
    prometheus.expect(f"sum(rabbitmq_queue_messages {IDENTITY})", total)
    prometheus.expect('sum(rabbitmq_queue_messages{job="per-object"}) by (queue)', MESSAGES, "queue")
    print("prometheus: each queue counts once after its leader was frozen, and after it was killed")


def messages_on(node):
    return int(re.search(r"^rabbitmq_queue_messages (\d+)$", fetch(node.addresses["http"], "/metrics"), re.MULTILINE)[1])


def connect(node, virtual_host="%2F"):
    """The connection has no heartbeats, because the check leaves it alone for a minute."""
    return pika.BlockingConnection(pika.URLParameters(f"{node.url}/{virtual_host}?heartbeat=0"))


def fetch(address, path):
    try:
        with urlopen(f"http://{address}{path}", timeout=DEADLINE_S) as response:
            return response.read().decode()
    except OSError as error:
        raise AssertionError(f"cannot fetch {path} from {address}: {error}") from None
