"""Runs the AMQP examples of the documentation, and compares their output with the pages.

A `text` block shows what the blocks before it have printed. The `console` blocks are run by tests/e2e/documentation.rs.
"""

import contextlib
import io
import re
import shutil
import signal
import subprocess
from pathlib import Path

from cluster import DEADLINE_S, Failure

ROOT = Path(__file__).resolve().parents[2]
DOCUMENTED_URL = "amqp://localhost"


def check_guides(cluster):
    """All guides share a virtual host, as they do for a reader, so each needs its own names."""
    setup = blocks_of(ROOT / "docs/README.md", cluster)

    for page in sorted((ROOT / "docs/guides").glob("*.md")):
        blocks = blocks_of(page, cluster)
        if any(language == "python" for language, _ in blocks):
            run_guide(setup + blocks, cluster)
            print(f"{page.name} shows real output")


def check_getting_started(cluster):
    """Builds the page's Go program with the dependencies of the Go example, and runs each `go run` command."""
    blocks = blocks_of(ROOT / "docs/getting-started.md", cluster)
    directory = cluster.directory / "getting-started"
    directory.mkdir()

    for name in ["go.mod", "go.sum"]:
        shutil.copy(ROOT / "examples/amqp/go" / name, directory)
    (directory / "main.go").write_text(dict(blocks)["go"])
    subprocess.run(["go", "build", "-o", "program"], cwd=directory, check=True)

    commands = re.findall(r"^go run \.(.*)$", "".join(text for _, text in blocks), re.MULTILINE)
    outputs = [text for language, text in blocks if language == "text"]
    for arguments, expected in zip(commands, outputs, strict=True):
        compare(first_lines([directory / "program", *arguments.split()], expected.count("\n")), expected)

    print("getting-started.md shows real output")


def blocks_of(page, cluster):
    """Returns the language and the text of each code block."""
    text = page.read_text().replace(DOCUMENTED_URL, cluster.nodes[1].url)
    return re.findall(r"^```(\S+)\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)


def run_guide(blocks, cluster):
    variables = {}
    printed = ""

    for language, text in blocks:
        if language == "python":
            with deadline(text), contextlib.redirect_stdout(io.StringIO()) as output:
                exec(text, variables)
            printed += output.getvalue()
        elif language == "sh":
            for words in re.findall(r"^quorate (.*)$", text, re.MULTILINE):
                cluster.run(words)
        elif language == "text":
            compare(printed, text)
            printed = ""

    compare(printed, "")
    variables["connection"].close()


def first_lines(command, count):
    """Stops the program after it has printed `count` lines, because a consumer does not exit."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            with deadline(command):
                return "".join(process.stdout.readline() for _ in range(count))
        finally:
            process.kill()


def compare(printed, expected):
    if printed != expected:
        raise Failure(f"an example printed:\n{printed}The page shows:\n{expected}")


@contextlib.contextmanager
def deadline(example):
    def give_up(*_signal):
        raise Failure(f"this example did not finish:\n{example}")

    signal.signal(signal.SIGALRM, give_up)
    signal.alarm(DEADLINE_S)
    try:
        yield
    finally:
        signal.alarm(0)
