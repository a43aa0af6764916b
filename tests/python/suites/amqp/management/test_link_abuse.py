"""Links, moves and the class `link` of AMQP give a user no permission that it lacks."""

from concurrent.futures import ThreadPoolExecutor

from cluster import Failure, eventually

from .harness import EVERYTHING, ClusterTest, User, length, linking_cluster, wait_for_lengths


class LinkAbuseTest(ClusterTest):
    start_cluster = staticmethod(linking_cluster)

    def add_host(self, name):
        self.admin.put(f"vhosts/{name}")
        self.addCleanup(self.admin.request, "DELETE", f"vhosts/{name}")
        self.admin.put(f"permissions/{name}/admin", EVERYTHING)
        self.cluster.balance_leaders()
        return self.channel(self.admin, name)

    def add_user(self, name, tags=""):
        self.admin.put(f"users/{name}", {"password": "word", "tags": tags})
        return User(self.cluster, name, "word")

    def check_link(self, host, text):
        links = self.admin.command(f"link list --vhost={host}")
        if text not in links:
            raise Failure(f"expected {text!r} in {links}")

    def test_move_stops_when_its_user_loses_a_permission(self):
        channel = self.add_host("revoked")
        leaver = self.add_user("leaver")
        self.admin.put("permissions/revoked/leaver", EVERYTHING)
        for queue in ("salaries", "inbox"):
            channel.queue_declare(queue, durable=True)
        self.admin.command("publish --queue salaries --vhost=revoked", stdin="secret\n" * 5_000)

        def has_started():
            if length(channel, "inbox") == 0:
                raise Failure("no message was moved")

        with ThreadPoolExecutor() as pool:
            moving = pool.submit(leaver.try_command, "move salaries inbox --yes --credit=1 --vhost=revoked")
            eventually(has_started)
            self.admin.put("permissions/revoked/leaver", {**EVERYTHING, "read": "^inbox$"})
            self.assert_command_fails(moving.result(), "PERMISSION_DENIED.*no longer has consume")

        self.assertLess(length(channel, "inbox"), 5_000)

    def test_largest_link_does_not_survive_the_deletion_of_its_owner(self):
        self.add_host("padded")
        owner = self.add_user("padder", "policymaker")
        self.admin.put("permissions/padded/padder", EVERYTHING)
        shovel = {"src-uri": "amqp:///padded", "src-queue": "a", "dest-uri": "amqp:///padded", "dest-queue": "b"}

        for padding in range(16 << 10, 14 << 10, -8):
            value = {**shovel, "src-consumer-args": {"padding": "x" * padding}}
            if owner.request("PUT", "parameters/shovel/padded/large", {"value": value}).status == 201:
                break

        self.admin.call("DELETE", "users/padder")
        self.assertIn("padder (deleted)", self.admin.command("link describe large --vhost=padded"))

    def test_administrator_of_one_namespace_restores_only_links_that_it_owns(self):
        self.add_host("tenancy")
        tenant = self.add_user("tenant", "management")
        self.admin.command("role put tenant administer,consume@tenancy administer@tenancy-copy administer@tenancy-theft")
        self.admin.command("user roles tenant tenant")
        self.addCleanup(self.admin.request, "DELETE", "vhosts/tenancy-copy")
        shovel = {"src-uri": "amqp:///tenancy", "src-queue": "a", "dest-uri": "amqp:///tenancy", "dest-queue": "b"}

        tenant.put("parameters/shovel/tenancy/own", {"value": shovel, "paused": True})
        self.admin.command("backup tenancy --file=own.backup")
        tenant.command("restore tenancy=tenancy-copy --file=own.backup")

        self.admin.put("parameters/shovel/tenancy/foreign", {"value": shovel, "paused": True})
        self.admin.command("backup tenancy --file=foreign.backup")
        self.assert_command_fails(tenant.try_command("restore tenancy=tenancy-theft --file=foreign.backup"), "PERMISSION_DENIED.*link")

    def test_deleting_a_restored_copy_keeps_the_queue_of_the_original(self):
        channel = self.add_host("original")
        self.addCleanup(self.admin.request, "DELETE", "vhosts/rehearsal")
        shovel = {"src-uri": "amqp:///original", "src-exchange": "amq.fanout", "dest-uri": "amqp:///original", "dest-queue": "copies"}
        self.admin.put("parameters/shovel/original/copy", {"value": shovel})

        eventually(lambda: self.check_link("original", "running"))
        self.admin.command("link pause copy --vhost=original")
        eventually(lambda: self.check_link("original", "paused"))
        channel.basic_publish("amq.fanout", "", "precious")
        [own] = [name for name in self.admin.names("queues/original") if name.startswith("quorate.link.")]

        self.admin.command("backup original --file=original.backup")
        self.admin.command("restore original=rehearsal --file=original.backup")
        self.cluster.balance_leaders()
        eventually(lambda: self.check_link("rehearsal", "paused"))
        self.admin.command("link delete copy --yes --vhost=rehearsal")

        def check_warning():
            if not any("may be a restored copy" in log.read_text() for log in self.cluster.directory.glob("*.log")):
                raise Failure("no node has said that it keeps the queue")

        eventually(check_warning)
        wait_for_lengths(channel, {own: 1})

    def test_only_a_user_that_may_publish_everywhere_keeps_the_address_of_a_message(self):
        channel = self.add_host("forgery")
        forger = self.add_user("forger", "policymaker")
        self.admin.put("permissions/forgery/forger", {**EVERYTHING, "write": "^amq\\.default$"})
        channel.queue_declare("from", durable=True)
        channel.basic_publish("", "from", "message")

        shovel = {"src-uri": "amqp:///forgery", "src-queue": "from", "dest-uri": "amqp:///forgery", "dest-queue": "to"}
        forger.put("parameters/shovel/forgery/keep", {"value": {**shovel, "dest-keep-address": True, "reconnect-delay": 1}})
        eventually(lambda: self.check_link("forgery", "write access to all exchanges"))

        self.admin.put("permissions/forgery/forger", EVERYTHING)
        wait_for_lengths(channel, {"from": 0, "to": 1})
