"""Shows that the checks of the soak test can fail."""

import pytest

from .stream import Stream
from .usage import Sample, Usage

# These tests are fast, but belong to each run of the soak test.
pytestmark = pytest.mark.slow


def stream_with(numbers, positions=None):
    """Returns a stream with three confirmed messages, which has received these numbers."""
    stream = Stream("test", payload_bytes=20)
    stream.confirmed = 3
    for number, position in zip(numbers, positions or range(len(numbers))):
        stream.receive(stream.payload(number), position)
    return stream


def usage_with(*nodes):
    """Each argument has the bytes of one node in the three thirds."""
    usage = Usage("memory", tolerance_bytes=10)
    usage.samples = [Sample(third, node, size) for node, sizes in enumerate(nodes, 1) for third, size in enumerate(sizes)]
    return usage


def test_lost_message_fails():
    with pytest.raises(AssertionError, match="the first is 1"):
        stream_with([0, 2, 2]).check_arrived(3)


def test_stuck_publisher_fails():
    with pytest.raises(AssertionError, match="stuck"):
        stream_with([0, 1, 2]).check_arrived(4)


def test_changed_payload_fails():
    stream = stream_with([])
    with pytest.raises(AssertionError):
        stream.receive(stream.payload(0)[:-1])


def test_copy_gap_or_other_order_in_the_queue_fails():
    for numbers in ([0, 1, 1, 2], [0, 1, 2, 2], [0, 1], [0, 2, 1]):
        with pytest.raises(AssertionError):
            stream_with(numbers).check_stored_once_in_order()


def test_redelivery_is_not_a_copy():
    stream_with([0, 1, 2, 1], positions=[0, 1, 2, 1]).check_stored_once_in_order()


def test_growth_of_one_node_fails():
    with pytest.raises(AssertionError, match="node 2"):
        usage_with([90, 100, 100], [89, 100, 111]).check_level()


def test_growth_after_a_restart_or_in_the_warm_up_is_level():
    usage_with([100, 50, 100], [20, 100, 110]).check_level()
