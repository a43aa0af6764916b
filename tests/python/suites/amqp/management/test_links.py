"""Shovels through RabbitMQ's API, definitions and the command line, and who may see and change them."""

import json
import urllib.request

from cluster import Failure, eventually

from .harness import EVERYTHING, ClusterTest, User, drain, length, linking_cluster, publish_numbers, wait_for_lengths
from .test_access import open_page

HOST = "--vhost=links"
LOCAL = "amqp:///links"
PASSWORD = "never-to-be-shown"


def shovel(source, destination, **keys):
    keys = {key.replace("_", "-"): value for key, value in keys.items()}
    return {"src-uri": LOCAL, "src-queue": source, "dest-uri": LOCAL, "dest-queue": destination, **keys}


class LinksTest(ClusterTest):
    start_cluster = staticmethod(linking_cluster)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        users = {"linker": "policymaker", "onlooker": "management", "porter": ""}
        porter = {"configure": "", "write": "^amq\\.default$", "read": "^porter"}
        definitions = {
            "vhosts": [{"name": "links"}],
            "users": [{"name": name, "password": "word", "tags": tag} for name, tag in users.items()],
            "permissions": [{"user": name, "vhost": "links", **(porter if name == "porter" else EVERYTHING)} for name in users],
        }
        cls.admin.call("POST", "definitions", definitions)
        cls.cluster.balance_leaders()
        cls.linker, cls.onlooker, cls.porter = (User(cls.cluster, name, "word") for name in users)

    def setUp(self):
        self.amqp = self.channel(self.admin, "links")

    def put(self, name, value, user=None):
        self.addCleanup(self.admin.request, "DELETE", f"parameters/shovel/links/{name}")
        return (user or self.linker).request("PUT", f"parameters/shovel/links/{name}", {"value": value})

    def wait_for_status(self, name, **expected):
        def check():
            status = self.onlooker.get(f"shovels/vhost/links/{name}")
            if {key: status.get(key) for key in expected} != expected:
                raise Failure(f"expected {expected}, but found {status}")
            return status

        return eventually(check)

    def metrics(self):
        return "".join(urllib.request.urlopen(f"http://{node.addresses['http']}/metrics").read().decode() for node in self.cluster.nodes)

    def remote(self, password):
        return f"amqp://linker:{password}@{self.cluster.nodes[1].addresses['amqp']}/links"

    def test_shovel_is_created_paused_restarted_and_deleted(self):
        self.assertEqual([self.put("life", shovel("life.in", "life.out")).status for _ in range(2)], [201, 204])
        self.wait_for_status("life", state="running", type="dynamic", vhost="links", src_queue="life.in")
        publish_numbers(self.amqp, "", "life.in", 3)
        self.wait_for_status("life", forwarded=3)
        self.assertRegex(self.metrics(), r'quorate_link_moved_messages_total\{[^}]*link="life"[^}]*\} 3')

        self.linker.command("link pause life", HOST)
        self.wait_for_status("life", state="terminated", reason="paused")
        self.amqp.basic_publish("", "life.in", "waits")
        self.assertRegex(self.linker.command("queue describe life.in", HOST), "consumed by +shovel life to .*: paused")
        self.assertEqual(length(self.amqp, "life.in"), 1)

        self.linker.command("link resume life", HOST)
        wait_for_lengths(self.amqp, {"life.out": 4})
        self.assertEqual(self.linker.request("DELETE", "shovels/vhost/links/life/restart").status, 204)
        self.amqp.basic_publish("", "life.in", "last")
        wait_for_lengths(self.amqp, {"life.out": 5})
        self.assertEqual(drain(self.amqp, "life.out"), ["0", "1", "2", "waits", "last"])

        self.assertEqual([self.linker.request("DELETE", "parameters/shovel/links/life").status for _ in range(2)], [204, 404])
        self.assertEqual(self.linker.request("GET", "shovels/vhost/links/life").status, 404)
        self.assert_command_fails(self.linker.try_command("link describe life", HOST), "LINK_NOT_FOUND")

    def test_invalid_definition_is_refused_and_changes_nothing(self):
        valid = shovel("valid.in", "valid.out")
        self.put("valid", valid)

        for invalid in ({}, [], {**valid, "src-protocol": "amqp10"}, {**valid, "dest-uri": "amqp://192.0.2.1"}):
            self.assertEqual(self.put("valid", invalid).status, 400, invalid)
        for component in ("move", "unknown"):
            self.assertEqual(self.admin.request("PUT", f"parameters/{component}/links/x", {"value": valid}).status, 400)
        self.assertEqual(self.admin.request("PUT", "parameters/shovel/missing/x", {"value": valid}).status, 404)

        self.assertEqual(self.admin.get("parameters/shovel/links/valid")["value"], valid)

    def test_only_a_policymaker_changes_links_and_a_user_of_some_names_sees_none(self):
        self.put("guarded", shovel("guarded.in", "guarded.out"))

        self.assertEqual(self.put("other", shovel("a", "b"), self.onlooker).status, 401)
        for path in ("parameters/shovel/links/guarded", "shovels/vhost/links/guarded/restart"):
            self.assertEqual(self.onlooker.request("DELETE", path).status, 401, path)
        for words in ("link pause guarded", "link delete guarded", "link create other --src-queue a --dest-queue b"):
            self.assert_command_fails(self.onlooker.try_command(words, HOST), "PERMISSION_DENIED")

        self.assertIn("guarded", self.onlooker.names("shovels/links"))
        self.assertEqual(self.onlooker.get("parameters/shovel/links/guarded")["value"]["src-uri"], LOCAL)
        self.assertNotIn("guarded", self.porter.command("link list", HOST))
        self.assert_command_fails(self.porter.try_command("link describe guarded", HOST), "LINK_NOT_FOUND")

    def test_consumer_of_a_queue_sees_its_link_without_the_destination(self):
        self.put("rival", shovel("porter.shared", "confidential"))
        self.wait_for_status("rival", state="running")

        described = self.porter.command("queue describe porter.shared", HOST)

        self.assertRegex(described, "consumed by +shovel rival")
        self.assertNotIn("confidential", described)

    def test_password_is_shown_only_to_an_administrator_who_asks_for_one_link_or_an_export(self):
        value = shovel("secret.in", "secret.out", dest_uri=self.remote(PASSWORD))
        self.put("secret", value)
        self.assertIn("ACCESS_REFUSED", self.wait_for_status("secret", state="terminated")["reason"])
        self.assertRegex(self.metrics(), r'quorate_link_blocked\{[^}]*link="secret"[^}]*\} 1')

        outputs = [self.linker.request("GET", "parameters/shovel/links/secret").text, self.metrics()]
        for path in ("parameters", "parameters/shovel", "parameters/shovel/links", "shovels", "shovels/vhost/links/secret", "connections"):
            outputs.append(self.admin.request("GET", path).text)
        for words in ("link list", "link describe secret", "link describe secret --output=json"):
            outputs.append(self.admin.command(words, HOST))
        for path in ("/links?", "/link?name=secret&", "/actions/delete-link?name=secret&"):
            outputs.append(open_page(self.admin, f"{path}namespace=links").text)

        for uri in (f"amqp://a:{PASSWORD}@192.0.2.1", f"amqp://a:{PASSWORD}@[", f"ftp://a:{PASSWORD}@b", f"a:{PASSWORD}", [[PASSWORD]]):
            broken = {**value, "dest-uri": uri}
            response = self.put("broken", broken)
            self.assertEqual(response.status, 400, uri)

            file = {"parameters": [{"component": "shovel", "name": "broken", "value": broken}]}
            outputs += [response.text, self.admin.request("POST", "definitions/links?dry_run=true", file).text]
            outputs.append(self.admin.try_command("link create broken --file=-", HOST, stdin=json.dumps(broken)).stderr)

        outputs += [log.read_text() for log in self.cluster.directory.glob("*.log")]
        self.assertEqual([output[:500] for output in outputs if PASSWORD in output], [])

        self.assertEqual(self.admin.get("parameters/shovel/links/secret")["value"], value)
        self.assertIn(value, [parameter["value"] for parameter in self.admin.get("definitions/links")["parameters"]])
        self.assertEqual(self.linker.request("GET", "definitions/links").status, 401)

    def test_import_creates_a_link_once_and_can_pause_it(self):
        self.addCleanup(self.admin.request, "DELETE", "parameters/shovel/links/imported")
        value = shovel("imported.in", "imported.out", dest_uri=self.remote("word"))
        file = {"parameters": [{"component": "shovel", "name": "imported", "value": value}]}

        def actions(*options):
            return [f"{line['action']} {line['kind']}" for line in self.admin.import_text(json.dumps(file), HOST, *options)["objects"]]

        self.assertEqual(actions("--dry-run"), ["create shovel"])
        self.assertNotIn("imported", self.admin.names("parameters/shovel/links"))
        self.assertEqual([actions("--pause-links"), actions()], [["create shovel"], []])
        self.wait_for_status("imported", reason="paused")

        self.admin.command("link resume imported", HOST)
        value["reconnect-delay"] = 2
        self.assertEqual(actions("--pause-links"), ["change shovel"])
        self.wait_for_status("imported", state="running")

    def test_import_by_an_administrator_keeps_the_owner(self):
        def export():
            return [parameter for parameter in self.admin.get("definitions/links")["parameters"] if parameter["name"] == "owned"]

        self.put("owned", shovel("owned.in", "owned.out"))
        [exported] = export()
        self.assertEqual(exported["owner"], "linker")

        self.admin.request("DELETE", "parameters/shovel/links/owned")
        self.admin.call("POST", "definitions/links", {"parameters": [exported]})
        self.assertEqual(export(), [exported])

        changed = {"component": "shovel", "name": "owned", "value": shovel("owned.in", "owned.other")}
        self.admin.call("POST", "definitions/links", {"parameters": [changed]})
        self.assertEqual(export(), [{**exported, **changed}])

    def test_link_with_a_queue_of_its_own_is_deleted_only_after_the_count(self):
        self.linker.command("link create copy --src-exchange amq.fanout --dest-queue copies", HOST)
        self.wait_for_status("copy", state="running")
        self.linker.command("link pause copy", HOST)
        self.wait_for_status("copy", reason="paused")
        publish_numbers(self.amqp, "amq.fanout", "", 2)

        self.assert_command_fails(self.linker.try_command("link delete copy", HOST), "would delete 2 messages")
        self.linker.command("link delete copy --yes", HOST)

    def test_new_definition_cannot_leave_the_queue_of_a_link_behind(self):
        tap = shovel(None, "tapped", src_exchange="amq.direct")
        self.assertEqual(self.put("tap", tap).status, 201)

        for value in (shovel("other", "tapped"), {**tap, "src-uri": self.remote("word")}):
            self.assertIn("leave behind", self.put("tap", value).text)
            file = {"parameters": [{"component": "shovel", "name": "tap", "value": value}]}
            self.admin.request("POST", "definitions/links", file)
            self.assertEqual(self.admin.get("parameters/shovel/links/tap")["value"], tap)

        self.assertEqual(self.put("tap", {**tap, "src-exchange-key": "other"}).status, 204)

    def test_move_needs_only_the_permissions_to_consume_and_publish(self):
        for queue in ("porter.in", "porter.out", "private"):
            self.amqp.queue_declare(queue, durable=True)
            publish_numbers(self.amqp, "", queue, 2)

        self.assertIn("moved 2 messages", self.porter.command("move porter.in porter.out --yes", HOST))
        for words in ("private porter.out", "porter.out --topic amq.fanout"):
            self.assert_command_fails(self.porter.try_command(f"move {words} --yes", HOST), "PERMISSION_DENIED")

        wait_for_lengths(self.amqp, {"porter.in": 0, "porter.out": 4, "private": 2})
        self.assertEqual(self.admin.get("parameters/move"), [])

    def test_blocked_move_does_not_name_a_queue_that_its_owner_may_not_see(self):
        self.amqp.queue_declare("porter.many", durable=True)
        self.amqp.queue_declare("unseen", durable=True, arguments={"x-max-length": 1})
        publish_numbers(self.amqp, "", "porter.many", 2)

        result = self.porter.try_command("move porter.many unseen --yes", HOST)

        self.assert_command_fails(result, "BACKLOG_FULL")
        self.assertNotIn("unseen", result.stderr)
        self.assertIn("moved 1 message", result.stdout)
