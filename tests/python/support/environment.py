"""The repository, the binary under test, and the settings that programs inherit from the tests."""

import os
import resource
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]

# This process's environment, without the developer's own settings for Quorate.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}


def quorate_binary():
    if not os.environ.get("QUORATE_BIN"):
        pytest.exit("QUORATE_BIN does not name the binary to test; set it, or use `cargo xtask check`")
    return os.path.abspath(os.environ["QUORATE_BIN"])


def raise_file_limit():
    """Allows as many open files as possible. Programs that start later inherit the limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
