"""Finds the tools that the marker `needs` names, and builds programs with them."""

import functools
import shutil
import subprocess
import sys
from typing import NamedTuple

import pytest

from .waiting import DEADLINE_S


class Tool(NamedTuple):
    description: str
    # A shell command that succeeds if the tool is usable.
    probe: str


# Any other name stands for a program on the PATH.
TOOLS = {
    "chromium": Tool("Chromium", 'command -v "${CHROMIUM:-chromium-headless-shell}" || command -v "${CHROMIUM:-chromium}"'),
    "go": Tool("Go 1.27", "go list -f '{{context.ReleaseTags}}' runtime | grep -F go1.27"),
    "java": Tool("JDK 25 with Maven", "command -v mvn && javac --release 25 --version"),
    "linux": Tool("Linux", 'test "$(uname)" = Linux'),
    "node": Tool("Node.js 26 with npm", "command -v npm && node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'"),
    "proton-build": Tool("a C compiler, pkg-config and OpenSSL's headers", "command -v cc && pkg-config --exists openssl"),
    "python": Tool("Python's module venv", f"'{sys.executable}' -c 'import ensurepip'"),
}

BUILD_COMMANDS = {
    "go": [["go", "build"]],
    "java": [["mvn", "--batch-mode", "--quiet", "package"]],
    "node": [["npm", "ci", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"]],
    "python": [
        [sys.executable, "-m", "venv", ".venv"],
        [".venv/bin/pip", "install", "--quiet", "--disable-pip-version-check", "--requirement=requirements.txt"],
    ],
}


@functools.cache
def is_available(name):
    if name not in TOOLS:
        return shutil.which(name) is not None

    try:
        return subprocess.run(TOOLS[name].probe, shell=True, capture_output=True, timeout=DEADLINE_S).returncode == 0
    except subprocess.TimeoutExpired:
        return False


def require(*names):
    """Skips the test if a tool is missing. This function is for fixtures, which cannot have markers."""
    for name in names:
        if not is_available(name):
            pytest.skip(f"the tests that need {TOOLS[name].description if name in TOOLS else name} did not run")


@functools.cache
def build(language, directory):
    """Builds the program in a directory, once in each run."""
    for command in BUILD_COMMANDS[language]:
        subprocess.run(command, cwd=directory, check=True)
