"""Ports for servers that are yet to start, or are killed and start again, while others on the machine look for one."""

from __future__ import annotations

import random
import socket
from collections.abc import Callable

PORTS = range(10_000, 32_000)
"""Below those that the system gives to connections that go out, one of which could take a port before its server."""


def holder_of(
        port: int, host: str = "127.0.0.1", new_socket: Callable[[], socket.socket] = socket.socket,
) -> socket.socket | None:
    """What holds the port, unless somebody has it. Until that is closed, nobody else who looks finds the port free."""
    holder = new_socket()
    try:
        holder.bind((host, port))
    except OSError:
        holder.close()
        return None
    # From now on a server may listen there if it says that it shares the port, as Millrace, NATS and PostgreSQL do.
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return holder


def held_port(
        host: str = "127.0.0.1", new_socket: Callable[[], socket.socket] = socket.socket,
) -> tuple[int, socket.socket]:
    """Any port that nobody has, and what holds it."""
    # Not by the usual generator: tests seed that, and would all try the same ports.
    chance = random.SystemRandom()
    for _ in PORTS:
        port = chance.choice(PORTS)
        if holder := holder_of(port, host, new_socket):
            return port, holder
    raise OSError(f"no port of {host} from {PORTS[0]} to {PORTS[-1]} is free; is that an address of this machine?")
