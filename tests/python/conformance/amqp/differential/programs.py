"""Generates a random program from a seed.

A program is a list of steps. It stays valid when steps or options are removed, which makes shrinking simple.
The generator avoids races in RabbitMQ, and situations in which Quorate differs on purpose.
"""

import random
from typing import NamedTuple

from ..kit import Field

from .session import STREAM

# Each seed enables each feature with this probability (swarm testing).
FEATURES = {
    "topic": .5, "headers": .4, "typed-headers": .4, "alternate": .4, "exchange-bindings": .5, "headers-source": .3,
    "cycles": .2, "internal": .1, "auto-delete": .2, "binding-arguments": .1, "quorum": .4, "length": .5, "bytes": .15,
    "reject-publish": .3, "reject-publish-dlx": .1, "priority": .3, "priority-limit": .3, "ttl": .3,
    "dead-letters": .7, "dead-letter-key": .5, "at-least-once": .3, "delivery-limit": .5, "delivery-count": .2,
    "single-active": .2, "mandatory": .6, "cc": .4, "burst": .3, "get": .8, "consume": .7, "requeue": .7,
    "recover": .2, "close": .5, "purge": .3, "rebind": .5, "delete": .3, "tx": .25,
    "single-active-priority": .3, "republish": .3, "stream": .15, "policy": .25,
}
KEYS = ["a", "a", "b", "a.b", ""]
PATTERNS = ["#", "*", "a.*", "a.#", "#.b", "*.#", "a", ""]
TYPED_VALUES = [1, Field("l", 1), 1.0, True, "true", None]
LIMITS = ["x_max_length", "x_max_length_bytes", "x_message_ttl", "x_delivery_limit"]
DEAD_LETTER_TARGET = ["x_dead_letter_exchange", "x_dead_letter_routing_key"]
# Arguments that are unknown, that belong to another type, or that lack the arguments which they need.
FOREIGN_ARGUMENTS = [
    ("max_length", 0), ("x_unknown", 1), ("alternate_exchange", "x0"), ("x_max_age", "1s"), ("x_queue_mode", "lazy"),
    ("x_quorum_initial_group_size", 1), ("x_overflow", "drop-head"), ("x_overflow", "none"), ("x_expires", 0),
    ("x_message_ttl", "1"), ("x_dead_letter_routing_key", "a"), ("x_dead_letter_strategy", "at-most-once"),
    ("x_delayed_retry_min", 60_000), ("x_consumer_timeout", 3_600_000),
]
# An exchange must ignore these.
QUEUE_ARGUMENTS = {"x-message-ttl": 0, "x-max-length": 0, "x-max-length-bytes": 1, "x-queue-type": "stream"}
FOREIGN_KEYS = [("x_queue_mode", "lazy"), ("x_max_age", "1h"), ("x_max_in_memory_bytes", 9), ("x_target_group_size", 1),
                ("x_queue_version", 2), ("x_queue_leader_locator", "balanced"), ("x_initial_cluster_size", 1)]
LONG_TTL_MS = 600_000  # A TTL is either 0 or longer than the program, so no result depends on the clock.


class Step(NamedTuple):
    """A call of the `Session` method named `action`. The shrinker may remove any option."""

    action: str
    operands: tuple
    options: dict

    def __str__(self):
        operands = [str(operand) or "''" for operand in self.operands]
        return " ".join([self.action, *operands, *(f"{name}={value!r}" for name, value in self.options.items())])


def step(action, *operands, **options):
    return Step(action, operands, {name: value for name, value in options.items() if value})


class Generator:
    def __init__(self, seed, without=()):
        self.random = random.Random(seed)
        self.pick = self.random.choice
        self.foreign_keys = random.Random(f"keys {seed}")
        self.features = {name for name, share in FEATURES.items() if self.chance(share)} - set(without)
        if "tx" in self.features:  # These features show that RabbitMQ's commit is not atomic.
            self.features -= {"reject-publish", "reject-publish-dlx", "priority"}
            # RabbitMQ routes the messages of a transaction when they are published, and Quorate at the commit.
            self.features -= {"rebind", "delete"}
        types = ["direct", "fanout", *self.enabled("topic", "headers")]
        self.types = {f"x{number}": self.pick(types) for number in range(self.random.randint(1, 4))}
        self.exchanges = list(self.types)
        self.queues = [f"q{number}" for number in range(self.random.randint(2, 4))]
        # A queue that dead-letters because of its limits races with all other senders. So only q0 may do that.
        # Either its dead letters have a queue of their own ("sink"), or no other queue gets its messages ("alone").
        self.q0_mode = self.pick([None, "sink", "alone", "alone"]) if "dead-letters" in self.features else None
        if self.q0_mode == "alone" and "tx" in self.features:
            self.q0_mode = "sink"
        self.sinks = ["q9"] if self.q0_mode == "sink" else []
        self.bindable = self.queues[1:] if self.q0_mode == "alone" else self.queues
        self.declarations = {}
        self.bindings = []
        self.transactional = []
        self.published = 0

    def program(self):
        steps = [step("compare_delivery_count")] if "delivery-count" in self.features else []
        self.declarations = {name: self.exchange(name) for name in self.exchanges}
        self.declarations |= {name: self.queue(name) for name in self.queues}
        steps += [*self.declarations.values(), *(step("queue", name) for name in self.sinks)]
        steps += [step("stream", STREAM) for _ in self.enabled("stream")]
        steps += [self.bind() for _ in range(len(self.declarations) + 1)]
        if "tx" in self.features:
            self.transactional = sorted({self.channel(), self.channel()})
            steps += [step("transactional", channel) for channel in self.transactional]
        weights = {"get": 6, "consume": 4, "recover": 1, "close": 1, "purge": 1, "rebind": 2, "delete": 2, "tx": 4,
                   "republish": 3, "stream": 2, "policy": 1}
        weights = {"publish": 12, "settle": 8} | {name: weights[name] for name in self.enabled(*weights)}
        for name in self.random.choices(list(weights), list(weights.values()), k=self.random.randint(30, 60)):
            steps.append(getattr(self, name)())
        return steps + self.final_checks(steps)

    def final_checks(self, steps):
        channels = sorted({each.operands[0] for each in steps if each.action in ("get", "consume")})
        return ([step("close", channel) for channel in channels]
                + [step("drain", queue) for queue in self.queues + self.sinks]
                + [step("read", STREAM, start="first") for _ in self.enabled("stream")]
                + [step("exists", exchange) for exchange in self.exchanges])

    # Random choices

    def chance(self, probability):
        return self.random.random() < probability

    def uses(self, feature, probability=.5):
        return feature in self.features and self.chance(probability)

    def enabled(self, *features):
        return [feature for feature in features if feature in self.features]

    def channel(self):
        """Each queue has two channels of its own, because deliveries from different queues have no order."""
        return f"{self.pick(self.queues)}/{self.pick('001')}"

    def key(self, exchange):
        return self.pick(KEYS if exchange else self.queues + [STREAM for _ in self.enabled("stream")])

    def headers(self):
        values = ["1", "2"] + (TYPED_VALUES if "typed-headers" in self.features else [])
        return {name: self.pick(values) for name in "hk" if self.chance(.6)}

    def downstream(self, exchange):
        """Returns an exchange to which this exchange may pass messages, or None."""
        return self.pick([name for name in self.exchanges if name > exchange or "cycles" in self.features] or [None])

    # Topology

    def exchange(self, name):
        return step("exchange", name, self.types[name], alternate=self.uses("alternate") and self.downstream(name),
                    internal=self.uses("internal", .3), auto_delete=self.uses("auto-delete"),
                    ignored=QUEUE_ARGUMENTS if self.foreign_keys.random() < .2 else None)

    def queue(self, name):
        quorum = self.uses("quorum", .6)
        options = {"x_queue_type": "quorum"} if quorum else {}
        if not quorum and self.uses("priority"):
            options["x_max_priority"] = self.pick([1, 3])
        mode = self.q0_mode if name == "q0" else None
        dead_letters = mode or self.uses("dead-letters", .8)
        if mode or not dead_letters:
            options |= self.limits(quorum, "x_max_priority" in options)
        if mode == "sink":
            options |= {"x_dead_letter_exchange": "", "x_dead_letter_routing_key": self.sinks[0]}
        elif dead_letters:
            exchange = options["x_dead_letter_exchange"] = self.pick(["", *self.exchanges])
            if self.uses("dead-letter-key"):
                options["x_dead_letter_routing_key"] = self.key(exchange)
            if quorum and not mode and self.uses("at-least-once"):
                options |= {"x_dead_letter_strategy": "at-least-once", "x_overflow": "reject-publish"}
        if quorum and self.uses("delivery-limit", .8):
            options["x_delivery_limit"] = self.pick([0, 1, 2])
        if self.uses("single-active"):
            options["x_single_active_consumer"] = True
        if not quorum and "tx" not in self.features and self.uses("auto-delete", .3):
            options["auto_delete"] = True
        if self.uses("policy", .7):
            options = self.with_foreign_key(self.with_policies(options))
        return Step("queue", (name,), self.foreign_arguments() | options)

    def foreign_arguments(self):
        return dict([self.foreign_keys.choice(FOREIGN_ARGUMENTS)]) if self.foreign_keys.random() < .2 else {}

    def with_foreign_key(self, options):
        """Adds a key for which some types of queue skip the whole policy."""
        if "policy" in options and self.foreign_keys.random() < .3:
            options["policy"].update([self.foreign_keys.choice(FOREIGN_KEYS)])
        return options

    def with_policies(self, options):
        """Moves some arguments into policies. A higher limit may stay behind, which must have no effect."""
        for name in sorted(options.keys() & LIMITS):
            place, other = self.random.sample(["policy", "operator_policy", None], 2)
            value = options.pop(name)
            for kind, limit in [(place, value), (other, value + 1_000_000)][:self.pick([1, 2])]:
                (options.setdefault(kind, {}) if kind else options)[name] = limit

        if self.chance(.5) and "x_dead_letter_strategy" not in options:
            for name in sorted(options.keys() & [*DEAD_LETTER_TARGET, "x_overflow"]):
                options.setdefault("policy", {})[name] = options.pop(name)
        return options

    def policy(self):
        return step("delete_policy", self.pick(self.queues), self.pick(["policies", "operator-policies"]))

    def stream(self):
        return step("read", STREAM, start=self.pick(["first", "next"]))

    def limits(self, quorum, has_priorities):
        options = {}
        if not has_priorities or "priority-limit" in self.features:
            if self.uses("length", .7):
                options["x_max_length"] = self.pick([0, 1, 1, 2, 3])
            if self.uses("bytes"):
                options["x_max_length_bytes"] = self.pick([100, 250])
        if options and not quorum:  # A quorum queue refuses publishes only some time after it is full.
            options["x_overflow"] = self.pick(["drop-head", *self.enabled("reject-publish", "reject-publish-dlx") * 2])
        if self.uses("ttl"):
            options["x_message_ttl"] = self.pick([0, 0, LONG_TTL_MS])
        return options

    def bind(self):
        source, destination, arguments = self.pick(self.exchanges), self.pick(self.bindable), {}
        kind = self.types[source]
        if self.uses("stream", .3):
            destination = STREAM
        if self.uses("exchange-bindings", .4) and (kind != "headers" or "headers-source" in self.features):
            destination = self.downstream(source) or destination
        if kind == "headers":
            arguments = self.headers() | {"x-match": self.pick(["all", "any", "all-with-x", "any-with-x"])}
            if self.uses("dead-letters", .2):
                arguments["x-first-death-reason"] = "rejected"
        elif self.uses("binding-arguments"):
            arguments = self.headers()
        key = self.pick(PATTERNS if kind == "topic" else KEYS)
        self.bindings.append(step("bind", source, destination, key=key, arguments=arguments))
        return self.bindings[-1]

    def rebind(self):
        return self.bind() if self.chance(.5) else self.pick(self.bindings)._replace(action="unbind")

    def delete(self):
        name = self.pick(list(self.declarations))
        if self.chance(.6):
            return self.declarations[name]
        if "x_queue_type" in self.declarations[name].options:  # A quorum queue refuses the conditions.
            return step("delete", name)
        return step("delete", name, if_unused=self.chance(.3), if_empty=name in self.queues and self.chance(.3))

    # Messages

    def publish(self):
        self.published += 1
        exchange = self.pick(["", "x0", *self.exchanges])
        headers = self.headers() if "headers" in self.features else {}
        key, copy, blind_copy = (self.key(exchange) for _ in range(3))
        if self.q0_mode == "alone" and (self.chance(.2) or "q0" in (key, copy, blind_copy)):
            exchange, key, copy, blind_copy = "", "q0", self.pick(KEYS), self.pick(KEYS)
        if self.uses("cc", .4):
            headers["CC"] = [copy]
        if self.uses("cc") and blind_copy not in (key, copy):  # A repeated key reorders x-death in RabbitMQ.
            headers["BCC"] = [blind_copy]
        return step("publish", f"m{self.published}", exchange, key=key, headers=headers,
                    mandatory=self.uses("mandatory"), copies=self.uses("burst", .3) and self.pick([2, 4]),
                    size=self.uses("bytes", .8) and self.pick([40, 100]),
                    priority=self.uses("priority", .8) and self.random.randint(0, 4),
                    expiration=self.uses("ttl", .3) and str(LONG_TTL_MS),
                    channel=self.uses("tx") and self.pick(self.transactional))

    def republish(self):
        return step("republish", self.pick(self.bindable), index=self.random.randrange(6))

    def get(self):
        channel = self.channel()
        if "x_single_active_consumer" in self.declarations[channel[:2]].options:  # The queue types disagree.
            return step("consume", channel, prefetch=1)
        return step("get", channel, no_ack=self.chance(.15))

    def consume(self):
        if self.chance(.3):
            return step("cancel", self.channel())
        mode = {"no_ack": True} if self.chance(.15) else {"prefetch": self.pick([0, 1, 1, 2, 3])}
        return step("consume", self.channel(), **mode, with_priority=self.uses("single-active-priority"))

    def settle(self):
        method = self.pick(["ack", "nack", "nack", "reject"])
        return step("settle", method, index=self.random.randrange(6), multiple=method != "reject" and self.chance(.3),
                    requeue=method != "ack" and self.uses("requeue"))

    def recover(self):
        return step("recover", self.channel())

    def close(self):
        return step("close", self.channel())

    def purge(self):
        return step("purge", self.pick(self.queues))

    def tx(self):
        return step(self.pick(["commit", "commit", "commit", "rollback"]), self.pick(self.transactional))
