"""Random programs for several clients. MQTT leaves a server no choice in their results, so two servers must agree on them.

A server may send one copy for each matching filter, and may order different topics freely. So each client uses one set of options
for all its filters, and the results have no adjacent copies and are sorted by topic.
"""

import itertools
import random
import socket

from .kit.client import Client, describe
from .kit.wire import MQTT_3_1_1, MQTT_5, Will

NAMES = ["~/t", "~/t/a", "~/t/b", "~/t/a/b", "~/t/a/", "~/t//b", "~/t/a.b", "~/t/*"]
FILTERS = NAMES + ["~/t/#", "~/t/+", "~/t/a/#", "~/t/+/b", "~/t/+/+", "~/t/+/#"]
STEPS = 30

# When a message with this name has arrived, all earlier ones have too.
MARKER = "~/marker"


class Device:
    def __init__(self, name, dice):
        self.name = name
        self.version = dice.choice([MQTT_3_1_1, MQTT_5])
        self.options = {"qos": dice.randrange(3)}
        if self.version == MQTT_5:
            self.options |= {"no_local": dice.random() < 0.2, "retain_as_published": dice.random() < 0.3}
        self.client = None
        self.will = None
        self.is_lasting = False


class Program:
    def __init__(self, urls, seed):
        self.dice = random.Random(seed)
        self.root = f"seed{seed}"
        self.urls = itertools.cycle(urls)
        self.numbers = itertools.count()
        self.devices = [Device(name, self.dice) for name in "abc"]
        self.results = []

    def run(self):
        """Returns a line for each action and for each message that a client has received."""
        self.observer = self.open("observer", MQTT_5).connect()
        self.observer.subscribe("~/t/#", qos=0)

        actions = [self.publish] * 6 + [self.subscribe] * 4 + [self.unsubscribe, self.disconnect, self.drop, self.take_over]
        for _ in range(STEPS):
            device = self.dice.choice(self.devices)
            (self.dice.choice(actions) if device.client else self.connect)(device)
            self.collect(device.client or self.observer)

        for device in self.devices:
            if device.client:
                device.client.disconnect()
        self.observer.disconnect()
        return self.results

    def open(self, name, version):
        return Client(next(self.urls), version, self.root, self.root + name)

    def record(self, device, *words):
        self.results.append(" ".join(map(str, [device.name, *words])))

    def connect(self, device):
        is_clean = self.dice.random() < 0.25
        will = Will(self.dice.choice(NAMES), f"will{next(self.numbers)}", self.dice.randrange(3), self.dice.random() < 0.5)
        device.will = will if self.dice.random() < 0.6 and not device.options.get("no_local") else None
        device.is_lasting = not is_clean if device.version == MQTT_3_1_1 else self.dice.random() < 0.8

        device.client = self.open(device.name, device.version)
        device.client.connect(clean=is_clean, will=device.will, session_expiry=300 * device.is_lasting)
        device.client.subscribe(MARKER)
        self.record(device, "connects", device.version, device.options, is_clean, device.is_lasting, device.client.session_present)

    def take_over(self, device):
        """Versions of Mosquitto differ on the will of a replaced connection, and on a session that should end with it."""
        if device.will or not device.is_lasting:
            return self.drop(device)

        former = device.client
        former.ping()
        self.connect(device)
        self.record(device, "former connection", former.wait_for_close())
        former.drop()

    def disconnect(self, device):
        device.client.disconnect()
        device.client = None
        self.record(device, "disconnects")

    def drop(self, device):
        """Loses the connection with a message that it has not acknowledged."""
        if device.options["qos"]:
            self.observer.publish(self.dice.choice(NAMES), next(self.numbers), qos=self.dice.choice([1, 2]))
            self.read_to_marker(device.client, self.send_marker(self.observer))

        device.client.transport.socket.shutdown(socket.SHUT_WR)
        device.client.wait_for_close()
        device.client.drop()
        device.client = None

        while device.will and self.observer.message().payload.decode() != device.will.payload:
            pass
        self.record(device, "drops", device.will and vars(device.will))

    def subscribe(self, device):
        text = self.dice.choice(FILTERS)
        handling = 2 if device.options.get("no_local") else self.dice.randrange(3) * (device.version == MQTT_5)
        self.record(device, "subscribes", text, handling, device.client.subscribe(text, retain_handling=handling, **device.options))

    def unsubscribe(self, device):
        texts = self.dice.sample(FILTERS, 4)
        self.record(device, "unsubscribes", texts, device.client.unsubscribe(*texts))

    def publish(self, device):
        for _ in range(self.dice.choice([1, 1, 3])):
            name = self.dice.choice(NAMES)
            payload = next(self.numbers) if self.dice.random() < 0.85 else ""
            options = {"qos": self.dice.randrange(3), "retain": self.dice.random() < 0.4}
            device.client.publish(name, payload, **options)
            self.record(device, "publishes", name, payload, options)

    def collect(self, actor):
        marker = self.send_marker(actor)

        for device in self.devices:
            messages = self.read_to_marker(device.client, marker) if device.client else []
            for message in messages:
                device.client.ack(message)

            messages = sorted((message for message in messages if message.topic != MARKER), key=lambda one: (one.topic, one.qos))
            for line, _ in itertools.groupby(describe(messages)):
                self.record(device, "receives", line)

    def send_marker(self, client):
        marker = f"marker{next(self.numbers)}".encode()
        client.publish(MARKER, marker)
        return marker

    def read_to_marker(self, client, marker):
        messages = [client.message()]
        while messages[-1].payload != marker:
            messages.append(client.message())
        return messages
