"""Restarts a node whose definitions file names a virtual host that is stuck in a restore."""

import importlib

import grpc

from support.user import User, basic_login
from support.waiting import eventually

from ..amqp.test_definitions_file import ADA, QUEUE, export, file_of, limits, policies, problem, restart


def test_unavailable_virtual_host_delays_the_import_but_not_the_node(start_cluster, stubs, monkeypatch):
    monkeypatch.syspath_prepend(stubs)
    messages, services = (importlib.import_module(f"quorate.v1.backup_{part}") for part in ["pb2", "pb2_grpc"])

    with start_cluster() as cluster:
        node = cluster.nodes[0]
        node.options = [f"--definitions-file={file_of(node)}"]
        restart(node, {})

        admin = User(cluster)
        request = messages.BeginRestoreRequest(vhost="shop", token=bytes(range(16)))
        with grpc.insecure_channel(node.addresses["client"]) as channel:
            services.BackupStub(channel).BeginRestore(request, metadata=[("authorization", basic_login(admin.name, admin.password))])

        file = {
            "vhosts": [{"name": "shop"}],
            "queues": [QUEUE, QUEUE | {"vhost": "shop"}],
            "policies": [policy | {"vhost": "shop"} for policy in policies(mail=7)["policies"]],
            "users": [ADA],
        }
        restart(node, file)
        assert "not applied yet" in node.log.read_text()
        assert "shop" in problem(cluster)
        assert export(cluster)["queues"] == []

        def check_applied():
            assert [queue["vhost"] for queue in export(cluster)["queues"]] == ["/", "shop"]
            assert limits(cluster) == [7]
            assert problem(cluster) is None

        cluster.run("vhost delete shop --yes")
        eventually(check_applied)
