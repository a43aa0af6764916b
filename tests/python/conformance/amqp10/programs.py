"""Generates a random program from a seed. Each step is a call of a method of `Interpreter`."""

import random

from conformance.amqp.differential.programs import step

SHARED_SESSIONS = ["s0", "s1"]
# The only queue that can have a length limit. It then has a session of its own.
LIMITED_QUEUE = "q2"
LIMITED_SESSION = "s2"
QUEUES = ["q0", "q1", LIMITED_QUEUE]

# Each queue is bound to "direct" with its own name, and to "fanout".
TARGETS = [*(f"/queues/{queue}" for queue in QUEUES), *(f"/exchanges/direct/{queue}" for queue in QUEUES)]
UNROUTABLE_TARGETS = ["/exchanges/direct", "/exchanges/direct/unbound"]
BAD_TARGETS = ["/queues/missing", "/exchanges/missing", "/malformed/address"]

OUTCOMES = {"accepted": 4, "rejected": 2, "released": 3, "modified": 4}
ACTIONS = {"publish": 9, "flow": 8, "drain": 3, "settle": 9, "detach": 2, "end": 1}


class Generator:
    """A link is a pair of a session and a queue, because the order within a range is defined only for each link."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.pick = self.random.choice
        self.has_limit = self.chance(0.35)
        self.links = []

    def program(self):
        steps = [self.declare(queue) for queue in QUEUES]
        steps += [step("publish", "/exchanges/fanout")] * self.random.randint(0, 4)
        for action in self.random.choices(list(ACTIONS), list(ACTIONS.values()), k=self.random.randint(20, 40)):
            steps += getattr(self, action)()

        # Each session ends separately, so the result does not depend on the order in which a server closes them.
        steps += [step("end", session) for session in sorted({session for session, _ in self.links})]
        return [*steps, step("read_queues")]

    def chance(self, probability):
        return self.random.random() < probability

    def is_limited(self, queue):
        return self.has_limit and queue == LIMITED_QUEUE

    def declare(self, queue):
        queue_type = self.pick(["classic", "quorum"])
        options = {"dead_letters": self.chance(0.6)}

        if self.is_limited(queue):
            # RabbitMQ's quorum queue refuses messages only some time after it has become full.
            options |= {"max_length": self.random.randint(1, 4), "rejects": queue_type == "classic" and self.chance(0.5)}
        return step("declare", queue, queue_type, **options)

    def publish(self):
        is_anonymous = self.chance(0.3)
        options = {"anonymous": is_anonymous, "frame_bytes": self.chance(0.3) and self.pick([3, 10, 40])}
        (targets,) = self.random.choices([["/exchanges/fanout"], TARGETS, UNROUTABLE_TARGETS], [5, 4, 1])

        if is_anonymous and self.chance(0.15):
            targets = BAD_TARGETS
        elif self.chance(0.1):
            options["aborted"] = True
        elif not self.has_limit:
            # At a limit, the result of a burst, or of a message without a confirmation, depends on timing.
            options |= {"settled": self.chance(0.3), "count": self.pick([1, 2, 3, 6])}
        return [step("publish", self.pick(targets), **options)]

    def on_a_link(self, action, *operands, **options):
        """Returns a step for a random link. If that link is new, a step that attaches it comes first."""
        queue = self.pick(QUEUES)
        session = LIMITED_SESSION if self.is_limited(queue) else self.pick(SHARED_SESSIONS)
        steps = []

        if (session, queue) not in self.links:
            self.links.append((session, queue))
            steps.append(step("attach", session, queue, settled=not self.is_limited(queue) and self.chance(0.15)))
        return [*steps, step(action, session, queue, *operands, **options)]

    def flow(self):
        return self.on_a_link("flow", self.pick([0, 1, 2, 3, 5, 8, 1000]), echo=self.chance(0.4))

    def drain(self):
        return self.on_a_link("drain", self.pick([0, 1, 2, 5, 1000]))

    def settle(self):
        if not self.links:
            return self.flow()

        session, queue = self.pick(self.links)
        (outcome,) = self.random.choices(list(OUTCOMES), list(OUTCOMES.values()))
        options = {"skip": self.pick([0, 0, 1, 2]), "count": self.pick([1, 1, 2, 3, 100])}
        if outcome == "modified":
            options |= {"delivery_failed": self.chance(0.5), "undeliverable_here": self.chance(0.3)}
        if not self.is_limited(queue):
            return [step("settle", session, outcome, **options, top_up=self.chance(0.3))]

        # After a settlement, Quorate may briefly lease further messages to the link, and those do not count for the limit.
        # Unlike RabbitMQ, it also spares a requeued message for which a link has credit.
        self.links.remove((session, queue))
        return [step("flow", session, queue, 0), step("settle", session, outcome, **options), step("detach", session, queue)]

    def detach(self):
        return [step("detach", *self.links.pop(self.random.randrange(len(self.links))))] if self.links else []

    def end(self):
        if not self.links:
            return []

        session, _ = self.pick(self.links)
        self.links = [link for link in self.links if link[0] != session]
        return [step("end", session)]
