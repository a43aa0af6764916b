"""Runs random AMQP 1.0 programs on a server and on RabbitMQ, and prints each program up to its first difference."""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import NamedTuple

from conformance.amqp.differ import seed_range
from conformance.amqp.kit.client import Closed, ProtocolError

from .interpreter import Interpreter
from .programs import Generator

# Programs spend much of their time waiting for commits, so more of them run at a time than there are cores.
JOBS = 6


class Comparison(NamedTuple):
    is_equal: bool
    # The steps with RabbitMQ's observations, followed by the first difference.
    transcript: str


def compare(seed, reference_url, url):
    lines = []

    with (
        closing(Interpreter(reference_url, is_reference=True)) as reference,
        closing(Interpreter(url, is_reference=False)) as server,
    ):
        for step in Generator(seed).program():
            expected = reference.run(step)
            lines += [str(step), *(f"    {name}: {value}" for name, value in expected.items() if value)]

            if differences := find_differences(server, step, expected):
                return Comparison(False, "\n".join(lines + differences))

    return Comparison(True, "\n".join(lines))


def find_differences(server, step, expected):
    try:
        observed = server.run(step, expected)
    except (AssertionError, Closed, ProtocolError, TimeoutError) as error:
        return [f"FAILED with {error!r}", *getattr(error, "__notes__", [])]

    names = [name for name in expected if observed[name] != expected[name]]
    return [f"DIFFERENT {name}\n    expected: {expected[name]}\n    observed: {observed[name]}" for name in names]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True, help="AMQP URL of the server to test")
    parser.add_argument("--reference", required=True, help="AMQP URL of RabbitMQ")
    parser.add_argument("--seeds", type=seed_range, default="1..200", help="one seed, or a range such as 1..200")
    parser.add_argument("--print", action="store_true", help="also print the programs that do not differ")
    arguments = parser.parse_args()

    differing = 0
    with ThreadPoolExecutor(JOBS) as pool:
        comparisons = pool.map(lambda seed: compare(seed, arguments.reference, arguments.url), arguments.seeds)
        for seed, comparison in zip(arguments.seeds, comparisons):
            differing += not comparison.is_equal
            if arguments.print or not comparison.is_equal:
                print(f"SEED {seed}\n{comparison.transcript}\n", flush=True)

    print(f"{len(arguments.seeds) - differing} equal, {differing} differ")
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
