"""Ways in which MQTT devices can harm other clients, also those of their own virtual host."""

import contextlib
import time

from conformance.mqtt.kit.client import Client, Refused, payloads
from conformance.mqtt.kit.wire import MQTT_5, Will

from .abuses import FLOOD_S, abuse

LASTING = {"clean": False, "session_expiry": 600}


def connect(tenant, name, user=None, **options):
    user = user or tenant
    url = f"mqtt://{tenant.name}%3A{user.name}:{user.password}@{tenant.node.addresses['mqtt']}"
    return Client(url, MQTT_5, "site", name).connect(**options)


def check_other_user(tenant):
    """A new device of another user still works in the same virtual host."""
    device = connect(tenant, "other", tenant.admin, **LASTING)
    device.subscribe("other/#")
    device.publish("other/state", retain=True)
    assert payloads(device.messages(1)) == ["m"]


@abuse
def slow_device(tenant):
    phone = connect(tenant, "phone")
    phone.subscribe("camera", qos=0)
    connect(tenant, "camera").publish_all([("camera", bytes(100_000))] * 2_000)

    kept = 0
    while messages := phone.messages():
        kept += len(messages)
    assert kept < 1_000
    return f"{kept // 10} of 200 MB wait for a subscriber with QoS 0"


@abuse
def long_filters(tenant):
    device = connect(tenant, "lamp", **LASTING)
    with contextlib.suppress(Refused):
        for batch in range(100):
            device.subscribe(*[f"{batch}-{number}{'/' * 230}#" for number in range(100)])

    check_other_user(tenant)
    assert connect(tenant, "lamp", **LASTING).session_present
    return f"one device gets {100 * batch:,} filters of 230 levels"


@abuse
def absent_devices(tenant):
    for number in range(10):
        device = connect(tenant, f"absent{number}", **LASTING)
        device.subscribe(*[f"{bits:08b}".replace("0", "a/").replace("1", "+/") + "#" for bits in range(256)], qos=0)
        device.disconnect()

    connect(tenant, "publisher").publish_all([("a/" * 8 + str(number), "") for number in range(500)])
    return "500 messages match 2,560 filters of absent devices"


@abuse
def repeated_subscriptions(tenant):
    connect(tenant, "publisher").publish_all([(f"state/{number}", "m") for number in range(2_000)], retain=True)
    for _ in range(100):
        hub = connect(tenant, "hub", receive_maximum=10, **LASTING)
        hub.subscribe("state/#")
        hub.drop()

    assert len(connect(tenant, "hub", **LASTING).messages(2_000)) == 2_000
    return "100 reconnects leave one copy of 2,000 retained messages"


@abuse
def many_wills(tenant):
    deadline = time.monotonic() + FLOOD_S
    count = 0
    with contextlib.suppress(Refused):
        while time.monotonic() < deadline:
            connect(tenant, f"lost{count}", will=Will(payload=bytes(27_000), will_delay=600), **LASTING).drop()
            count += 1

    check_other_user(tenant)
    return f"{count:,} sessions leave wills of 27 kB"


@abuse
def retired_device(tenant):
    tenant.put(f"policies/{tenant.name}/all", {"pattern": ".*", "definition": {"max-length": 5, "overflow": "reject-publish"}})
    retired = connect(tenant, "retired", **LASTING)
    retired.subscribe("#")
    retired.disconnect()

    connect(tenant, "publisher").publish_all([("prices", "")] * 5_000)
    check_other_user(tenant)
    return "5,000 messages pass a full session"


@abuse
def growing_backlogs(tenant):
    for number in range(500):
        device = connect(tenant, f"asleep{number}", **LASTING)
        device.subscribe("orders/0")
        device.disconnect()

    # Different expiry times keep the messages from sharing their records.
    publisher = connect(tenant, "publisher")
    for count in range(0, 200_000, 50):
        expiries = [100_000 + number * 7919 ** 2 % 10 ** 9 for number in range(50)]
        publisher.write(b"".join(publisher.encode_publish("orders/0", message_expiry=expiry) for expiry in expiries))
        try:
            for _ in expiries:
                publisher.wait("PUBACK")
        except TimeoutError:
            break

    check_other_user(tenant)
    return f"a device must wait after {count:,} messages to 500 sessions of its user"
