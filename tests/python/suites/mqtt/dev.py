"""Starts `quorate dev`, which has no authentication, and other programs."""

import contextlib
import json
import subprocess

from cluster import ENVIRONMENT, Failure, free_ports

# The ports of `quorate dev` are within this distance of its base port.
DEV_PORTS = 60


@contextlib.contextmanager
def running(command, log, **options):
    """Runs a program inside a `with` block. Its output is a pipe, and its errors go to the file `log`."""
    with open(log, "w") as errors:
        options = {"env": ENVIRONMENT, "stdout": subprocess.PIPE, "stderr": errors, "text": True} | options
        process = subprocess.Popen(command, **options)

    with process:
        try:
            yield process
        finally:
            process.terminate()


@contextlib.contextmanager
def dev_cluster(binary, directory):
    """Yields the addresses that `quorate dev` prints."""
    command = [binary, "dev", "--output=json", f"--dir={directory}/dev", f"--base-port={free_block()}"]

    with running(command, directory / "dev.log") as process:
        line = process.stdout.readline()
        if not line:
            raise Failure("`quorate dev` did not start")
        yield json.loads(line)


def free_block():
    run = []
    for port in free_ports():
        run = run + [port] if run and run[-1] == port - 1 else [port]
        if len(run) == DEV_PORTS:
            return run[0]
    raise Failure("no block of ports is free")
