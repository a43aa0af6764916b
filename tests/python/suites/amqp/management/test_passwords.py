"""Stores a user again while it is connected."""

import base64
import hashlib

import pika

from cluster import DEADLINE_S

from .harness import EVERYTHING, ClusterTest, User


def hashed(password, salt):
    return {"password_hash": base64.b64encode(salt + hashlib.sha256(salt + password.encode()).digest()).decode(), "tags": ""}


class Passwords(ClusterTest):
    def connect(self, name):
        self.admin.put(f"users/{name}", hashed("first password", b"salt"))
        self.admin.put(f"permissions/%2F/{name}", EVERYTHING)
        return self.channel(User(self.cluster, name, "first password"))

    def test_connection_stays_open_unless_the_password_is_known_to_differ(self):
        channel = self.connect("steady")

        self.admin.put("users/steady", hashed("first password", b"more"))
        self.admin.put("users/steady", {"password": "first password", "tags": ""})
        self.admin.command("user password steady", stdin="first password")
        self.admin.put("users/steady", hashed("second password", b"salt"))

        self.assert_cannot_connect(User(self.cluster, "steady", "first password"), "/", 403)
        channel.queue_declare("", exclusive=True)

    def test_different_password_closes_the_connection(self):
        for user in [{"password": "second password", "tags": ""}, hashed("second password", b"salt"), {"password_hash": "", "tags": ""}]:
            channel = self.connect("robbed")
            self.admin.put("users/robbed", user)

            with self.assertRaises(pika.exceptions.ConnectionClosedByBroker):
                channel.connection.sleep(DEADLINE_S)
