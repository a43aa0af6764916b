"""The client of test_failover.py in paho-mqtt, with MQTT 5. Usage: client.py PASSWORD HOST:PORT..."""

import itertools
import sys
import time

import paho.mqtt.client as mqtt

INTERVAL_S = 0.02

password, *addresses = sys.argv[1:]
numbers = itertools.count()
unconfirmed = {}

client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "paho-mqtt", protocol=mqtt.MQTTv5)
client.username_pw_set("admin", password)
client.on_message = lambda _client, _data, message: print("received", message.payload.decode())


@client.publish_callback()
def on_publish(_client, _data, packet_id, reason, _properties):
    print("refused" if reason.is_failure else "confirmed", unconfirmed.pop(packet_id))


properties = mqtt.Properties(mqtt.PacketTypes.CONNECT)
properties.SessionExpiryInterval = 3600
is_subscribed = False

for address in itertools.cycle(addresses):
    host, port = address.split(":")
    try:
        client.connect(host, int(port), clean_start=False, properties=properties)
    except OSError:
        continue

    while client.loop(INTERVAL_S) == mqtt.MQTT_ERR_SUCCESS:
        if client.is_connected() and not is_subscribed:
            client.subscribe("failover/python", qos=1)
            is_subscribed = True
        if client.is_connected() and not unconfirmed:
            number = next(numbers)
            unconfirmed[client.publish("failover/python", number, qos=1).mid] = number
            time.sleep(INTERVAL_S)
