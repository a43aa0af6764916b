"""Runs commands of the `quorate` binary that need no cluster."""

import functools
import pathlib
import re
import subprocess
import tempfile
import tomllib

from support.environment import ENVIRONMENT, quorate_binary
from support.waiting import DEADLINE_S


def run(*arguments, environment=None):
    variables = ENVIRONMENT | (environment or {})
    return subprocess.run([quorate_binary(), *arguments], env=variables, capture_output=True, text=True, timeout=DEADLINE_S)


@functools.cache
def settings():
    """Returns the environment variables that `serve`, `health` and the client commands accept."""
    texts = [run(*command).stdout for command in [("serve", "--help"), ("options",), ("health", "--help")]]
    return set(re.findall(r"\[env:\s+(\w+)", "\n".join(texts)))


def effective_config(environment, config=None, arguments=()):
    """Runs `quorate serve --print-config`. Returns the exit status, the warnings and errors, and the effective configuration."""
    with tempfile.TemporaryDirectory() as directory:
        if config is not None:
            file = pathlib.Path(directory, "quorate.toml")
            file.write_text(config)
            arguments = [*arguments, "--config", str(file)]
        result = run("serve", "--print-config", *arguments, environment=environment)

    status = result.returncode
    output = result.stdout + result.stderr
    errors = [line for line in output.splitlines() if line.startswith(("warning:", "error:"))]
    return status, errors, tomllib.loads(result.stdout) if status == 0 and not errors else output


def assert_command(words):
    """Asserts that the binary accepts a command and its flags, by running it with --help."""
    result = run(*words, "--help")
    assert result.returncode == 0, f"quorate {' '.join(words)}: {result.stderr}"
