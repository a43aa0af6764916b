"""Reads the temperatures from a queue over AMQP, and switches each room's heating. See docs/guides/mqtt.md."""

import sys

import pika

COLD_CELSIUS = 19


def on_channel(channel):
    channel.add_on_close_callback(on_failure)
    channel.add_on_cancel_callback(lambda frame: on_failure(channel, frame.method))
    channel.queue_declare("thermostat", durable=True)
    channel.queue_bind("thermostat", "amq.topic", "rooms.*.temperature")

    # A transaction makes the command and the ack one step.
    channel.tx_select()
    channel.basic_consume("thermostat", on_reading, callback=lambda _frame: print("waiting for readings", flush=True))


def on_reading(channel, delivery, _properties, body):
    room = delivery.routing_key.split(".")[1]
    heating = "on" if float(body) < COLD_CELSIUS else "off"
    report = f"{room}: {float(body)} °C, heating {heating}"

    channel.basic_publish("amq.topic", f"rooms.{room}.heating", heating)
    channel.basic_ack(delivery.delivery_tag)
    channel.tx_commit(lambda _frame: print(report, flush=True))


def on_failure(_source, error):
    sys.exit(f"the worker has stopped: {error!r}")


def main(url="amqp://localhost"):
    # pika.Connection is simpler, but has no transactions.
    connection = pika.SelectConnection(
        pika.URLParameters(url),
        on_open_callback=lambda opened: opened.channel(on_open_callback=on_channel),
        on_open_error_callback=on_failure,
        on_close_callback=on_failure,
    )
    connection.ioloop.start()


if __name__ == "__main__":
    main(*sys.argv[1:])
