"""Measures the memory and disk use of the nodes, and decides whether they stay level.

The first third of a run is the warm-up. In the last third, the mean of each node may exceed the highest mean of the middle third
only by a tolerance. Means even out the segments that come and go. The highest mean is the reference because a restart lowers
the memory of a node for a while.
"""

import contextlib
import statistics
from typing import NamedTuple

MIB = 1 << 20

# A node keeps up to 128 MiB of consumed messages and a few segments of 64 MiB, so its disk use rises until about this much is stored.
WARM_UP_BYTES = 512 * MIB
# One segment. A node that frees no space grows by at least WARM_UP_BYTES in each third.
DISK_TOLERANCE_BYTES = 64 * MIB
# The allocator keeps some of the memory that a node needs to catch up after a fault.
MEMORY_TOLERANCE_BYTES = 16 * MIB


class Sample(NamedTuple):
    third: int
    node: int
    bytes: int


class Usage:
    """The samples of one resource."""

    def __init__(self, name, tolerance_bytes):
        self.name = name
        self.tolerance_bytes = tolerance_bytes
        self.samples = []

    def means(self, third):
        """Returns the mean of each node that was measured in this third, which is 0, 1 or 2."""
        samples = [sample for sample in self.samples if sample.third == third]
        nodes = sorted({sample.node for sample in samples})
        return {node: statistics.fmean(sample.bytes for sample in samples if sample.node == node) for node in nodes}

    def check_level(self):
        reference = max(self.means(1).values())

        for node, mean in self.means(2).items():
            assert mean <= reference + self.tolerance_bytes, (
                f"the {self.name} of node {node} has grown to {mean / MIB:.0f} MiB; "
                f"no node had more than {reference / MIB:.0f} MiB in the middle third"
            )

    def summary(self):
        thirds = (mebibytes(self.means(third).values()) for third in range(3))
        return f"mean {self.name} of the nodes in each third: {', '.join(thirds)}"


def mebibytes(sizes):
    return "/".join(f"{size / MIB:.0f}" for size in sizes) + " MiB"


def disk_bytes(directory):
    """The space that the files occupy. Unlike their length, it leaves out holes."""
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total
