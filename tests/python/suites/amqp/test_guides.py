"""Runs the AMQP examples of the documentation, and compares their output with the pages.

A `text` block shows what the blocks before it have printed. The `console` blocks are run by tests/smoke/documentation.rs.
"""

import contextlib
import io
import re
import shutil
import signal
import subprocess

import pytest

from support.environment import ROOT
from support.text import code_blocks
from support.waiting import DEADLINE_S

DOCUMENTED_URL = "amqp://localhost"
GUIDES = [page for page in sorted((ROOT / "docs/guides").glob("*.md")) if "python" in dict(code_blocks(page.read_text()))]

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: page.name)
def test_guide_shows_real_output(cluster, page):
    """All guides share a virtual host, as they do for a reader, so each needs its own names."""
    run_guide(blocks_of(ROOT / "docs/README.md", cluster) + blocks_of(page, cluster), cluster)


@pytest.mark.needs("go")
def test_getting_started_shows_real_output(start_cluster, cleanup):
    """Builds the page's Go program with the dependencies of the Go example, and runs each `go run` command."""
    cluster = cleanup.enter_context(start_cluster())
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
        assert first_lines([directory / "program", *arguments.split()], expected.count("\n")) == expected


def blocks_of(page, cluster):
    return code_blocks(page.read_text().replace(DOCUMENTED_URL, cluster.nodes[1].url))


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
            assert printed == text
            printed = ""

    assert printed == ""
    variables["connection"].close()


def first_lines(command, count):
    """Stops the program after it has printed `count` lines, because a consumer does not exit."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            with deadline(command):
                return "".join(process.stdout.readline() for _ in range(count))
        finally:
            process.kill()


@contextlib.contextmanager
def deadline(example):
    def give_up(*_signal):
        pytest.fail(f"this example did not finish:\n{example}")

    signal.signal(signal.SIGALRM, give_up)
    signal.alarm(DEADLINE_S)
    try:
        yield
    finally:
        signal.alarm(0)
