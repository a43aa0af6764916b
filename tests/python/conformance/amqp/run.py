"""Runs AMQP 0-9-1 cases against a server and compares the results with those recorded from RabbitMQ."""

import argparse
import inspect
import json
import re
import sys
import textwrap
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .kit.cases import load
from .kit.client import Connection

PASSED = "passed"
FAILED = "failed"
KNOWN_FAILURE = "known failure"

CASES_DIRECTORY = Path(__file__).parent / "cases"


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True, help="the server: amqp://USER:PASSWORD@HOST:PORT/VHOST")
    parser.add_argument("--url2", help="another node of the same cluster, for second connections")
    parser.add_argument("--api", help="the management API: http://HOST:PORT")
    parser.add_argument("--cases", type=Path, default=CASES_DIRECTORY, metavar="DIR",
                        help="the directory with the case files")
    parser.add_argument("--known-failures", type=Path, metavar="FILE", help="a list of cases that must fail")
    parser.add_argument("--jobs", type=int, default=4, help="cases to run at the same time (default: 4)")
    parser.add_argument("--record", action="store_true", help="store the results as the expected ones")
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression that selects cases by name")
    return parser.parse_args()


def read_expected(directory, subject):
    path = directory / "expected" / f"{subject}.json"
    return json.loads(path.read_text()) if path.exists() else {}


def read_known_failures(path, cases):
    """Returns the case names in the file. It has one name per line, and comments that begin with #."""
    lines = path.read_text().splitlines() if path else []
    names = {line.partition("#")[0].strip() for line in lines} - {""}

    unknown = names - {case.name for case in cases}
    if unknown:
        sys.exit(f"{path} lists cases that do not exist: {', '.join(sorted(unknown))}")
    return names


def record(directory, case, results, server):
    """Stores the results. If all queue types gave the same result, it is stored once, as "any"."""
    first = next(iter(results.values()))
    if all(result == first for result in results.values()):
        results = {"any": first}
    expected = read_expected(directory, case.subject) | {"recorded from": server, case.function.__name__: results}
    (directory / "expected").mkdir(exist_ok=True)
    (directory / "expected" / f"{case.subject}.json").write_text(json.dumps(expected, indent=1) + "\n")


def rabbitmq_version(url):
    """Returns the product and version of the server. Exits if the server is not RabbitMQ."""
    connection = Connection(url)
    properties = connection.start().server_properties
    connection.drop()

    # Quorate announces the product RabbitMQ for the sake of clients, and gives its own name as the platform.
    if properties["product"].value != "RabbitMQ" or "Quorate" in properties["platform"].value:
        sys.exit("cannot record from this server: expected results must come from RabbitMQ")
    return f"{properties['product'].value} {properties['version'].value}"


def run(case, options):
    """Returns the results of the case, or a line of text if the case could not finish."""
    try:
        return case.run(options.url, options.url2, options.api)
    except Exception as error:
        frames = [frame for frame in traceback.extract_tb(error.__traceback__)
                  if frame.filename == case.function.__code__.co_filename]
        place = f" at line {frames[-1].lineno}" if frames else ""
        return f"stopped{place}: {type(error).__name__}: {ascii(str(error))}"


def compare(case, results, directory):
    """Returns how the results differ from the expected ones, and the reasons of the allowed differences."""
    if isinstance(results, str):
        return [results], []

    recorded = read_expected(directory, case.subject).get(case.function.__name__)
    if recorded is None:
        return ["no result has been recorded"], []
    return case.compare(results, recorded)


def check(case, results, options, known_failures):
    """Prints whatever is remarkable about the results. Returns PASSED, FAILED or KNOWN_FAILURE."""
    differences, reasons = compare(case, results, options.cases)

    if case.name in known_failures:
        if differences:
            return KNOWN_FAILURE
        print(f"FAIL {case.name} passes now: remove it from {options.known_failures}", flush=True)
        return FAILED

    if differences:
        print(f"FAIL {case.name}")
        print(textwrap.indent(inspect.getdoc(case.function) or "", "  # "))
        print(textwrap.indent("\n".join(differences), "  "), flush=True)
        return FAILED

    if reasons:
        print(f"pass {case.name}, with an allowed difference: {' '.join(reasons)}", flush=True)
    return PASSED


def main():
    options = parse_arguments()
    all_cases = load(options.cases)
    known_failures = read_known_failures(options.known_failures, all_cases)
    selected = [case for case in all_cases if re.search(options.pattern, case.name)]
    cases = [case for case in selected if options.api or not case.needs_api]

    server = rabbitmq_version(options.url) if options.record else None

    counts = Counter()
    with ThreadPoolExecutor(options.jobs) as pool:
        for case, results in zip(cases, pool.map(lambda case: run(case, options), cases)):
            if options.record and not isinstance(results, str):
                record(options.cases, case, results, server)
            counts[check(case, results, options, known_failures)] += 1

    if len(cases) < len(selected):
        print(f"{len(selected) - len(cases)} skipped because --api is not given")
    if counts[KNOWN_FAILURE]:
        print(f"{counts[KNOWN_FAILURE]} known failures")
    print(f"{counts[PASSED]} passed, {counts[FAILED]} failed")
    return 0 if cases and not counts[FAILED] else 1


if __name__ == "__main__":
    sys.exit(main())
