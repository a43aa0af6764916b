"""Sets every row of the table of settings through each interface, and reads it through all others.

The rows come from the reference, which is generated from the table.
"""

import importlib
import json
import re
from typing import NamedTuple
from urllib.parse import urlencode

import grpc
import pytest

from support.environment import ROOT
from support.user import User, basic_login

# A value of each kind, as people type it and as an argument has it.
SAMPLES = {
    "N": ("7", 7),
    "SIZE": ("2kB", 2_000),
    "DURATION": ("2h", 7_200_000),
    "AGE": ("7D", "7D"),
    "TOPIC": ("amq.fanout", "amq.fanout"),
    "KEY": ("a.b", "a.b"),
    "NAME": ("east", "east"),
    "BACKOFF": ("fixed:2s", "fixed:2s"),
}

# The settings without which a value is refused.
COMPANIONS = {
    "dead-letter-routing-key": {"dead-letter-exchange": "amq.fanout"},
    "max-age": {"type": "stream"},
}


class Row(NamedTuple):
    noun: str
    key: str
    in_amqp: str
    text: str
    value: object
    is_policy_key: bool
    is_fixed: bool


def read_rows():
    page = (ROOT / "docs/reference/settings.md").read_text(encoding="utf-8")

    for noun, section in zip(["queue", "topic"], page.split("\n## ")[1:]):
        for line in re.findall(r"^\| (`.*) \|$", section, re.MULTILINE):
            key, in_amqp, kind, default, _types, policy, description = line.replace("`", "").split(" | ")
            usual = default.split("standard: ")[-1]

            if kind == "BOOL":
                text, value = ("false", False) if usual == "true" else ("true", True)
            else:
                word = next(word for word in kind.split(", ") if word != usual)
                text, value = SAMPLES.get(kind, (word, word))
            yield Row(noun, key, in_amqp, text, value, policy != "-", "Cannot be changed" in description)


ROWS = {(row.noun, row.key): row for row in read_rows()}


class Interfaces:
    """Each method `by_…` creates an object with the value of a row."""

    def __init__(self, admin, messages, service):
        self.admin = admin
        self.messages = messages
        self.service = service
        self.channel = admin.connect("/").channel()
        self.headers = {"Origin": f"https://{admin.node.addresses['management']}"}

        signed_in = self.submit("/sign-in", {"user": admin.name, "password": admin.password})
        self.headers["Cookie"] = signed_in.headers["Set-Cookie"].split(";")[0]

    def by_flag(self, row, name):
        flags = [f"--{key}={text}" for key, text in settings_with(row, row.text).items()]
        self.admin.command(f"{row.noun} create {name}", *flags)

    def by_change(self, row, name):
        self.create(row, name, COMPANIONS.get(row.key, {}))
        self.admin.command(f"{row.noun} configure {name} --{row.key}={row.text}")

    def by_form(self, row, name):
        path = f"/actions/create-{row.noun}"
        assert f'name="{row.key}"' in self.page(path)
        self.submit(path, {"name": name} | settings_with(row, row.text))

    def by_grpc(self, row, name):
        self.create(row, name, settings_with(row, plain(row.value)))

    def by_amqp(self, row, name):
        fields = declaration(row)
        if row.noun == "queue":
            self.channel.queue_declare(name, **fields)
        else:
            self.channel.exchange_declare(name, fields.pop("type"), **fields)

    def by_api(self, row, name):
        self.admin.put(f"{list_of(row)}/%2F/{name}", declaration(row))

    def by_import(self, row, name):
        self.admin.call("POST", "definitions/%2F", {list_of(row): [{"name": name} | declaration(row)]})

    def by_policy(self, row, name):
        self.admin.put(f"policies/%2F/{name}", {"pattern": f"^{name}$", "definition": {row.key: row.value}})
        self.create(row, name, COMPANIONS.get(row.key, {}))

    def create(self, row, name, settings):
        self.call(f"Create{row.noun.title()}", settings=settings, **{row.noun: name})

    def call(self, method, **fields):
        login = [("authorization", basic_login(self.admin.name, self.admin.password))]
        return getattr(self.service, method)(getattr(self.messages, f"{method}Request")(**fields), metadata=login)

    def page(self, path):
        return self.admin.fetch("GET", path, headers=self.headers).text

    def submit(self, path, fields):
        token = re.search(r'name="token" value="([^"]+)"', self.page(path))[1]
        response = self.admin.fetch("POST", path, urlencode(fields | {"token": token}), self.headers)
        assert response.status == 303, response.text
        return response

    def listed(self, noun, vhost="/"):
        """The settings that apply to each object, by its name."""
        objects = json.loads(self.admin.command(f"{noun} list --output=json --vhost={vhost}"))
        return {one.get("stats", one)["name"]: one["settings"] | {"type": one["type"]} for one in objects}


def plain(value):
    return value if isinstance(value, str) else json.dumps(value)


def list_of(row):
    return "queues" if row.noun == "queue" else "exchanges"


def settings_with(row, value):
    return COMPANIONS.get(row.key, {}) | {row.key: value}


def declaration(row):
    """The fields of an AMQP declaration."""
    fields = {"durable": True, "arguments": {}}

    for key, value in ({"type": "standard" if row.noun == "queue" else "topic"} | settings_with(row, row.value)).items():
        name = ROWS[row.noun, key].in_amqp
        place = fields if name.startswith("field ") else fields["arguments"]
        place[name.removeprefix("field ")] = value
    return fields


def ways_to_set(row):
    if row.in_amqp == "only in policies":
        return ["policy"]

    ways = ["flag", "form", "grpc", "amqp", "api", "import"]
    return ways + ["change"] * (not row.is_fixed) + ["policy"] * row.is_policy_key


@pytest.fixture(scope="module")
def interfaces(start_cluster, stubs):
    with start_cluster(has_tls=True) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(stubs)
        messages, services = (importlib.import_module(f"quorate.v1.admin_{part}") for part in ["pb2", "pb2_grpc"])
        credentials = grpc.ssl_channel_credentials((cluster.directory / "ca.crt").read_bytes())

        with grpc.secure_channel(cluster.nodes[0].addresses["client"], credentials) as channel:
            yield Interfaces(User(cluster), messages, services.AdminStub(channel))


def check_object(interfaces, row, way):
    name = f"{row.noun}-{row.key}-{way}"
    noun, stored_name = ("topic", f"amq.stream.{name}") if row.key == "max-age" else (row.noun, name)

    response = interfaces.call(f"Describe{noun.title()}", **{noun: stored_name})
    described = (response.topic if noun == "topic" else response).declaration
    assert (described.policy_settings if way == "policy" else described.settings)[row.key] == plain(row.value), name

    page = interfaces.page(f"/{noun}?name={stored_name}")
    assert re.search(rf"<dt>{row.key}</dt>\s*<dd>{re.escape(row.text)}", page, re.IGNORECASE), name

    shown = interfaces.admin.get(f"{list_of(row)}/%2F/{name}?disable_stats=true")
    if way == "policy":
        assert shown["effective_policy_definition"] == {row.key: row.value}, name
    else:
        assert (shown | shown["arguments"])[row.in_amqp.removeprefix("field ")] == row.value, name
        interfaces.by_amqp(row, name)


def test_every_setting_is_the_same_through_every_interface(interfaces):
    assert len(ROWS) > 40

    for row in ROWS.values():
        for way in ways_to_set(row):
            getattr(interfaces, f"by_{way}")(row, f"{row.noun}-{row.key}-{way}")
            check_object(interfaces, row, way)

    listed = {noun: interfaces.listed(noun) for noun in ["queue", "topic"]}
    for row in ROWS.values():
        first, *others = (listed[row.noun][f"{row.noun}-{row.key}-{way}"] for way in ways_to_set(row))
        assert first[row.key] == row.value and others == [first] * len(others), row

    exported = interfaces.admin.command("definitions export --vhost=/")
    interfaces.admin.command("definitions import - --vhost=copy", stdin=exported)
    assert {noun: interfaces.listed(noun, "copy") for noun in listed} == listed


@pytest.mark.parametrize("settings", [{"max-lenght": "1"}, {"message-ttl": "1h"}, {"type": "direct-reply"}])
def test_grpc_refuses_what_the_table_does_not_have(interfaces, settings):
    with pytest.raises(grpc.RpcError, check=lambda error: error.code() == grpc.StatusCode.INVALID_ARGUMENT):
        interfaces.call("CreateQueue", queue="refused", settings=settings)
