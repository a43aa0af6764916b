"""Old and careless devices, and permissions that change while devices are connected or asleep."""

import json
from urllib.parse import quote

import pytest

from conformance.mqtt.kit.client import Client, Refused, describe, payloads
from conformance.mqtt.kit.wire import MQTT_3_1_1, MQTT_5, Will
from support.user import EVERYTHING, User
from support.waiting import eventually

LASTING = {"clean": False, "session_expiry": 600}


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster("--mqtt-absence-max-ms=1s", has_tls=True) as cluster:
        yield cluster


@pytest.fixture
def site(request, cluster):
    return Site(cluster, request.node.name)


class Site:
    """The topics, sessions and users of one test."""

    def __init__(self, cluster, root):
        self.cluster = cluster
        self.root = root
        self.admin = User(cluster)
        self.backend = self.connect("backend")

    def connect(self, name="device", user="admin", version=MQTT_5, **options):
        url = f"mqtt://{quote(user)}:{self.cluster.password}@{self.admin.node.addresses['mqtt']}"
        return Client(url, version, self.root, self.root + name).connect(**options)

    def add_user(self, name, **grants):
        self.admin.put(f"users/{name}", {"password": self.cluster.password, "tags": ""})
        self.admin.put(f"permissions/%2F/{name}", EVERYTHING | grants)
        return name

    def restrict(self, user, read):
        self.admin.put(f"topic-permissions/%2F/{user}", {"exchange": "amq.topic", "write": ".*", "read": read})

    def wait_for_session(self, **expected):
        def check():
            session = json.loads(self.cluster.run(f"mqtt session {self.root}device"))["session"]
            assert {key: session[key] for key in expected} == expected

        eventually(check)


def test_mqtt_3_1_and_a_user_with_colons_connect(site):
    device = site.connect(user=site.add_user("02:00:00:00:00:01"), version=MQTT_3_1_1, protocol="MQIsdp", level=3)
    device.write(b"\x8a" + device.encode_subscribe("~/a")[1:])
    device.wait("SUBACK")

    site.backend.publish("~/a")
    assert describe(device.messages(1)) == ["~/a m qos1"]


def test_bridge_gets_retain_flags_and_none_of_its_own_messages(site):
    state = "$SYS/broker/connection/site/state"
    bridge = site.connect(version=MQTT_3_1_1, level=0x84, will=Will(state, "0"))
    bridge.publish(state, "1", retain=True)
    bridge.subscribe("~/#")

    bridge.publish("~/own")
    site.backend.publish("~/other", retain=True)
    assert describe(bridge.messages(1)) == ["~/other m qos1 retain"]


def test_only_the_node_publishes_below_sys(site):
    check = site.connect()
    check.subscribe("$SYS/#")

    with pytest.raises(Refused, match="0x87"):
        site.backend.publish("$SYS/broker/uptime")
    check.subscribe("#", retain_handling=2)
    site.cluster.run("publish amq.topic forged --routing-key=$SYS.broker.uptime")
    assert [message.topic for message in check.messages(2)] == ["$SYS/broker/version", "$SYS/broker/uptime"]


def test_missing_ack_stops_no_message_until_qos_2_needs_its_identifier(site):
    device = site.connect(receive_maximum=1_000)
    device.subscribe("~/a", qos=2)
    site.backend.publish("~/a", "never acknowledged")
    device.message()

    for qos in (1, 2):
        # 32,767 messages in all. With larger bursts, a node that is short of CPU time falls behind and closes its clients.
        for _ in range(151):
            site.backend.write(site.backend.encode_publish("~/a", qos=0) * 217)
            for _ in range(217):
                device.message()
        site.backend.publish("~/a", "with the same identifier", qos=qos)
        if qos == 1:
            assert payloads(device.messages(1)) == ["with the same identifier"]

    assert device.wait_for_close(60) == "closed"
    assert "has not acknowledged earlier ones" in site.admin.node.log.read_text()


def test_qos_0_needs_no_room_in_the_receive_maximum(site):
    device = site.connect(receive_maximum=1)
    device.subscribe("~/a")
    for number, qos in enumerate([1, 0, 0, 1]):
        site.backend.publish("~/a", number, qos=qos)

    held = device.messages(3, ack=False)
    device.ack(held[0])
    assert [payloads(held), payloads(device.messages(1))] == [["0", "1", "2"], ["3"]]


def test_consumer_timeout_does_not_apply_to_a_device(site):
    site.admin.put("policies/%2F/timeout", {"pattern": site.root, "definition": {"consumer-timeout": 1}})
    device = site.connect(**LASTING)
    device.subscribe("~/a", "$share/workers/~/b")
    site.backend.publish("~/a")
    site.backend.publish("~/b")

    assert len(device.messages(2, ack=False)) == 2
    assert (device.messages(), device.status()) == ([], "open")


def test_full_session_is_reported_and_stops_no_publisher(site):
    definition = {"max-length": 2, "overflow": "reject-publish"}
    site.admin.put("policies/%2F/small", {"pattern": f"{site.root}device", "definition": definition})
    device = site.connect(**LASTING)
    device.subscribe("~/a")
    device.disconnect()

    def check():
        site.backend.publish("~/a")
        assert f"miss messages: {site.root}device" in str(site.cluster.status()["problems"])

    eventually(check)
    site.connect().disconnect()


def test_forgotten_session_is_reported_and_stops_growing(site):
    device = site.connect(**LASTING)
    device.subscribe("~/a")
    device.disconnect()

    def check():
        site.backend.publish("~/a", bytes(8 << 20))
        problems = str(site.cluster.status()["problems"])
        assert f"are far behind: {site.root}device" in problems
        assert f"miss messages: {site.root}device" in problems

    for _ in range(8):
        site.backend.publish("~/a", bytes(8 << 20))
    eventually(check)
    site.connect().disconnect()


def test_forbidden_message_ends_at_its_delivery(site):
    site.restrict(site.add_user("panel"), "^(?!.*secret)")
    device = site.connect(user="panel", **LASTING)
    device.subscribe("~/#")
    device.disconnect()

    site.backend.publish_all([("~/secret", "")] * 300 + [("~/news", "public")])
    site.wait_for_session(waiting=301)
    assert payloads(site.connect(user="panel", receive_maximum=10, **LASTING).messages(1)) == ["public"]
    site.wait_for_session(waiting=0, unacked=0)
    assert "unauthorized" in site.cluster.run(f"mqtt session {site.root}device")


def test_mistake_in_a_permission_costs_a_sleeping_device_no_message(site):
    device = site.connect(user=site.add_user("lamp"), **LASTING)
    device.subscribe("~/a")
    device.disconnect()

    site.restrict("lamp", "^mistake")
    site.backend.publish_all([("~/a", number) for number in range(10)])
    # A background task would need some time to remove the messages.
    site.backend.listen(2)

    site.restrict("lamp", ".*")
    assert payloads(site.connect(user="lamp", **LASTING).messages(10)) == [str(number) for number in range(10)]


@pytest.mark.parametrize("reconnects", [False, True])
def test_mistake_in_a_permission_costs_a_connected_device_no_message(site, reconnects):
    def problems():
        return str(site.cluster.status()["problems"])

    def check_named():
        assert f"were forbidden at their delivery: {site.root}device" in problems()

    device = site.connect(user=site.add_user("meter"), **LASTING)
    device.subscribe("~/down")
    device.subscribe("~/news")

    site.restrict("meter", "news$")
    site.backend.publish_all([("~/down", number) for number in range(300)] + [("~/news", "passes")])
    assert payloads(device.messages(1)) == ["passes"]
    site.wait_for_session(waiting=300, unacked=0)
    eventually(check_named)

    if reconnects:
        device.disconnect()
    site.backend.publish_all([("~/down", number) for number in range(300, 310)])
    site.restrict("meter", ".*")
    if reconnects:
        device = site.connect(user="meter", **LASTING)

    assert payloads(device.messages(310)) == [str(number) for number in range(310)]
    site.wait_for_session(waiting=0, unacked=0)
    assert "SUBSCRIPTIONS_FORBIDDEN" not in problems()


def test_forbidden_messages_in_a_full_session_displace_no_others(site):
    definition = {"max-length": 20, "overflow": "reject-publish"}
    site.admin.put("policies/%2F/twenty", {"pattern": f"{site.root}device", "definition": definition})
    device = site.connect(user=site.add_user("pump"), **LASTING)
    device.subscribe("~/down")
    device.subscribe("~/news")

    site.restrict("pump", "news$")
    site.backend.publish_all([("~/down", number) for number in range(20)])
    site.wait_for_session(waiting=20, unacked=0)

    site.backend.publish_all([("~/news", number) for number in range(5)])
    assert payloads(device.messages(5)) == [str(number) for number in range(5)]
    site.wait_for_session(waiting=19, unacked=0, missed=1)
    site.connect(user="pump").disconnect()


def test_return_with_the_same_permissions_reads_no_forbidden_message_again(site):
    def count_entries():
        return sum(group["commit_index"] for group in site.cluster.status()["groups"])

    device = site.connect(user=site.add_user("gauge"), receive_maximum=10, **LASTING)
    device.subscribe("~/down")
    device.subscribe("~/news")

    site.restrict("gauge", "news$")
    site.backend.publish_all([("~/down", number) for number in range(3_000)])
    site.wait_for_session(waiting=3_000, unacked=0)
    device.disconnect()
    site.backend.publish_all([("~/news", "passes")])

    before = count_entries()
    assert payloads(site.connect(user="gauge", receive_maximum=10, **LASTING).messages(1)) == ["passes"]
    assert count_entries() - before < 30
    site.connect(user="gauge").disconnect()


def test_client_that_may_not_use_its_session_is_closed_and_keeps_its_messages(site):
    device = site.connect(user=site.add_user("valve"), receive_maximum=1, **LASTING)
    device.subscribe("~/a")
    site.backend.publish_all([("~/a", number) for number in range(300)])

    site.admin.put("permissions/%2F/valve", EVERYTHING | {"read": "^mistake$"})
    assert device.wait_for_close() == "closed"
    with pytest.raises(Refused, match="0x87"):
        site.connect(user="valve", **LASTING)

    site.admin.put("permissions/%2F/valve", EVERYTHING)
    assert payloads(site.connect(user="valve", **LASTING).messages(300)) == [str(number) for number in range(300)]


def test_only_workers_join_a_shared_subscription(site):
    viewer = site.connect(user=site.add_user("viewer", read=r"^amq\.topic$|^mqtt-subscription-|^mqtt-share-viewers/"))

    viewer.subscribe("$share/viewers/~/a")
    with pytest.raises(Refused, match="0x87"):
        viewer.subscribe("$share/billing/~/a")


def test_deleted_user_has_no_will_and_locks_no_device_out(site):
    site.backend.subscribe("~/status")
    device = site.connect(user=site.add_user("january"), will=Will(), **LASTING)
    with pytest.raises(Refused, match="0x87"):
        site.connect(user=site.add_user("february"))

    site.admin.call("DELETE", "users/january")
    assert device.wait_for_close() == "closed"

    site.connect(user="february").publish("~/status", "online")
    assert payloads(site.backend.messages(1)) == ["online"]


def test_will_is_charged_to_the_quota(site):
    site.cluster.run(f"quota set --of-user={site.add_user('chatty')} --bytes-per-second=100")

    with pytest.raises(Refused, match="0x97"):
        for _ in range(20):
            site.connect(user="chatty", will=Will(payload=bytes(20_000))).drop()


def test_used_up_quota_lets_a_session_resume(site):
    site.connect(user=site.add_user("fleet"), will=Will(), **LASTING).disconnect()
    site.cluster.run("quota set --of-user=fleet --bytes-per-second=100")
    site.connect("camera", user="fleet").publish("~/image", bytes(100_000))

    lamp = site.connect(user="fleet", will=Will(), **LASTING)
    lamp.write(lamp.encode_publish("~/state"))
    lamp.listen(0.5)
    lamp.ping()


def test_mistake_in_a_permission_gives_no_session_away(site):
    site.connect(user=site.add_user("owner"), **LASTING).disconnect()
    site.admin.call("DELETE", "permissions/%2F/owner")

    with pytest.raises(Refused, match="0x87"):
        site.connect(user=site.add_user("thief"))


def test_member_that_has_left_a_share_takes_no_further_message(site):
    leaving = site.connect("leaving")
    leaving.subscribe("$share/workers/~/jobs")
    site.backend.publish("~/jobs", "unacknowledged")
    leaving.messages(1, ack=False)

    staying = site.connect("staying")
    staying.subscribe("$share/workers/~/jobs")
    leaving.unsubscribe("$share/workers/~/jobs")
    site.backend.publish_all([("~/jobs", number) for number in range(10)])
    assert len(staying.messages(10)) == 10


def test_restarted_publisher_may_reuse_an_identifier(site):
    site.backend.subscribe("~/a")
    site.connect(**LASTING).publish("~/a", "old", qos=2, packet_id=1, release=False)
    site.connect(**LASTING).publish("~/a", "new", qos=2, packet_id=1)

    assert payloads(site.backend.messages(2)) == ["old", "new"]


def test_few_deliveries_with_qos_2_are_incomplete(site):
    device = site.connect()
    device.subscribe("~/a", qos=2)
    for number in range(30):
        site.backend.publish("~/a", number, qos=2)

    assert len(device.messages(20, ack=False)) == 20


def test_shared_message_keeps_its_identifier(site):
    worker = site.connect(**LASTING)
    worker.subscribe("$share/workers/~/a")
    site.backend.publish_all([("~/a", 0), ("~/a", 1)])
    first, second = worker.messages(2, ack=False)
    worker.ack(first)
    worker.disconnect()

    assert site.connect(**LASTING).message().packet_id == second.packet_id


def test_device_that_loses_the_race_for_a_quota_gets_its_pings_answered(site):
    site.cluster.run(f"quota set --of-user={site.add_user('racers')} --bytes-per-second=1000")
    cameras = [site.connect(name, user="racers") for name in "ab"]
    cameras[0].publish("~/a", bytes(3_000))

    for camera in cameras:
        camera.write(camera.encode_publish("~/a", bytes(500_000)))
    for camera in cameras:
        camera.listen(3)
        camera.ping()
