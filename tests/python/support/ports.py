"""Loopback ports that no other suite takes, even while their node is down.

A process reserves a block of ports by listening on the first of them until it exits.
"""

import atexit
import contextlib
import random
import socket

from .waiting import eventually

# `quorate dev` needs 60 consecutive ports.
PORTS_PER_BLOCK = 64
# Above the ports of the browser tests, and below the range of outgoing connections.
BLOCK_STARTS = range(20_000, 32_000, PORTS_PER_BLOCK)


def free_block():
    """Reserves a block, and returns the range of its usable ports."""
    for first in random.sample(BLOCK_STARTS, len(BLOCK_STARTS)):
        ports = range(first + 1, first + PORTS_PER_BLOCK)

        with contextlib.suppress(OSError), contextlib.ExitStack() as reservation:
            reservation.enter_context(socket.create_server(("127.0.0.1", first)))
            for port in ports:
                socket.create_server(("127.0.0.1", port)).close()

            atexit.register(reservation.pop_all().close)
            return ports

    raise RuntimeError("no block of ports is free")


def free_ports():
    """Returns an iterator over the ports of a new block."""
    return iter(free_block())


def wait_for_port(port):
    """Waits until a program listens on a loopback port."""

    def check():
        with socket.socket() as connection:
            assert connection.connect_ex(("127.0.0.1", port)) == 0, f"port {port} is closed"

    eventually(check)
