"""Runs the steps of a random program on one server, and records what a client can observe."""

import contextlib
import dataclasses
import itertools
import re
import secrets
from collections import Counter, defaultdict

from conformance.amqp.kit.context import Context

from . import differences
from .kit import ACCEPTED, SETTLED, Composite, Connection, Typed, encode_message
from .kit.links import Receiver


@dataclasses.dataclass
class Consumer:
    """A receiving link, and the messages that it has not settled."""

    session: str
    queue: str
    link: Receiver
    unsettled: list = dataclasses.field(default_factory=list)


def number(message):
    """Messages are numbered in the order in which they were published."""
    return int(message.text)


class Interpreter:
    """One connection. Names get a unique prefix, so that many programs can share a virtual host.

    The reference must be RabbitMQ, which can report that a step has had all of its effects. The interpreter of the other server
    waits for those effects.
    """

    def __init__(self, url, is_reference):
        self.connection = Connection(url).open()
        self.is_reference = is_reference
        self.is_rabbitmq = differences.is_rabbitmq(self.connection)
        self.prefix = f"differ{secrets.token_hex(4)}-"
        self.control = self.connection.session()
        self.numbers = itertools.count(1)
        self.queue_types = {}
        self.sessions = {}
        self.senders = {}
        self.consumers = {}  # By session and queue.
        self.batches = defaultdict(list)  # For each session, lists of delivery IDs. A range never splits such a list.
        self.probes = {}  # The reference has a link without credit to each queue.
        self.requeued = defaultdict(set)  # For each queue, the numbers of the messages that wait for a redelivery.
        self.releases = Counter()  # By queue and number.

        for exchange in ("direct", "fanout"):
            self.manage("PUT", f"/exchanges/{exchange}", {"type": exchange})

    def close(self):
        with contextlib.suppress(Exception), self.connection:
            for path in ["/exchanges/direct", "/exchanges/fanout", *(f"/queues/{queue}" for queue in self.queue_types)]:
                self.manage("DELETE", path)
            self.connection.close()

    def run(self, step, expected=None):
        """Returns the observations after the step. `expected` has those of the reference."""
        result = getattr(self, step.action)(*step.operands, **step.options)
        ready = self._wait_until_idle() if self.is_reference else self._wait_for(expected)

        for session in self.sessions:
            self._add_batches(session)

        observed = {"result": result, "ready": ready}
        for name, consumer in self.consumers.items():
            observed[name] = [self._note(consumer, message) for message in consumer.link.take(len(consumer.link.inbox))]
        return observed

    def address(self, path):
        return re.sub("^/(queues|exchanges)/", rf"\g<0>{self.prefix}", path)

    def manage(self, method, path, body=None):
        return self.control.management.call(method, self.address(path), body)

    # Steps

    def declare(self, queue, queue_type, dead_letters=False, max_length=None, rejects=False):
        arguments = {"x-overflow": "reject-publish"} if rejects else {}
        if max_length:
            arguments["x-max-length"] = Typed("long", max_length)
        if dead_letters:
            arguments |= {"x-dead-letter-exchange": f"{self.prefix}direct", "x-dead-letter-routing-key": f"{queue}.dead"}
            self._create_queue(f"{queue}.dead", "classic", {}, ["direct"])

        self._create_queue(queue, queue_type, arguments, ["direct", "fanout"])

    def publish(self, target, anonymous=False, count=1, **options):
        if options.get("aborted") and not differences.can_abort(self.is_rabbitmq):
            return None

        link_target = None if anonymous else self.address(target)
        if link_target not in self.senders:
            self.senders[link_target] = self.control.sender(link_target)
        sender = self.senders[link_target]

        sections = {"header": {"durable": True}, "properties": {"to": self.address(target) if anonymous else None}}
        texts = ["aborted" if options.get("aborted") else str(next(self.numbers)) for _ in range(count)]
        ids = [sender.transfer(encode_message(text, **sections), **options) for text in texts]
        if options.get("settled") or options.get("aborted"):
            return None
        return [differences.outcome(sender.outcome(each), self.is_rabbitmq) for each in ids]

    def attach(self, session, queue, settled=False):
        if session not in self.sessions:
            self.sessions[session] = self.connection.session()

        link = self.sessions[session].receiver(self.address(f"/queues/{queue}"), snd_settle_mode=SETTLED if settled else None)
        self.consumers[session, queue] = Consumer(session, queue, link)

    def flow(self, session, queue, credit, echo=False):
        link = self._take_turn(session, queue)
        first = link.delivery_count
        # Without an answer, a lower credit would race with the next publish.
        echo = echo or credit < link.credit

        link.flow(credit, echo=echo)
        if not echo:
            return None

        # A server may answer before or after the deliveries that the credit allows. The sum is the same.
        answer = link.answer()
        return {
            "limit": answer.delivery_count + answer.link_credit,
            "in range": first <= answer.delivery_count <= link.delivery_count,
        }

    def drain(self, session, queue, credit):
        link = self._take_turn(session, queue)
        link.flow(credit, drain=True)
        answer = link.answer()
        return {"delivery count": answer.delivery_count, "credit": answer.link_credit, "delivered before": len(link.inbox)}

    def settle(self, session, outcome, skip=0, count=1, top_up=False, **flags):
        """Settles a range of the session's batches. With `top_up`, a link at once gets a credit for each settled message."""
        consumers = self._consumers_of(session)
        unsettled = {message.id for consumer in consumers for message in consumer.unsettled}
        batches = [ids for batch in self.batches[session] if (ids := unsettled.intersection(batch))]
        ids = sorted(itertools.chain(*batches[skip : skip + count] or batches[-1:]))
        if not ids:
            return "nothing to settle"

        is_dead = outcome == "rejected" or flags.get("undeliverable_here")
        is_requeued = outcome != "accepted" and not is_dead

        settled = {}
        for consumer in consumers:
            messages = [message for message in consumer.unsettled if message.id in ids]
            consumer.unsettled = [message for message in consumer.unsettled if message.id not in ids]
            if is_dead:
                messages = self._accept_out_of_order(consumer, messages, after=0)
            elif is_requeued:
                messages = self._prepare_requeue(consumer, messages)
                self.releases.update(
                    (consumer.queue, number(message)) for message in messages if not flags.get("delivery_failed")
                )
            settled[consumer.queue] = [number(message) for message in messages]

        self.sessions[session].settle(ids[0], ids[-1], Composite(outcome, **flags))

        if top_up:
            for consumer in consumers:
                if settled[consumer.queue] and not self._rivals(consumer):
                    consumer.link.flow(consumer.link.credit + len(settled[consumer.queue]))
        return settled

    def detach(self, session, queue):
        consumer = self.consumers.pop((session, queue))
        messages = self._prepare_requeue(consumer, consumer.unsettled)
        self.releases.update((queue, number(message)) for message in messages)
        consumer.link.detach()
        self._wait_for_consumer_counts()

    def end(self, session):
        for consumer in self._consumers_of(session):
            del self.consumers[session, consumer.queue]
            self._prepare_requeue(consumer, consumer.unsettled)

        self.sessions.pop(session).end()
        self.batches[session].clear()
        self._wait_for_consumer_counts()

    def read_queues(self):
        contents = {}
        for queue in self.queue_types:
            messages = self.control.receiver(self.address(f"/queues/{queue}")).drain()
            contents[queue] = [self._describe(queue, message) for message in messages]
        return contents

    def _create_queue(self, queue, queue_type, arguments, exchanges):
        self.queue_types[queue] = queue_type
        self.manage("PUT", f"/queues/{queue}", {"arguments": {"x-queue-type": queue_type} | arguments})

        for exchange in exchanges:
            ends = {"source": self.prefix + exchange, "destination_queue": self.prefix + queue}
            self.manage("POST", "/bindings", ends | {"binding_key": queue, "arguments": {}})
        if self.is_reference:
            self.probes[queue] = self.control.receiver(self.address(f"/queues/{queue}"))

    def _consumers_of(self, session):
        return [consumer for consumer in self.consumers.values() if consumer.session == session]

    # Situations in which two correct servers may differ

    def _add_batches(self, session):
        """If one step delivers to several links, their delivery IDs have no defined order. They then form a single batch."""
        inboxes = [consumer.link.inbox for consumer in self._consumers_of(session) if consumer.link.inbox]
        ids = [message.id for inbox in inboxes for message in inbox]
        self.batches[session] += [ids] if len(inboxes) > 1 else [[each] for each in ids]

    def _rivals(self, consumer):
        return [other for other in self.consumers.values() if other.queue == consumer.queue and other is not consumer]

    def _withdraw_credit(self, consumers):
        for consumer in consumers:
            if consumer.link.credit:
                consumer.link.flow(0, echo=True)
                consumer.link.answer()

    def _take_turn(self, session, queue):
        """Returns the link, which is now the only one of its queue that can have credit."""
        consumer = self.consumers[session, queue]
        self._withdraw_credit(self._rivals(consumer))
        return consumer.link

    def _prepare_requeue(self, consumer, messages):
        """RabbitMQ's quorum queue redelivers in the order of the requeues, and all other queues in the published order."""
        if self.queue_types[consumer.queue] == "quorum":
            messages = self._accept_out_of_order(consumer, messages, after=max(self.requeued[consumer.queue], default=0))
            self.requeued[consumer.queue].update(map(number, messages))
        return messages

    def _accept_out_of_order(self, consumer, messages, after):
        """Returns messages with ascending numbers above `after`, and accepts the others."""
        ascending = []
        for message in messages:
            if number(message) > after:
                ascending.append(message)
                after = number(message)
            else:
                consumer.link.settle(message, ACCEPTED)
        return ascending

    # Waiting and observing. The first two methods return the number of ready messages in each queue.

    def _wait_until_idle(self):
        """RabbitMQ's queue answers an echo after the earlier frames of the session, and after the deliveries that they cause."""
        links = [*(consumer.link for consumer in self.consumers.values()), *self.probes.values()]

        # The second round follows requeues to other links, and the messages that a queue has passed on as dead letters.
        for _ in range(2):
            for link in links:
                link.flow(link.credit, echo=True)
            for link in links:
                link.answer()
        return {queue: probe.answer().available for queue, probe in self.probes.items()}

    def _wait_for(self, expected):
        """Returns without an error after the deadline, because the comparison then shows what is missing."""
        with contextlib.suppress(TimeoutError):
            self.connection.wait(
                lambda: all(len(each.link.inbox) >= len(expected[name]) for name, each in self.consumers.items())
            )
        return Context.eventually(lambda: self._count("message_count"), expected["ready"])

    def _wait_for_consumer_counts(self):
        links = Counter(queue for _, queue in self.consumers)
        expected = {queue: links[queue] + self.is_reference for queue in self.queue_types}
        counts = Context.eventually(lambda: self._count("consumer_count"), expected)
        assert counts == expected, f"expected the consumer counts {expected}, but found {counts}"

    def _count(self, field):
        return {queue: self.manage("GET", f"/queues/{queue}")[field].value for queue in self.queue_types}

    def _note(self, consumer, message):
        self.requeued[consumer.queue].discard(number(message))
        if not message.is_settled:
            consumer.unsettled.append(message)
        return self._describe(consumer.queue, message)

    def _describe(self, queue, message):
        """Returns a text such as "7 first-acquirer delivery-count=0"."""
        releases = self.releases[queue, number(message)]
        count = differences.delivery_count(message, self.queue_types[queue], releases, self.is_rabbitmq)

        words = [
            message.text,
            message.is_settled and "settled",
            message.header.first_acquirer and "first-acquirer",
            count is not None and f"delivery-count={count}",
            message.annotations.get("x-first-death-reason"),
        ]
        return " ".join(filter(None, words))
