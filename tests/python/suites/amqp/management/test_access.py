"""Attacks a virtual host without credentials, as an observer, and as the administrator of another virtual host."""

import html
import json
import re
from urllib.parse import urlencode

import pytest

from support.user import EVERYTHING, User

from .helpers import assert_cannot_connect, assert_command_fails, open_page, sign_in, token_in

PAYLOAD = "secret-payload"
POLICY = {"pattern": "gold", "definition": {"max-length": 9}}

# Each of these responses names the virtual host.
LISTS = ["vhosts", "queues", "exchanges", "bindings", "policies", "connections", "channels", "consumers"]
OBJECTS = ["vhosts/vault", "queues/vault", "queues/vault/gold", "queues/vault/gold/bindings", "policies/vault/cap"]

FORBIDDEN_REQUESTS = [
    ("GET", "users", None),
    ("GET", "users/admin", None),
    ("GET", "definitions", None),
    ("GET", "definitions/vault", None),
    ("POST", "definitions", {}),
    ("POST", "definitions/vault", {}),
    ("POST", "queues/vault/gold/get", {"ackmode": "ack_requeue_true"}),
    ("POST", "exchanges/vault/amq.default/publish", {"routing_key": "gold", "payload": ""}),
    ("POST", "bindings/vault/e/amq.direct/q/gold", {}),
    ("PUT", "queues/vault/new", {}),
    ("PUT", "exchanges/vault/new", {}),
    ("PUT", "policies/vault/new", POLICY),
    ("PUT", "operator-policies/vault/new", POLICY),
    ("PUT", "vhost-limits/vault/max-queues", {"value": 0}),
    ("PUT", "vhosts/new", {}),
    ("PUT", "users/watcher", {"tags": "administrator"}),
    ("PUT", "permissions/vault/watcher", EVERYTHING),
    ("DELETE", "queues/vault/gold", None),
    ("DELETE", "queues/vault/gold/contents", None),
    ("DELETE", "policies/vault/cap", None),
    ("DELETE", "users/admin", None),
    ("DELETE", "vhosts/vault", None),
]
FORBIDDEN_COMMANDS = [
    "publish amq.direct text",
    "consume gold --count 1",
    "read amq.default",
    "queue peek gold",
    "queue pause gold",
    "topic create new",
    "definitions export",
    "backup --all --file stolen.backup",
]


@pytest.fixture(scope="module", autouse=True)
def create_objects(admin):
    admin.command("role put observer observe@*")
    admin.command("role put tenant administer,configure,publish,consume@next-door")

    definitions = {
        "vhosts": [{"name": "vault"}, {"name": "next-door"}],
        "queues": [{"vhost": "vault", "name": "gold"}, {"vhost": "vault", "name": "empty"}],
        "policies": [{"vhost": "vault", "name": "cap", **POLICY}],
        "users": [
            {"name": "watcher", "password": "word", "roles": ["observer"]},
            {"name": "monitor", "password": "word", "tags": ["monitoring"]},
            {"name": "neighbour", "password": "word", "roles": ["tenant"]},
        ],
    }
    admin.call("POST", "definitions", definitions)
    admin.call("POST", "exchanges/vault/amq.default/publish", {"routing_key": "gold", "payload": PAYLOAD})


@pytest.fixture
def watcher(cluster):
    return User(cluster, "watcher", "word")


@pytest.fixture
def monitor(cluster):
    return User(cluster, "monitor", "word")


@pytest.fixture
def neighbour(cluster):
    return User(cluster, "neighbour", "word")


@pytest.fixture(autouse=True)
def attach_consumer(admin, open_channel):
    open_channel(admin, "vault").basic_consume("empty", print)


def test_observer_sees_everything(watcher, monitor):
    for user in (watcher, monitor):
        for path in LISTS + OBJECTS:
            assert "vault" in json.dumps(user.get(path)), path

        assert len(user.get("nodes")) == 3
        assert "gold" in user.command("top --once --interval 100ms --rows 1000")


def test_observer_and_neighbour_cannot_change_or_read(admin, watcher, monitor, neighbour):
    before = admin.get("definitions")

    for user in (watcher, monitor, neighbour):
        assert_cannot_connect(user, "vault", 530)
        for method, path, body in FORBIDDEN_REQUESTS:
            assert user.request(method, path, body).status == 401, f"{user.name}: {method} {path}"

    for words in FORBIDDEN_COMMANDS:
        assert_command_fails(watcher.try_command(words, "--vhost=vault"), "PERMISSION_DENIED")
    assert watcher.request("DELETE", "connections/username/admin").status == 401

    assert admin.get("definitions") == before
    assert admin.get("queues/vault/gold")["messages_ready"] == 1


def test_dashboard_shows_the_observer_no_payload(admin, watcher):
    path = "/queue?vhost=vault&name=gold"
    assert PAYLOAD in open_page(admin, path).text

    page = open_page(watcher, path)
    assert page.status == 200
    assert PAYLOAD not in page.text


def test_neighbour_sees_no_foreign_names(neighbour):
    for path in LISTS:
        assert "vault" not in json.dumps(neighbour.get(path)), path
    for path in [*OBJECTS, "vhosts/missing"]:
        assert neighbour.request("GET", path).status == 401, path


def test_import_of_the_neighbour_stays_in_its_virtual_host(admin, neighbour):
    definitions = {
        "vhosts": [{"name": "vault"}, {"name": "next-door"}],
        "queues": [{"vhost": "vault", "name": "planted"}],
        "users": [{"name": "planted", "password": "word", "tags": ["administrator"]}],
    }
    neighbour.call("POST", "definitions/next-door?allow_skipped=true", definitions)

    assert "planted" not in json.dumps(admin.get("definitions"))


def test_request_without_valid_credentials_is_refused(cluster, admin):
    for path in LISTS + OBJECTS:
        assert admin.fetch("GET", f"/api/{path}").status == 401, path
    for method, path, _ in FORBIDDEN_REQUESTS:
        assert admin.fetch(method, f"/api/{path}").status == 401, path

    assert User(cluster, "admin", "wrong").request("GET", "overview").status == 401


def test_request_of_a_web_page_is_refused(admin):
    assert admin.request("GET", "overview", Origin="https://example.com").status == 401


def test_import_skips_guest_and_does_not_take_over_roles(admin):
    users = [{"name": "guest", "password": "guest"}, {"name": "neighbour", "password": "taken"}]
    before = admin.get("users")

    assert admin.call("POST", "definitions", {"users": users})["skipped"] == 2
    assert admin.get("users") == before


def test_reader_of_all_queues_cannot_read_the_default_exchange(cluster, admin):
    admin.put("users/bookworm", {"password": "word", "tags": ""})
    admin.put("permissions/vault/bookworm", EVERYTHING)
    bookworm = User(cluster, "bookworm", "word")

    assert PAYLOAD in bookworm.command("queue peek gold --vhost=vault")
    for command in ("read amq.default", "topic bind amq.default amq.fanout", "topic configure amq.default --alternate-exchange amq.fanout"):
        assert_command_fails(bookworm.try_command(f"{command} --vhost=vault"), "PERMISSION_DENIED")


def test_admin_role_is_shown_and_removed_as_a_tag(cluster, admin):
    admin.put("users/deputy", {"password": "word", "tags": "monitoring"})
    admin.command("user roles deputy admin")
    assert admin.get("users/deputy")["tags"] == ["monitoring", "administrator"]

    admin.put("users/deputy", {"password": "word", "tags": "monitoring"})
    assert User(cluster, "deputy", "word").request("GET", "users").status == 401


def test_admin_role_does_not_survive_as_a_tag(admin):
    admin.put("users/echo", {"password": "word", "tags": ""})
    admin.command("user roles echo admin")
    admin.put("users/echo", admin.get("users/echo"))

    admin.command("user roles echo")
    assert admin.get("users/echo")["tags"] == []


@pytest.mark.parametrize("role, fields", [("admin", ["name", "tags"]), ("observer", ["name", "roles"])])
def test_import_of_an_earlier_export_revokes_a_role(admin, role, fields):
    admin.put("users/intern", {"password": "word", "tags": ""})
    [exported] = [user for user in admin.get("definitions")["users"] if user["name"] == "intern"]
    admin.command(f"user roles intern {role}")

    admin.call("POST", "definitions", {"users": [{key: value for key, value in exported.items() if key in fields}]})
    assert not admin.get("users/intern").get("roles")


def test_outdated_form_restores_no_revoked_tag(admin):
    admin.put("users/leaver", {"password": "word", "tags": "administrator,management"})
    session = sign_in(admin)
    page = admin.fetch("GET", "/actions/edit-user?name=leaver", headers=session).text
    admin.command("user tags leaver management")

    target = html.unescape(re.search(r'class="confirm" method="post" action="([^"]+)"', page)[1])
    carried = html.unescape(re.search(r'name="carried" value="([^"]*)"', page)[1])
    form = {"tags": "administrator, monitoring", "token": token_in(page), "carried": carried}
    admin.fetch("POST", target, urlencode(form), session)
    assert admin.get("users/leaver")["tags"] == ["monitoring"]
