"""Links, moves and the class `link` of AMQP give a user no permission that it lacks."""

from cluster import Failure, eventually

from .harness import EVERYTHING, ClusterTest, User, linking_cluster, wait_for_lengths


class LinkAbuseTest(ClusterTest):
    start_cluster = staticmethod(linking_cluster)

    def add_host(self, name):
        self.admin.put(f"vhosts/{name}")
        self.addCleanup(self.admin.request, "DELETE", f"vhosts/{name}")
        self.admin.put(f"permissions/{name}/admin", EVERYTHING)
        return self.channel(self.admin, name)

    def add_user(self, name, tags=""):
        self.admin.put(f"users/{name}", {"password": "word", "tags": tags})
        return User(self.cluster, name, "word")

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
