"""Runs the program of `examples/amqp10`."""

from support.program import Program
from support.waiting import eventually

from . import programs

# More messages than the publisher can send, so that each kill hits it in mid-run.
ENDLESS = 1_000_000_000
# The messages that the example must publish before and after each kill.
PROGRESS = 100


def example():
    return programs.python(programs.EXAMPLE / "example.py")


def test_commands_of_the_readme_work_without_credentials(dev_urls, tmp_path):
    urls = dev_urls["amqp"]

    published = programs.run([*example(), "publish", "numbers", "3", *urls], tmp_path / "publisher")
    assert published == ["accepted 1", "accepted 2", "accepted 3"]

    with Program([*example(), "consume", "numbers", *urls], tmp_path / "consumer") as consumer:
        consumer.wait_for_line("received 3")
        assert consumer.lines() == ["received 1", "received 2", "received 3"]


def test_example_loses_no_message_when_its_node_is_killed(cluster, tmp_path, cleanup):
    # The programs connect to the first URL.
    urls = [node.url for node in cluster.nodes]
    consumer = cleanup.enter_context(Program([*example(), "consume", "numbers", *urls], tmp_path / "consumer"))
    publisher = cleanup.enter_context(Program([*example(), "publish", "numbers", str(ENDLESS), *urls], tmp_path / "publisher"))

    wait_for_progress(publisher, consumer)
    cluster.kill_as_leader(cluster.nodes[0])
    wait_for_progress(publisher, consumer)
    publisher.stop()

    def check_received():
        missing = set(publisher.numbers("accepted")) - set(consumer.numbers("received"))
        assert not missing, f"{len(missing)} accepted messages are lost; the first is {min(missing)}"

    eventually(check_received)
    for program in (publisher, consumer):
        assert "reconnecting" in program.log.read_text(), f"the {program.name} was not connected to the killed node"


def wait_for_progress(publisher, consumer):
    target = len(publisher.numbers("accepted")) + PROGRESS

    def check():
        assert max(consumer.numbers("received"), default=0) >= target, f"the example is stuck before message {target}"

    eventually(check)
