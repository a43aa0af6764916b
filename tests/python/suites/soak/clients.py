"""A publisher and a consumer for each protocol.

Each function uses one node, and raises an error when its connection fails. A publisher returns when its stream ends. A consumer
runs until the process exits.
"""

import contextlib
import http.client
import itertools
import json
import logging
import threading
import time
from queue import SimpleQueue
from types import SimpleNamespace

import grpc
import grpc_tools.protoc  # noqa: F401 (makes Python generate the stubs of quorate.v1 when they are imported)
import paho.mqtt.client as mqtt
import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException
from quorate.v1 import common_pb2, consumer_pb2, consumer_pb2_grpc, publisher_pb2, publisher_pb2_grpc
from worker import CHANNEL_OPTIONS, credentials_of

from support.user import basic_login
from support.waiting import DEADLINE_S

# The only topic that all protocols can use.
TOPIC = "amq.topic"
# The time after which a client leaves a silent node. Libraries that rely on heartbeats need up to four times as long.
TIMEOUT_S = 5
RECONNECT_DELAY_S = 0.5
# The longest wait in one pull or poll. It must be below the timeout.
POLL_S = 1
PREFETCH = 20

CONNECTION_ERRORS = (OSError, http.client.HTTPException, pika.exceptions.AMQPError, AMQPConnectorException, grpc.RpcError)

log = logging.getLogger("clients")


class Client(threading.Thread):
    """Runs a publisher or a consumer, and continues on the next node after each error of its connection."""

    def __init__(self, work, stream, nodes):
        super().__init__(name=f"{work.__name__} of {stream.name}", daemon=True)
        self._work = work
        self._stream = stream
        self._nodes = nodes
        self._error = None

    def run(self):
        for node in itertools.cycle(self._nodes):
            try:
                self._work(node, self._stream)
                return
            except CONNECTION_ERRORS as error:
                log.warning("%s leaves node %d: %s", self.name, node.number, " ".join(repr(error).split()))
            except Exception as error:
                log.exception("%s has failed", self.name)
                self._error = error
                return
            time.sleep(RECONNECT_DELAY_S)

    def check(self):
        assert not self._error, f"{self.name} has failed: {self._error!r}"

    def wait(self):
        self.join(DEADLINE_S)
        self.check()
        assert not self.is_alive(), f"{self.name} does not finish"


def publish_amqp(node, stream):
    persistent = pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)

    with connect_amqp(node) as connection:
        channel = connection.channel()
        channel.confirm_delivery()

        while stream.is_publishing:
            channel.basic_publish(TOPIC, stream.name, stream.next_payload(), persistent)
            stream.confirm()


def consume_amqp(node, stream):
    with connect_amqp(node) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=PREFETCH)

        for delivery, _properties, payload in channel.consume(stream.name):
            stream.receive(payload)
            channel.basic_ack(delivery.delivery_tag)

        raise ConnectionError("the node has cancelled the consumer")


def connect_amqp(node):
    return pika.BlockingConnection(pika.URLParameters(f"{node.url}/?heartbeat={TIMEOUT_S}&stack_timeout={TIMEOUT_S}"))


def publish_mqtt(node, stream):
    answers = []
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
    client.on_publish = lambda _client, _data, _packet_id, reason, _properties: answers.append(reason)

    with mqtt_connection(client, node, clean_start=True):
        while stream.is_publishing:
            client.publish(stream.name, stream.next_payload(), qos=1)
            while not answers:
                poll_mqtt(client)

            if (reason := answers.pop()).is_failure:
                raise ConnectionError(f"the node has refused a message: {reason}")
            stream.confirm()


def consume_mqtt(node, stream):
    def on_subscribe(_client, _data, _packet_id, reasons, _properties):
        stream.is_subscribed = not reasons[0].is_failure

    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, stream.name, protocol=mqtt.MQTTv5)
    client.on_subscribe = on_subscribe
    client.on_message = lambda _client, _data, message: stream.receive(message.payload)
    properties = mqtt.Properties(mqtt.PacketTypes.CONNECT)
    properties.SessionExpiryInterval = 3600

    with mqtt_connection(client, node, clean_start=False, properties=properties):
        # Subscribing again would hide the loss of the session.
        if not stream.is_subscribed:
            client.subscribe(stream.name, qos=1)

        while True:
            poll_mqtt(client)


@contextlib.contextmanager
def mqtt_connection(client, node, **options):
    host, port = node.addresses["mqtt"].split(":")
    client.username_pw_set("admin", node.cluster.password)
    client.connect(host, int(port), keepalive=TIMEOUT_S, **options)

    with client.socket():
        while not client.is_connected():
            poll_mqtt(client)
        yield


def poll_mqtt(client):
    if error := client.loop(POLL_S):
        raise ConnectionError(mqtt.error_string(error))


def publish_grpc(node, stream):
    with connect_grpc(node) as channel:
        publisher = publisher_pb2_grpc.PublisherStub(channel)

        while stream.is_publishing:
            message = common_pb2.Message(routing_key=stream.name, payload=stream.next_payload())
            publisher.Publish(publisher_pb2.PublishRequest(topic=TOPIC, messages=[message]), timeout=TIMEOUT_S)
            stream.confirm()


def consume_grpc(node, stream):
    requests = SimpleQueue()
    attach = consumer_pb2.Attach(vhost=stream.vhost, queue=stream.name, credit=PREFETCH)
    requests.put(consumer_pb2.ConsumeRequest(attach=attach))

    with connect_grpc(node) as channel, contextlib.ExitStack() as stack:
        # Ends the thread in which gRPC reads the requests.
        stack.callback(requests.put, None)

        for response in consumer_pb2_grpc.ConsumerStub(channel).Consume(iter(requests.get, None)):
            for delivery in response.deliveries.deliveries:
                for position, message in enumerate(delivery.run.messages, delivery.first_position):
                    stream.receive(message.payload, position)
                    ack = consumer_pb2.Settlement(first=position, last=position, attempt=delivery.attempt, verdict="VERDICT_ACK")
                    requests.put(consumer_pb2.ConsumeRequest(settle=consumer_pb2.Settle(settlements=[ack])))

        raise ConnectionError("the node has ended the call")


def connect_grpc(node):
    login = SimpleNamespace(user="admin", password_file=node.cluster.password_file, ca=node.cluster.directory / "ca.crt")
    return grpc.secure_channel(node.addresses["client"], credentials_of(login), CHANNEL_OPTIONS)


def publish_http(node, stream):
    """Stores each message exactly once, because a repeated request has the same idempotency key."""
    with http_connection(node) as post:
        while stream.is_publishing:
            headers = {"Idempotency-Key": f"{stream.name}-{stream.confirmed}"}
            post(f"topics/{TOPIC}/messages?routing_key={stream.name}", stream.next_payload(), headers)
            stream.confirm()


def consume_http(node, stream):
    pull = f"queues/{stream.name}/pull?max={PREFETCH}&wait_ms={POLL_S * 1000}&lease_ms={TIMEOUT_S * 1000}"

    with http_connection(node) as post:
        while True:
            messages = post(pull)["messages"]
            for message in messages:
                stream.receive(message["payload"].encode())

            if messages:
                post(f"queues/{stream.name}/settle", json.dumps({"ack": [message["lease"] for message in messages]}))


@contextlib.contextmanager
def http_connection(node):
    """Yields a function that sends a request to the virtual host `/`, and returns the JSON of the answer."""
    context = node.cluster.tls_context()
    connection = http.client.HTTPSConnection(node.addresses["management"], context=context, timeout=TIMEOUT_S)
    login = {"Authorization": basic_login("admin", node.cluster.password)}

    def post(path, body=b"", headers=None):
        connection.request("POST", f"/v1/vhosts/%2F/{path}", body, login | (headers or {}))
        response = connection.getresponse()
        answer = response.read()
        if response.status != 200:
            raise ConnectionError(f"status {response.status}: {answer.decode()}")
        return json.loads(answer)

    with contextlib.closing(connection):
        yield post
