"""Attacks a virtual host without credentials, as an observer, and as the administrator of another virtual host."""

import json
import re
from urllib.parse import urlencode

from .harness import EVERYTHING, ClusterTest, User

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


class Access(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.admin.command("role put observer observe@*")
        cls.admin.command("role put tenant administer,configure,publish,consume@next-door")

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
        cls.admin.call("POST", "definitions", definitions)
        cls.admin.call("POST", "exchanges/vault/amq.default/publish", {"routing_key": "gold", "payload": PAYLOAD})

        cls.watcher = User(cls.cluster, "watcher", "word")
        cls.monitor = User(cls.cluster, "monitor", "word")
        cls.neighbour = User(cls.cluster, "neighbour", "word")

    def setUp(self):
        self.channel(self.admin, "vault").basic_consume("empty", print)

    def test_observer_sees_everything(self):
        for user in (self.watcher, self.monitor):
            for path in LISTS + OBJECTS:
                self.assertIn("vault", json.dumps(user.get(path)), path)

            self.assertEqual(len(user.get("nodes")), 3)
            self.assertIn("gold", user.command("top --once --interval 100ms --rows 1000"))

    def test_observer_and_neighbour_cannot_change_or_read(self):
        before = self.admin.get("definitions")

        for user in (self.watcher, self.monitor, self.neighbour):
            self.assert_cannot_connect(user, "vault", 530)
            for method, path, body in FORBIDDEN_REQUESTS:
                self.assertEqual(user.request(method, path, body).status, 401, f"{user.name}: {method} {path}")

        for words in FORBIDDEN_COMMANDS:
            self.assert_command_fails(self.watcher.try_command(words, "--namespace=vault"), "PERMISSION_DENIED")
        self.assertEqual(self.watcher.request("DELETE", "connections/username/admin").status, 401)

        self.assertEqual(self.admin.get("definitions"), before)
        self.assertEqual(self.admin.get("queues/vault/gold")["messages_ready"], 1)

    def test_dashboard_shows_the_observer_no_payload(self):
        path = "/queue?namespace=vault&name=gold"
        self.assertIn(PAYLOAD, open_page(self.admin, path).text)

        page = open_page(self.watcher, path)
        self.assertEqual(page.status, 200)
        self.assertNotIn(PAYLOAD, page.text)

    def test_neighbour_sees_no_foreign_names(self):
        for path in LISTS:
            self.assertNotIn("vault", json.dumps(self.neighbour.get(path)), path)
        for path in [*OBJECTS, "vhosts/missing"]:
            self.assertEqual(self.neighbour.request("GET", path).status, 401, path)

    def test_import_of_the_neighbour_stays_in_its_virtual_host(self):
        definitions = {
            "vhosts": [{"name": "vault"}, {"name": "next-door"}],
            "queues": [{"vhost": "vault", "name": "planted"}],
            "users": [{"name": "planted", "password": "word", "tags": ["administrator"]}],
        }
        self.neighbour.call("POST", "definitions/next-door?allow_skipped=true", definitions)

        self.assertNotIn("planted", json.dumps(self.admin.get("definitions")))

    def test_request_without_valid_credentials_is_refused(self):
        for path in LISTS + OBJECTS:
            self.assertEqual(self.admin.fetch("GET", f"/api/{path}").status, 401, path)
        for method, path, _ in FORBIDDEN_REQUESTS:
            self.assertEqual(self.admin.fetch(method, f"/api/{path}").status, 401, path)

        self.assertEqual(User(self.cluster, "admin", "wrong").request("GET", "overview").status, 401)

    def test_request_of_a_web_page_is_refused(self):
        self.assertEqual(self.admin.request("GET", "overview", Origin="https://example.com").status, 401)

    def test_import_skips_guest_and_does_not_take_over_roles(self):
        users = [{"name": "guest", "password": "guest"}, {"name": "neighbour", "password": "taken"}]
        before = self.admin.get("users")

        self.assertEqual(self.admin.call("POST", "definitions", {"users": users})["skipped"], 2)
        self.assertEqual(self.admin.get("users"), before)


def open_page(user, path):
    """Signs in to the dashboard, and loads one page."""
    token = re.search(r'name="token" value="([^"]+)"', user.fetch("GET", "/sign-in").text)[1]
    form = urlencode({"user": user.name, "password": user.password, "token": token})
    origin = f"https://{user.node.addresses['management']}"

    signed_in = user.fetch("POST", "/sign-in", form, {"Origin": origin})
    cookie = signed_in.headers["Set-Cookie"].split(";")[0]
    return user.fetch("GET", path, headers={"Cookie": cookie})
