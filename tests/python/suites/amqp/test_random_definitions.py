"""Mixes edits of the definitions file, partial rollouts and changes by hand, and compares the cluster with a model."""

import json
import random

import pytest

from support.user import User
from support.waiting import eventually

from .test_definitions_file import problem, restart, with_file

pytestmark = pytest.mark.slow

STEPS = 25
# Neither an exchange type nor a role has this name.
MISTYPED = "funout"
# The policy gives the queue "mailbox" a maximum length and a dead-letter exchange. A length of 0 would delete its message.
CAP = ("policies", "mail")
NO_ROOM = 0
POLICY_KEYS = ("max-length", "dead-letter-exchange")

# Each object as its list and its name, with the values that a file can give it. Parents come first.
OBJECTS = {
    ("exchanges", "events"): ["fanout", MISTYPED],
    ("queues", "mail"): ["classic", "quorum"],
    ("queues", "news"): ["classic", "quorum"],
    ("bindings", "events/q/mail"): ["key"],
    ("bindings", "events/q/news"): ["key"],
    ("bindings", "absent/q/mail"): ["key"],
    CAP: [(NO_ROOM, "first"), (NO_ROOM, "second"), (1, "first"), (2, "second")],
    ("policies", "news"): [(1, "first"), (2, "first")],
    ("users", "ada"): ["management", "monitoring", MISTYPED],
    ("permissions", "ada"): ["mail", "news"],
}


class Model:
    def __init__(self, nodes):
        self.objects = {}
        self.files = {node: {} for node in nodes}
        self.history = [{}]
        self.imported = {}
        self.refused = None
        # The nodes that have had the imported file.
        self.up_to_date = set(nodes)
        self.has_message = False

    def start(self, node, file):
        is_change = file not in (self.files[node], self.imported) and (node in self.up_to_date or file not in self.history)
        self.files[node] = file
        self.history.append(file)

        if file == self.imported:
            self.up_to_date.add(node)
        if is_change or file == self.refused:
            self.refused = file
            if self.accepts(file):
                self.import_file(file)
        if self.refused not in self.files.values():
            self.refused = None

    def accepts(self, file):
        has_parents = all(parent in self.objects | file for key in file for parent in parents_of(key))
        return has_parents and MISTYPED not in file.values() and not any(self.would_delete(*entry) for entry in file.items())

    def import_file(self, file):
        for key in (key for key in OBJECTS if key in file):
            self.put(key, file[key])

        if file in self.files.values():
            self.imported = file
            self.refused = None
            self.up_to_date = {node for node, own in self.files.items() if own == file}

    def has_problem(self):
        return self.refused is not None or self.imported not in self.files.values()

    def would_delete(self, key, value):
        return self.has_message and key == CAP and value[0] == NO_ROOM

    def put(self, key, value):
        conflicts = key[0] == "queues" and self.objects.get(key, value) != value
        if not conflicts and value != MISTYPED and all(parent in self.objects for parent in parents_of(key)):
            self.objects[key] = value

    def delete(self, deleted):
        self.objects = {key: value for key, value in self.objects.items() if deleted not in (key, *parents_of(key))}


@pytest.mark.parametrize("seed", range(6))
def test_cluster_follows_the_model(start_cluster, seed):
    choices = random.Random(seed)
    cluster = with_file(start_cluster(has_tls=True), {})
    admin = User(cluster)
    model = Model(cluster.nodes)

    with cluster:
        cluster.run("queue create mailbox --type classic")

        for _ in range(STEPS):
            model.has_message = model.objects.get(CAP, [None])[0] != NO_ROOM and choices.random() < 0.7
            cluster.run("queue purge mailbox --yes")
            if model.has_message:
                cluster.run("publish --queue mailbox kept")

            node = choices.choice(cluster.nodes)
            file = choices.choice([model.files[node], choices.choice(model.history[-4:]), *(edited(model.imported, choices) for _ in range(3))])
            print(f"node {node.number} starts with {file}")

            restart(node, as_definitions(file))
            model.start(node, file)
            assert objects_in(eventually(lambda: admin.get("definitions"))) == model.objects
            assert bool(problem(cluster)) == model.has_problem()

            for _ in range(3):
                change_by_hand(admin, model, choices)


def edited(file, choices):
    changes = {key: choices.choice([None, *OBJECTS[key] * 3]) for key in choices.sample(list(OBJECTS), 2)}
    return {key: value for key, value in (file | changes).items() if value is not None}


def change_by_hand(admin, model, choices):
    # A deleted parent takes its children with it, so they would rarely be changed on their own.
    key = kind, name = choices.choice([*OBJECTS, CAP, *list(filter(parents_of, model.objects)) * 3])

    if key in model.objects and choices.random() < 0.7:
        print(f"the operator deletes {key}")
        paths = {"users": f"users/{name}", "bindings": f"bindings/%2F/e/{name}/key"}
        admin.call("DELETE", paths.get(kind, f"{kind}/%2F/{name}"))
        model.delete(key)
    else:
        value = choices.choice([value for value in OBJECTS[key] if not model.would_delete(key, value)])
        print(f"the operator sets {key} to {value}")
        admin.import_text(json.dumps(as_definitions({key: value})))
        model.import_file({key: value})
        model.history.append({key: value})


def parents_of(key):
    kind, name = key
    if kind == "bindings":
        return list(zip(["exchanges", "queues"], name.split("/q/")))
    return [("users", name)] if kind == "permissions" else []


def entry_of(key, value):
    kind, name = key
    source, _, destination = name.partition("/q/")

    if kind == "users":
        return {"name": name, "password_hash": "", "tags": [value]} | ({"roles": [value]} if value == MISTYPED else {})
    if kind == "policies":
        return {"vhost": "/", "name": name, "pattern": name, "definition": dict(zip(POLICY_KEYS, value))}
    fields = {
        "exchanges": {"name": name, "type": value, "durable": True},
        "queues": {"name": name, "durable": True, "arguments": {"x-queue-type": value}},
        "bindings": {"source": source, "destination": destination, "destination_type": "queue", "routing_key": value},
        "permissions": {"user": name, "configure": "", "write": "", "read": value},
    }
    return {"vhost": "/", **fields[kind]}


def as_definitions(file):
    return {kind: [entry_of(key, value) for key, value in sorted(file.items()) if key[0] == kind] for kind, _ in file}


def objects_in(export):
    def has(key, value):
        return any(entry == entry | entry_of(key, value) for entry in export[key[0]])

    policies = {("policies", entry["name"]): tuple(map(entry["definition"].get, POLICY_KEYS)) for entry in export["policies"]}
    return {key: value for key, values in OBJECTS.items() for value in values if has(key, value)} | policies
