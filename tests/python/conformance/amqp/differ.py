"""Runs random AMQP programs on a server and on RabbitMQ, and prints a minimal program for each difference."""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed

from .differential.compare import CAREFUL, FAST, compare, is_repeatable, shrink
from .differential.programs import FEATURES, Generator
from .differential.session import Server


def seed_range(text):
    first, _, last = text.partition("..")
    return range(int(first), int(last or first) + 1)


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True, help="AMQP URL of the server to test")
    parser.add_argument("--reference", required=True, help="AMQP URL of RabbitMQ")
    parser.add_argument("--api", required=True, help="URL of the server's management API")
    parser.add_argument("--reference-api", required=True, help="URL of RabbitMQ's management API")
    parser.add_argument("--seeds", type=seed_range, default="1..200", help="one seed, or a range such as 1..200")
    parser.add_argument("--without", nargs="+", default=[], choices=FEATURES, metavar="FEATURE",
                        help=f"features to leave out: {', '.join(FEATURES)}")
    parser.add_argument("--no-shrink", action="store_true", help="print programs without shrinking them")
    parser.add_argument("--jobs", type=int, default=4, help="number of seeds that run at the same time")
    return parser.parse_args()


def find_difference(seed, servers, without=(), shrinks=True):
    """Returns a repeatable difference for this seed, or None. The first of the two servers is RabbitMQ."""
    program = Generator(seed, without).program()
    difference = compare(program, *servers, FAST) and compare(program, *servers, CAREFUL)
    if not difference:
        return None
    if shrinks and is_repeatable(minimal := shrink(difference, *servers), *servers):
        return minimal
    if is_repeatable(difference, *servers):
        return difference
    print(f"seed {seed} counts as equal, because its difference did not repeat", file=sys.stderr)
    return None


def main():
    arguments = parse_arguments()
    servers = Server(arguments.reference, arguments.reference_api), Server(arguments.url, arguments.api)

    differing = 0
    with ThreadPoolExecutor(arguments.jobs) as pool:
        seeds = {pool.submit(find_difference, seed, servers, arguments.without, not arguments.no_shrink): seed
                 for seed in arguments.seeds}
        for future in as_completed(seeds):
            if difference := future.result():
                differing += 1
                print(f"DIFFER seed {seeds[future]}\n{difference}", flush=True)
    print(f"{len(arguments.seeds) - differing} equal, {differing} differ")
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
