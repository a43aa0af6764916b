"""Federated queues and exchanges. The upstream is another virtual host of the same cluster, which the links reach over TCP."""

import itertools
import uuid
from types import SimpleNamespace

import pytest
from pika import BasicProperties

from suites.amqp.clients import drain, length, next_message, publish_numbers, wait_for_lengths
from support.user import EVERYTHING, User
from support.waiting import DEADLINE_S, eventually

PASSWORD = "not-for-logs"


@pytest.fixture(scope="module")
def cluster(linking_cluster):
    return linking_cluster


@pytest.fixture
def hosts(cluster, admin, cleanup):
    """Creates the downstream and the upstream virtual host."""
    names = {side: f"{side}-{uuid.uuid4().hex[:8]}" for side in ("near", "far")}

    admin.put("users/federator", {"password": PASSWORD, "tags": ""})
    for host in names.values():
        admin.put(f"vhosts/{host}")
        admin.put(f"permissions/{host}/federator", EVERYTHING)
        cleanup.callback(admin.call, "DELETE", f"vhosts/{host}")
    cluster.balance_leaders()

    return SimpleNamespace(**names)


@pytest.fixture
def down(admin, open_channel, hosts):
    return open_channel(admin, hosts.near)


@pytest.fixture
def up(admin, open_channel, hosts):
    return open_channel(admin, hosts.far)


def uri_of(admin, host):
    return f"amqp://federator:{PASSWORD}@{admin.node.addresses['amqp']}/{host}"


def federate(admin, host, upstream, apply_to, **options):
    admin.put(f"parameters/federation-upstream/{host}/other", {"value": {"uri": uri_of(admin, upstream), **options}})
    admin.put(
        f"policies/{host}/all", {"pattern": "^shared", "apply-to": apply_to, "definition": {"federation-upstream-set": "all"}}
    )


def wait_for_links(admin, host, *statuses):
    def check():
        links = admin.get(f"federation-links/{host}")
        assert tuple(link["status"] for link in links) == statuses, f"expected links that are {statuses}, but found {links}"
        return links

    return eventually(check)


def wait_for_upstream_keys(admin, host, *keys):
    def check():
        bindings = admin.get(f"exchanges/{host}/shared/bindings/source")
        found = sorted(binding["routing_key"] for binding in bindings if binding["destination_type"] == "exchange")
        assert found == sorted(keys), f"expected the upstream bindings {keys}, but found {found}"

    eventually(check)


def subscribe(channel, *keys):
    channel.exchange_declare("shared", "topic", durable=True)
    channel.queue_declare("inbox", durable=True)
    for key in keys:
        channel.queue_bind("inbox", "shared", key)


def test_queues_that_federate_each_other_move_messages_only_to_a_consumer(admin, hosts, down, up):
    for channel in (up, down):
        channel.queue_declare("shared", durable=True)
    up.queue_bind("shared", "amq.topic", "#")
    publish_numbers(up, "amq.topic", "job.new", 50)

    federate(admin, hosts.near, hosts.far, "queues", **{"prefetch-count": 5})
    federate(admin, hosts.far, hosts.near, "queues")
    [link] = wait_for_links(admin, hosts.near, "running")
    wait_for_links(admin, hosts.far, "running")
    assert (link["type"], link["queue"], link["upstream"]) == ("queue", "shared", "other")
    assert PASSWORD not in str(link)
    assert length(up, "shared") == 50

    deliveries = down.consume("shared", auto_ack=True, inactivity_timeout=30)
    for number in range(50):
        method, _, body = next(deliveries)
        assert (body, method.exchange, method.routing_key) == (str(number).encode(), "amq.topic", "job.new")
    wait_for_lengths(up, {"shared": 0})


def test_exchange_receives_what_its_bindings_match(admin, hosts, down, up):
    subscribe(down, "a.*", "b.*")
    federate(admin, hosts.near, hosts.far, "exchanges")
    wait_for_upstream_keys(admin, hosts.far, "a.*", "b.*")

    up.basic_publish("shared", "c.1", "unwanted")
    up.basic_publish("shared", "a.1", "wanted", BasicProperties(user_id="admin"))
    method, properties, body = next_message(down, "inbox")
    assert (body, method.exchange, method.routing_key, properties.user_id) == (b"wanted", "shared", "a.1", None)
    assert properties.headers["x-received-from"][0]["exchange"] == "shared"
    assert PASSWORD not in str(properties)

    down.queue_unbind("inbox", "shared", "a.*")
    down.queue_bind("inbox", "shared", "c.*")
    wait_for_upstream_keys(admin, hosts.far, "b.*", "c.*")

    admin.call("DELETE", f"policies/{hosts.near}/all")
    wait_for_links(admin, hosts.near)
    wait_for_upstream_keys(admin, hosts.far)
    eventually(lambda: check_upstream_has_no_queue(admin, hosts))


def check_upstream_has_no_queue(admin, hosts):
    queues = admin.names(f"queues/{hosts.far}")
    assert not queues, f"the upstream still has the queues {queues}"


def test_exchange_catches_up_after_a_pause_and_a_change_of_leader(cluster, admin, hosts, down, up):
    subscribe(down, "old", "kept")
    federate(admin, hosts.near, hosts.far, "exchanges")
    wait_for_upstream_keys(admin, hosts.far, "kept", "old")

    admin.command(f"link pause other --component federation-upstream -p {hosts.near}")
    wait_for_links(admin, hosts.near, "shutdown")
    publish_numbers(up, "shared", "kept", 20)
    down.queue_unbind("inbox", "shared", "old")
    admin.command(f"link resume other --component federation-upstream -p {hosts.near}")

    for node in cluster.nodes[:2]:
        eventually(lambda: cluster.make_leader(node, hosts.near))
    wait_for_upstream_keys(admin, hosts.far, "kept")
    wait_for_lengths(down, {"inbox": 20})
    assert drain(down, "inbox") == [str(number) for number in range(20)]


def test_exchanges_that_federate_each_other_do_not_echo(admin, hosts, down, up):
    for channel in (up, down):
        subscribe(channel, "#")
    federate(admin, hosts.near, hosts.far, "exchanges")
    federate(admin, hosts.far, hosts.near, "exchanges")
    for host in (hosts.near, hosts.far):
        wait_for_upstream_keys(admin, host, "#")

    # An echo of the first message would be ahead of the second on its way back.
    up.basic_publish("shared", "k", "there")
    wait_for_lengths(down, {"inbox": 1})
    down.basic_publish("shared", "k", "back")
    wait_for_lengths(up, {"inbox": 2})
    assert drain(up, "inbox") == ["there", "back"]

    # The binding of one link must not keep that of the other.
    down.queue_unbind("inbox", "shared", "#")
    wait_for_upstream_keys(admin, hosts.far)


def test_standard_exchange_is_federated_before_a_client_connects(admin, hosts, cleanup):
    host = f"{hosts.near}-unused"
    admin.put(f"vhosts/{host}")
    cleanup.callback(admin.call, "DELETE", f"vhosts/{host}")

    admin.put(f"parameters/federation-upstream/{host}/other", {"value": {"uri": uri_of(admin, hosts.far)}})
    admin.put(f"policies/{host}/topic", {"pattern": "^amq.topic$", "definition": {"federation-upstream": "other"}})
    wait_for_links(admin, host, "running")


def test_upstream_of_an_exchange_cannot_leave_its_queue_behind(admin, hosts, down):
    subscribe(down, "#")
    federate(admin, hosts.near, hosts.far, "exchanges")
    wait_for_links(admin, hosts.near, "running")

    response = admin.request(
        "PUT", f"parameters/federation-upstream/{hosts.near}/other", {"value": {"uri": uri_of(admin, "elsewhere")}}
    )

    assert "leave behind" in response.text


def test_invalid_definitions_are_refused(admin, hosts):
    uri = uri_of(admin, hosts.far)
    both = {"federation-upstream": "a", "federation-upstream-set": "b"}

    for path, body, reason in [
        ("parameters/federation-upstream/{}/bad", {"value": {}}, "uri"),
        ("parameters/federation-upstream/{}/bad", {"value": {"uri": uri, "max-hops": 2}}, "max-hops"),
        ("parameters/federation-upstream/{}/bad", {"value": {"uri": "amqp://192.0.2.1"}}, "allow"),
        ("parameters/federation-upstream-set/{}/bad", {"value": [{"upstream": "a", "uri": uri}]}, "uri"),
        ("policies/{}/bad", {"pattern": "", "definition": both}, "combined"),
        ("operator-policies/{}/bad", {"pattern": "", "definition": {"federation-upstream": "a"}}, "operator"),
    ]:
        response = admin.request("PUT", path.format(hosts.near), body)
        assert response.status == 400, body
        assert reason in response.text
        assert PASSWORD not in response.text
    assert admin.get(f"parameters/federation-upstream/{hosts.near}") == []


def test_link_moves_its_backlog_after_its_policy_is_gone(cluster, admin, hosts, down, up):
    subscribe(down, "old")
    federate(admin, hosts.near, hosts.far, "exchanges")
    wait_for_links(admin, hosts.near, "running")
    cluster.run(f"link pause other -p {hosts.near}")

    subscribe(down, "new")
    wait_for_upstream_keys(admin, hosts.far, "old", "new")
    publish_numbers(up, "shared", "new", 20)
    up.basic_publish("shared", "old", "", BasicProperties(headers={"x-received-from": "no list of hops"}))

    admin.call("DELETE", f"policies/{hosts.near}/all")
    wait_for_upstream_keys(admin, hosts.far)
    cluster.run(f"link resume other -p {hosts.near}")
    wait_for_lengths(down, {"inbox": 21})
    wait_for_links(admin, hosts.near)


def test_worker_that_leaves_uses_up_no_attempts_at_the_upstream(admin, hosts, down, up):
    up.queue_declare("shared", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
    down.queue_declare("shared", durable=True)
    publish_numbers(up, "", "shared", 200)
    federate(admin, hosts.near, hosts.far, "queues", **{"prefetch-count": 50})

    def check_total():
        assert length(up, "shared") + length(down, "shared") == 190

    with down.connection.channel() as worker:
        worker.basic_qos(prefetch_count=1)
        for delivery, _, _ in itertools.islice(worker.consume("shared"), 10):
            down.connection.sleep(0.1)
            worker.basic_ack(delivery.delivery_tag)
    eventually(check_total)


def test_policy_does_not_pass_to_the_upstream_of_another_user(cluster, admin, hosts, down):
    admin.put("users/planner", {"password": cluster.password, "tags": "policymaker"})
    admin.put(f"permissions/{hosts.near}/planner", EVERYTHING)
    planner = User(cluster, "planner")
    path = f"parameters/federation-upstream/{hosts.near}/other"

    planner.put(path, {"value": {"uri": f"amqp:///{hosts.near}"}})
    planner.put(f"policies/{hosts.near}/own", {"pattern": "^shared", "definition": {"federation-upstream": "other"}})
    planner.call("DELETE", path)
    admin.put(path, {"value": {"uri": f"amqp:///{hosts.far}"}})
    subscribe(down, "secret")

    assert "upstream of another user" in wait_for_links(admin, hosts.near, "error")[0]["error"]


@pytest.mark.parametrize("limit", [{}, {"x-max-length": 20}, {"x-max-length-bytes": 40}, {"x-message-ttl": 600_000}], ids=str)
def test_link_holds_nothing_that_it_would_return_when_its_worker_leaves(admin, hosts, down, up, limit):
    up.queue_declare("shared", durable=True)
    down.queue_declare("shared", durable=True, arguments=limit)
    publish_numbers(up, "", "shared", 200)
    admin.put(f"vhost-limits/{hosts.near}/max-queues", {"value": 1})
    federate(admin, hosts.near, hosts.far, "queues", **{"prefetch-count": 50})

    def check_total():
        assert length(up, "shared") + length(down, "shared") == 189

    down.basic_qos(prefetch_count=1)
    for delivery, _, _ in itertools.islice(down.consume("shared", inactivity_timeout=DEADLINE_S), 10):
        down.connection.sleep(0.1)
        down.basic_ack(delivery.delivery_tag)
    eventually(check_total)


def test_upstream_without_a_path_is_in_the_own_virtual_host(admin, hosts, down):
    subscribe(down, "#")
    federate(admin, hosts.near, hosts.near, "exchanges", uri=uri_of(admin, "")[:-1], exchange="amq.topic")
    wait_for_links(admin, hosts.near, "running")

    publish_numbers(down, "amq.topic", "key", 3)
    wait_for_lengths(down, {"inbox": 3})


def test_slow_worker_gets_few_messages_that_expire(admin, hosts, down, up):
    for channel in (up, down):
        channel.queue_declare("shared", durable=True)
    for _ in range(50):
        up.basic_publish("", "shared", b"job", BasicProperties(expiration="200000"))
    down.basic_qos(prefetch_count=1)
    down.basic_consume("shared", lambda *_: None)

    def check_filled():
        assert length(down, "shared") > 10

    federate(admin, hosts.near, hosts.far, "queues")
    eventually(check_filled)
    assert length(up, "shared") >= 20


def test_application_can_declare_what_a_link_has_created(admin, hosts, down, up):
    def declare(channel):
        channel.exchange_declare("shared", "topic", auto_delete=True, arguments={"alternate-exchange": "amq.fanout"})
        channel.queue_declare("shared")

    declare(down)
    federate(admin, hosts.near, hosts.far, "all")
    wait_for_links(admin, hosts.near, "running", "running")
    declare(up)


def test_message_whose_headers_fill_a_frame_blocks_no_link(admin, hosts, down, up):
    subscribe(down, "#")
    federate(admin, hosts.near, hosts.far, "exchanges")
    wait_for_upstream_keys(admin, hosts.far, "#")

    up.basic_publish("shared", "k", "large", BasicProperties(headers={"h": "x" * 131_000}))
    up.basic_publish("shared", "k", "next")
    wait_for_lengths(down, {"inbox": 2})
