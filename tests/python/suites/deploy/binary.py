"""Runs the `quorate` binary under test: `$QUORATE_BIN`, or the one that cargo builds."""

import functools
import json
import os
import re
import subprocess

import render

ROOT = render.DEPLOY.parent


@functools.cache
def path():
    configured = os.environ.get("QUORATE_BIN")
    if configured:
        return configured
    build = ["cargo", "build", "--quiet", "--locked", "--package", "quorate-cli", "--message-format=json"]
    built = subprocess.run(build, cwd=ROOT, capture_output=True, text=True)
    if built.returncode:
        raise RuntimeError(f"cargo build failed: {built.stderr}")
    messages = [json.loads(line) for line in built.stdout.splitlines() if line.startswith("{")]
    return [m["executable"] for m in messages if m.get("executable")][-1]


def run(*arguments, environment=None):
    """Runs the binary without inherited QUORATE_* variables. Returns its exit status and its combined output."""
    inherited = {n: v for n, v in os.environ.items() if not n.startswith("QUORATE_")}
    process = subprocess.run(
        [path(), *arguments], env=inherited | (environment or {}), capture_output=True, text=True, timeout=60
    )
    return process.returncode, process.stdout + process.stderr


@functools.cache
def settings():
    """Returns the environment variables that `serve`, `health` and the client commands accept."""
    texts = [run(*command)[1] for command in [("serve", "--help"), ("options",), ("health", "--help")]]
    return set(re.findall(r"\[env:\s+(\w+)", "\n".join(texts)))
