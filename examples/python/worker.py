"""Consumes jobs from a queue, and publishes exactly one result for each, even if nodes or workers fail.

The worker acks a job and publishes its result in one commit. After an error it does not need to know whether that commit
was stored: it attaches through the next node, and receives the job again only if it was not. See README.md.
"""

import argparse
import base64
import contextlib
import itertools
import logging
import random
import signal
import sys
import threading
import time
import uuid
from pathlib import Path
from queue import SimpleQueue

import grpc
from quorate.v1 import common_pb2, consumer_pb2, consumer_pb2_grpc, publisher_pb2, publisher_pb2_grpc

# With these options, the worker leaves a node that has been silent for about 10 seconds.
CHANNEL_OPTIONS = [
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    # Without this option, gRPC waits a minute for the answer to a ping, whatever the keepalive timeout is.
    ("grpc.http2.ping_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.keepalive_permit_without_calls", 1),
    # Despite its name, this option limits the time to connect.
    ("grpc.min_reconnect_backoff_ms", 5000),
    # A payload can have 16 MiB, and gRPC's default limit is 4 MiB.
    ("grpc.max_receive_message_length", 32 * 1024 * 1024),
]

COMMIT_TIMEOUT_S = 10
BACKOFF_S_MIN = 0.05
BACKOFF_S_MAX = 2

# The reasons after which another node, or a later try, can succeed. docs/reference/errors.md explains them.
RETRYABLE_REASONS = {
    "CONSUMER_NOT_FOUND",
    "DISK_LOW",
    "MEMORY_HIGH",
    "VHOST_RESTORING",
    "NO_QUORUM",
    "NOT_LEADER",
    "NOT_READY",
    "OVERLOADED",
    "QUOTA_EXCEEDED",
    "STORAGE_FAILED",
    "UNAVAILABLE",
}

log = logging.getLogger("worker")


def process(job):
    """Returns the result of a job. Put your work here. It can run again after a failure, but only one result is stored."""
    return common_pb2.Message(key=job.key, payload=job.payload.decode().upper().encode())


class Worker:
    def __init__(self, options):
        self.options = options
        self.credentials = credentials_of(options)
        # With the same identity and a higher epoch, a new stream replaces the old one at once.
        self.identity = uuid.uuid4().bytes
        self.epoch = 0
        self.requests = SimpleQueue()
        self.backoff_s = BACKOFF_S_MIN
        self.is_stopping = False

    def run(self):
        """Works until `stop` is called. Raises `grpc.RpcError` after an error that a retry cannot fix."""
        for address in itertools.cycle(self.options.nodes.split(",")):
            try:
                with grpc.secure_channel(address, self.credentials, CHANNEL_OPTIONS) as channel:
                    self.consume(channel)
            except grpc.RpcError as error:
                # An error without a reason is a broken connection or a timeout.
                reason = reason_of(error)
                if reason and reason not in RETRYABLE_REASONS:
                    raise
                log.warning("%s failed: %s", address, error.details())
            finally:
                # Ends the thread in which gRPC reads the requests.
                self.requests.put(None)

            if self.is_stopping:
                return
            time.sleep(random.uniform(0, self.backoff_s))
            self.backoff_s = min(2 * self.backoff_s, BACKOFF_S_MAX)

    def stop(self, *_signal):
        """Asks the node for no more jobs. The worker finishes the one that it has."""
        self.is_stopping = True
        self.requests.put(consumer_pb2.ConsumeRequest(stop=consumer_pb2.Stop()))

    def consume(self, channel):
        """Attaches through one node, and handles jobs until the stream ends."""
        self.epoch += 1
        attach = consumer_pb2.Attach(
            vhost=self.options.vhost,
            queue=self.options.queue,
            identity=self.identity,
            epoch=self.epoch,
            # No job waits behind a slow one while its lease runs out. For more throughput, start more workers.
            credit=1,
        )
        requests = SimpleQueue()
        requests.put(consumer_pb2.ConsumeRequest(attach=attach))

        # Check only after the assignment, because an earlier `stop` has written to the old `requests`.
        self.requests = requests
        if self.is_stopping:
            return

        publisher = publisher_pb2_grpc.PublisherStub(channel)
        for response in consumer_pb2_grpc.ConsumerStub(channel).Consume(iter(requests.get, None)):
            if response.HasField("attached"):
                log.info("attached to node %d", response.attached.node)
            elif response.HasField("stopped"):
                requests.put(None)

            for delivery in response.deliveries.deliveries:
                for position, job in enumerate(delivery.run.messages, delivery.first_position):
                    lease = {"first": position, "last": position, "attempt": delivery.attempt}
                    with self.extending(lease, response.deliveries.consumer_timeout_ms):
                        self.handle(publisher, job, lease)

    def handle(self, publisher, job, lease):
        """Commits the result of a job with its ack, or nacks the job if it fails."""
        request = publisher_pb2.PublishRequest(vhost=self.options.vhost)
        try:
            request.messages.append(process(job))
            request.topic = self.options.topic
            settlement = consumer_pb2.Settlement(**lease, verdict=consumer_pb2.VERDICT_ACK)
        except Exception as error:
            log.warning("job %d failed: %r", lease["first"], error)
            settlement = consumer_pb2.Settlement(**lease, verdict=consumer_pb2.VERDICT_NACK, failure=repr(error))

        request.commit.settles.add(
            queue=self.options.queue, identity=self.identity, epoch=self.epoch, settlements=[settlement]
        )
        try:
            publisher.Publish(request, timeout=COMMIT_TIMEOUT_S)
        except grpc.RpcError as error:
            if reason_of(error) != "STALE_LEASE":
                raise
            log.warning("the lease of job %d has ended, so its result was not stored", lease["first"])
        else:
            log.info("settled job %d", lease["first"])
            self.backoff_s = BACKOFF_S_MIN

    @contextlib.contextmanager
    def extending(self, lease, timeout_ms):
        """Extends a lease in the background, so that a job may take longer than the consumer timeout."""
        extension = consumer_pb2.Settlement(**lease, verdict=consumer_pb2.VERDICT_EXTEND)
        # A timeout of 0 means that leases do not expire.
        interval_s = timeout_ms / 1000 / 3 if timeout_ms else None
        finished = threading.Event()

        def extend():
            while not finished.wait(interval_s):
                self.requests.put(consumer_pb2.ConsumeRequest(settle=consumer_pb2.Settle(settlements=[extension])))

        thread = threading.Thread(target=extend)
        thread.start()
        try:
            yield
        finally:
            finished.set()
            thread.join()


def credentials_of(options):
    """Returns credentials that verify the node's certificate, and send the password with every call."""
    password = options.password_file.read_text().rstrip("\r\n")
    login = base64.b64encode(f"{options.user}:{password}".encode()).decode()
    metadata = [("authorization", f"Basic {login}"), ("quorate-client-name", "python-worker")]

    return grpc.composite_channel_credentials(
        grpc.ssl_channel_credentials(options.ca.read_bytes()),
        grpc.metadata_call_credentials(lambda _context, callback: callback(metadata, None)),
    )


def reason_of(error):
    return dict(error.trailing_metadata() or ()).get("quorate-reason")


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("queue", help="the queue with the jobs")
    parser.add_argument("topic", help="the topic for the results")
    parser.add_argument("--vhost", default="/", help="the virtual host")
    parser.add_argument("--nodes", required=True, help="HOST:PORT of each node, separated by commas")
    parser.add_argument("--ca", required=True, type=Path, help="the certificate of the cluster's CA")
    parser.add_argument("--user", required=True)
    parser.add_argument("--password-file", required=True, type=Path)
    return parser.parse_args()


def main():
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    worker = Worker(parse_arguments())
    signal.signal(signal.SIGINT, worker.stop)
    signal.signal(signal.SIGTERM, worker.stop)

    try:
        worker.run()
    except grpc.RpcError as error:
        sys.exit(f"error: {reason_of(error)}: {error.details()}")


if __name__ == "__main__":
    main()
