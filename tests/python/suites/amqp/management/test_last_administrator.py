"""Tries to remove the only administrator of a cluster."""

import pytest

from support.user import User

from .helpers import assert_command_fails


@pytest.fixture(scope="module")
def cluster(start_cluster):
    with start_cluster(has_tls=True) as cluster:
        yield cluster


def assert_kept(user, method, path, body=None):
    response = user.request(method, path, body)

    assert response.status == 400, response.text
    assert "last administrator" in response.text


def test_last_administrator_is_neither_deleted_nor_demoted(cluster, admin):
    assert_kept(admin, "DELETE", "users/admin")

    admin.put("users/ann", {"password": "word", "tags": "administrator"})
    assert_kept(admin, "POST", "users/bulk-delete", {"users": ["admin", "ann"]})
    assert admin.names("users") == ["admin", "ann"]

    ann = User(cluster, "ann", "word")
    ann.call("DELETE", "users/admin")
    assert_kept(ann, "PUT", "users/ann", {"password": "word", "tags": "monitoring"})
    assert_kept(ann, "POST", "definitions", {"users": [{"name": "ann", "password": "word", "tags": "monitoring"}]})

    ann.command("role put operator administer@*")
    ann.command("user roles ann operator")
    ann.command("user tags ann")
    assert_command_fails(ann.try_command("role put operator observe@*"), "last administrator")

    successors = [{"name": "ann", "roles": []}, {"name": "bob", "password": "word", "tags": "administrator"}]
    assert_kept(ann, "POST", "definitions", {"users": [successors[0], successors[1] | {"roles": ["absent"]}]})
    ann.call("POST", "definitions", {"users": successors})
