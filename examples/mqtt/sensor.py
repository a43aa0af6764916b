"""Publishes each temperature that it reads from its input. See docs/guides/mqtt.md."""

import sys

import paho.mqtt.client as mqtt


def main(room, address="localhost:1883"):
    status = f"rooms/{room}/status"

    def on_connect(client, *_details):
        client.publish(status, "online", qos=1, retain=True)

    # The session keeps QoS 2 exact across a reconnect. The cluster publishes the will when it loses the sensor.
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=f"sensor-{room}", clean_session=False)
    client.will_set(status, "offline", qos=1, retain=True)
    client.on_connect = on_connect

    host, port = address.split(":")
    client.connect(host, int(port))
    client.loop_start()

    for line in sys.stdin:
        sent = client.publish(f"rooms/{room}/temperature", float(line), qos=2, retain=True)

        # The library keeps a message that it cannot send now, and sends it after it has reconnected.
        if sent.rc == mqtt.MQTT_ERR_SUCCESS:
            sent.wait_for_publish()


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit("usage: sensor.py ROOM [HOST:PORT]")
    main(*sys.argv[1:])
