"""Links, moves and the class `link` of AMQP give a user no permission that it lacks."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from suites.amqp.clients import length, wait_for_lengths
from support.user import EVERYTHING, User
from support.waiting import eventually

from .helpers import assert_command_fails


@pytest.fixture(scope="module")
def cluster(linking_cluster):
    return linking_cluster


@pytest.fixture
def add_host(cluster, admin, open_channel, cleanup):
    def add_host(name):
        admin.put(f"vhosts/{name}")
        cleanup.callback(admin.request, "DELETE", f"vhosts/{name}")
        admin.put(f"permissions/{name}/admin", EVERYTHING)
        cluster.balance_leaders()
        return open_channel(admin, name)

    return add_host


def add_user(admin, name, tags=""):
    admin.put(f"users/{name}", {"password": "word", "tags": tags})
    return User(admin.cluster, name, "word")


def check_link(admin, host, text):
    links = admin.command(f"link list --vhost={host}")
    assert text in links, f"expected {text!r} in {links}"


def test_move_stops_when_its_user_loses_a_permission(admin, add_host):
    channel = add_host("revoked")
    leaver = add_user(admin, "leaver")
    admin.put("permissions/revoked/leaver", EVERYTHING)
    for queue in ("salaries", "inbox"):
        channel.queue_declare(queue, durable=True)
    admin.command("publish --queue salaries --vhost=revoked", stdin="secret\n" * 5_000)

    def has_started():
        assert length(channel, "inbox") > 0, "no message was moved"

    with ThreadPoolExecutor() as pool:
        moving = pool.submit(leaver.try_command, "move salaries inbox --yes --credit=1 --vhost=revoked")
        eventually(has_started)
        admin.put("permissions/revoked/leaver", {**EVERYTHING, "read": "^inbox$"})
        assert_command_fails(moving.result(), "PERMISSION_DENIED.*no longer has consume")

    assert length(channel, "inbox") < 5_000


def test_largest_link_does_not_survive_the_deletion_of_its_owner(admin, add_host):
    add_host("padded")
    owner = add_user(admin, "padder", "policymaker")
    admin.put("permissions/padded/padder", EVERYTHING)
    shovel = {"src-uri": "amqp:///padded", "src-queue": "a", "dest-uri": "amqp:///padded", "dest-queue": "b"}

    for padding in range(16 << 10, 14 << 10, -8):
        value = {**shovel, "src-consumer-args": {"padding": "x" * padding}}
        if owner.request("PUT", "parameters/shovel/padded/large", {"value": value}).status == 201:
            break

    admin.call("DELETE", "users/padder")
    assert "padder (deleted)" in admin.command("link describe large --vhost=padded")


def test_administrator_of_one_vhost_restores_only_links_that_it_owns(admin, add_host, cleanup):
    add_host("tenancy")
    tenant = add_user(admin, "tenant", "management")
    admin.command("role put tenant administer,consume@tenancy administer@tenancy-copy administer@tenancy-theft")
    admin.command("user roles tenant tenant")
    cleanup.callback(admin.request, "DELETE", "vhosts/tenancy-copy")
    shovel = {"src-uri": "amqp:///tenancy", "src-queue": "a", "dest-uri": "amqp:///tenancy", "dest-queue": "b"}

    tenant.put("parameters/shovel/tenancy/own", {"value": shovel, "paused": True})
    admin.command("backup tenancy --file=own.backup")
    tenant.command("restore tenancy=tenancy-copy --file=own.backup")

    admin.put("parameters/shovel/tenancy/foreign", {"value": shovel, "paused": True})
    admin.command("backup tenancy --file=foreign.backup")
    assert_command_fails(tenant.try_command("restore tenancy=tenancy-theft --file=foreign.backup"), "PERMISSION_DENIED.*link")


def test_deleting_a_restored_copy_keeps_the_queue_of_the_original(cluster, admin, add_host, cleanup):
    channel = add_host("original")
    cleanup.callback(admin.request, "DELETE", "vhosts/rehearsal")
    shovel = {"src-uri": "amqp:///original", "src-exchange": "amq.fanout", "dest-uri": "amqp:///original", "dest-queue": "copies"}
    admin.put("parameters/shovel/original/copy", {"value": shovel})

    eventually(lambda: check_link(admin, "original", "running"))
    admin.command("link pause copy --vhost=original")
    eventually(lambda: check_link(admin, "original", "paused"))
    channel.basic_publish("amq.fanout", "", "precious")
    [own] = [name for name in admin.names("queues/original") if name.startswith("quorate.link.")]

    admin.command("backup original --file=original.backup")
    admin.command("restore original=rehearsal --file=original.backup")
    cluster.balance_leaders()
    eventually(lambda: check_link(admin, "rehearsal", "paused"))
    admin.command("link delete copy --yes --vhost=rehearsal")

    def check_warning():
        assert any("may be a restored copy" in log.read_text() for log in cluster.directory.glob("*.log")), (
            "no node has said that it keeps the queue"
        )

    eventually(check_warning)
    wait_for_lengths(channel, {own: 1})


def test_only_a_user_that_may_publish_everywhere_keeps_the_address_of_a_message(admin, add_host):
    channel = add_host("forgery")
    forger = add_user(admin, "forger", "policymaker")
    admin.put("permissions/forgery/forger", {**EVERYTHING, "write": "^amq\\.default$"})
    channel.queue_declare("from", durable=True)
    channel.basic_publish("", "from", "message")

    shovel = {"src-uri": "amqp:///forgery", "src-queue": "from", "dest-uri": "amqp:///forgery", "dest-queue": "to"}
    forger.put("parameters/shovel/forgery/keep", {"value": {**shovel, "dest-keep-address": True, "reconnect-delay": 1}})
    eventually(lambda: check_link(admin, "forgery", "write access to all exchanges"))

    admin.put("permissions/forgery/forger", EVERYTHING)
    wait_for_lengths(channel, {"from": 0, "to": 1})


def test_policymaker_borrows_no_upstream_and_no_secret(admin, add_host):
    add_host("lent").queue_declare("payroll", durable=True)
    pat = add_user(admin, "pat", "policymaker")
    admin.put("permissions/lent/pat", EVERYTHING)
    admin.put("parameters/federation-upstream/lent/news", {"value": {"uri": "amqp:///%2F"}})

    def policy(key, name):
        return {"pattern": "^payroll$", "definition": {key: name}}

    for path, body in [
        ("policies/lent/borrow", policy("federation-upstream", "news")),
        ("policies/lent/borrow", policy("federation-upstream-set", "all")),
        ("parameters/federation-upstream/lent/own", {"value": {"uri": "amqp://x:secret:eu@127.0.0.1"}}),
    ]:
        with pytest.raises(AssertionError, match="401|403"):
            pat.put(path, body)

    pat.put("parameters/federation-upstream-set/lent/mine", {"value": [{"upstream": "news"}]})
    pat.put("policies/lent/borrow", policy("federation-upstream-set", "mine"))
    eventually(lambda: check_link(admin, "lent", "the upstream of another user"))
