"""A new container takes its definitions and its first user from RabbitMQ's configuration."""

import json

import pytest

from support.text import assert_line_with
from support.waiting import eventually

from .test_image import APP, Container

USER = "default_user = app\ndefault_pass = 'short' # for tests\ndefault_vhost = shop\n"
TWO_NODES = "cluster_formation.classic_config.nodes.1 = rabbit@a\ncluster_formation.classic_config.nodes.2 = rabbit@b\n"


@pytest.fixture
def container(tmp_path):
    return Container(tmp_path, "node")


@pytest.fixture
def definitions(tmp_path):
    return write_definitions(tmp_path / "definitions.json", "jobs")


def write_definitions(path, queue):
    path.write_text(json.dumps({"vhosts": [{"name": "shop"}], "queues": [{"vhost": "shop", "name": queue, "durable": True}]}))
    return path


def with_conf(directory, text, encoding="utf-8"):
    """Returns the variable that names a new `rabbitmq.conf`. RabbitMQ adds the extension itself."""
    (directory / "rabbitmq.conf").write_text(text, encoding, newline="\r\n")
    return {"RABBITMQ_CONFIG_FILE": str(directory / "rabbitmq")}


def has_queue(container, name):
    return {200: True, 404: False}[container.http(f"/api/queues/shop/{name}", "app:short")]


@pytest.mark.parametrize("key", ["load_definitions", "management.load_definitions", "definitions.local.path"])
def test_new_cluster_takes_its_definitions_and_user_from_the_conf(container, tmp_path, definitions, key):
    with container.ready(with_conf(tmp_path, f"{USER}{key} = {definitions}\n", "utf-16")):
        assert has_queue(container, "jobs")
        container.connect("app", "short", "shop").close()


def test_later_file_of_the_directory_wins(container, tmp_path, definitions):
    directory = tmp_path / "conf.d"
    directory.mkdir()
    for name, path in {"10.conf": "/missing", "20.conf": "$(DEFINITIONS)", "30.conf.old": "/missing"}.items():
        (directory / name).write_text(f"load_definitions = {path}")
    variables = {"RABBITMQ_CONFIG_FILES": str(directory), "DEFINITIONS": str(definitions)}

    with container.ready(variables | with_conf(tmp_path, f"{USER}load_definitions = /missing")):
        assert has_queue(container, "jobs")


def test_cluster_keeps_following_the_file_of_the_erlang_arguments(container, definitions):
    variables = APP | {"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f'-rabbitmq_management load_definitions "{definitions}"'}

    for queue in ["first", "second"]:
        write_definitions(definitions, queue)
        with container.ready(variables):
            assert has_queue(container, queue)


def test_node_is_not_ready_before_the_named_file_exists(container, tmp_path):
    late = tmp_path / "late.json"

    with container.started(APP | with_conf(tmp_path, f"load_definitions = {late}")):
        eventually(lambda: assert_line_with(container.log.read_text(), "not ready", "late.json"))
        assert 0 not in container.health()

        write_definitions(late, "jobs")
        container.wait_until_ready()
        assert has_queue(container, "jobs")


def test_settings_of_quorate_win(container, tmp_path, definitions):
    conf = with_conf(tmp_path, "default_user = other\ndefault_pass = other\ndefinitions.https.url = https://localhost/a.json")

    with container.ready(APP | conf | {"QUORATE_DEFINITIONS_FILE": str(definitions)}):
        assert has_queue(container, "jobs")
        assert container.http("/api/whoami", "other:other") == 401


@pytest.mark.parametrize(
    ("conf", "advice"),
    [
        (TWO_NODES, "QUORATE_PEERS"),
        ("cluster_formation.peer_discovery_backend = dns", "QUORATE_PEERS"),
        ("definitions.https.url = https://localhost/a.json", "QUORATE_DEFINITIONS_FILE"),
        ("load_definitions = /a.json\nmanagement.load_definitions = /b.json", "/a.json and /b.json"),
        ("load_definitions = $(UNSET_PATH)", "UNSET_PATH"),
        ("\nload_definitions /a.json", "line 2"),
    ],
)
def test_configuration_that_cannot_be_followed_is_refused(container, tmp_path, conf, advice):
    with container.started(APP | with_conf(tmp_path, conf)) as node:
        assert node.wait() == 2
    assert advice in container.log.read_text()


def test_several_nodes_are_accepted_with_peers_or_with_data(container, tmp_path):
    variables = APP | with_conf(tmp_path, TWO_NODES)

    for peers in [{"QUORATE_PEERS": f"1=127.0.0.1:{container.ports['peer']}"}, {}]:
        with container.ready(variables | peers):
            assert container.health() == [0, 0]


def test_restricted_user_does_not_become_an_administrator(container, tmp_path):
    with container.started(with_conf(tmp_path, f"{USER}default_permissions.read = ^jobs")) as node:
        assert node.wait() != 0
    assert_line_with(container.log.read_text(), "default_user", "all permissions")


@pytest.mark.parametrize("is_inherited", [True, False])
def test_later_node_follows_the_file_only_if_its_cluster_does(container, tmp_path, definitions, is_inherited):
    """A node that sees no sign of RabbitMQ's configuration creates the same data directory as release 0.1.0."""
    single = {"QUORATE_AUTH": "false"}
    variables = single | with_conf(tmp_path, f"{USER}load_definitions = {definitions}")
    with container.ready(variables if is_inherited else single):
        pass

    later = Container(tmp_path, "later")
    variables["QUORATE_PEERS"] = f"1=127.0.0.1:{container.ports['peer']},2=127.0.0.1:{later.ports['peer']}"
    with container.ready(variables):
        for queue in ["jobs", "changed"]:
            write_definitions(definitions, queue)
            with later.ready(variables | {"QUORATE_NODE": "2", "QUORATE_JOIN": "true"}):
                assert has_queue(later, queue) == is_inherited
                assert later.http("/api/users/app", "app:short") == (200 if is_inherited else 404)
