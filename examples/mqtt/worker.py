"""Reads the temperatures from a queue over AMQP, and switches each room's heating. See docs/guides/mqtt.md."""

import sys
import warnings

import pika

COLD_CELSIUS = 19

# pika recommends its newer connection, but that one has no transactions.
warnings.filterwarnings("ignore", "BlockingConnection is deprecated", DeprecationWarning)


def main(url="amqp://localhost"):
    channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
    channel.queue_declare("thermostat", durable=True)
    channel.queue_bind("thermostat", "amq.topic", "rooms.*.temperature")

    # A transaction makes the command and the ack one step.
    channel.tx_select()
    print("waiting for readings", flush=True)

    for delivery, _properties, body in channel.consume("thermostat"):
        room = delivery.routing_key.split(".")[1]
        heating = "on" if float(body) < COLD_CELSIUS else "off"

        channel.basic_publish("amq.topic", f"rooms.{room}.heating", heating)
        channel.basic_ack(delivery.delivery_tag)
        channel.tx_commit()
        print(f"{room}: {float(body)} °C, heating {heating}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
