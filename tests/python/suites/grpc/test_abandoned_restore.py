"""Restarts a node whose definitions file names a virtual host that is stuck in a restore."""

import importlib

import grpc

from support.user import User, basic_login

from ..amqp.test_definitions_file import QUEUE, file_of, restart


def test_unavailable_virtual_host_keeps_no_node_unready(start_cluster, stubs, monkeypatch):
    monkeypatch.syspath_prepend(stubs)
    messages, services = (importlib.import_module(f"quorate.v1.backup_{part}") for part in ["pb2", "pb2_grpc"])

    with start_cluster() as cluster:
        node = cluster.nodes[0]
        node.options = [f"--definitions-file={file_of(node)}"]
        restart(node, {})

        admin = User(cluster)
        request = messages.BeginRestoreRequest(vhost="shop", shards=1, token=bytes(range(16)))
        with grpc.insecure_channel(node.addresses["client"]) as channel:
            services.BackupStub(channel).BeginRestore(request, metadata=[("authorization", basic_login(admin.name, admin.password))])

        restart(node, {"vhosts": [{"name": "shop"}], "queues": [QUEUE | {"vhost": "shop"}]})
        assert "not applied yet" in node.log.read_text()
