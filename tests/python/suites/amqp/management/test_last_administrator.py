"""Tries to remove the only administrator of a cluster."""

from .harness import OwnClusterTest, User


class LastAdministrator(OwnClusterTest):
    def assert_kept(self, user, method, path, body=None):
        response = user.request(method, path, body)

        self.assertEqual(response.status, 400, response.text)
        self.assertIn("last administrator", response.text)

    def test_last_administrator_is_neither_deleted_nor_demoted(self):
        self.assert_kept(self.admin, "DELETE", "users/admin")

        self.admin.put("users/ann", {"password": "word", "tags": "administrator"})
        self.assert_kept(self.admin, "POST", "users/bulk-delete", {"users": ["admin", "ann"]})
        self.assertEqual(self.admin.names("users"), ["admin", "ann"])

        ann = User(self.cluster, "ann", "word")
        ann.call("DELETE", "users/admin")
        self.assert_kept(ann, "PUT", "users/ann", {"password": "word", "tags": "monitoring"})

        ann.command("role put operator administer@*")
        ann.command("user roles ann operator")
        ann.command("user tags ann")
        self.assert_command_fails(ann.try_command("role put operator observe@*"), "last administrator")
