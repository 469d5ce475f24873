"""Ports for servers that a test starts."""

from __future__ import annotations

import contextlib
import functools
import itertools
import socket
from typing import Iterator

HOST = "127.0.0.1"
# Below those that the system gives to clients: of the many connections that come and go beside, none takes a port before its server has it.
FIRST, END = 20000, 32000
# A port looks free until its server has started, and while that is stopped. So processes that run side by side have a block each.
BLOCK = 1000


def free_ports(count: int) -> list[int]:
    """Ports that are free for TCP and for UDP, that no other process of the tests gives out, and that no earlier call has given out lately."""
    _, candidates = _own_block()
    ports = list(itertools.islice(filter(_is_free, itertools.islice(candidates, BLOCK)), count))
    assert len(ports) == count, f"only {len(ports)} of {count} ports are free"
    return ports


def consecutive_free_ports(count: int) -> list[int]:
    """Returns a range of ports like those of `free_ports`."""
    for _ in range(BLOCK // count):
        ports = free_ports(count)
        if ports == list(range(ports[0], ports[0] + count)):
            return ports
    raise AssertionError(f"no {count} consecutive ports are free")


@functools.cache
def _own_block() -> tuple[socket.socket, Iterator[int]]:
    """The claim to a block, and its ports in turn. A socket's abstract name ends with its process, and counts in one network, as ports do."""
    claim = socket.socket(socket.AF_UNIX)
    for first in range(FIRST, END, BLOCK):
        with contextlib.suppress(OSError):
            claim.bind(f"\0warren-tests-ports-{first}")
            return claim, itertools.cycle(range(first, first + BLOCK))
    raise AssertionError(f"other processes of the tests have all ports from {FIRST} to {END - 1}")


def _is_free(port: int) -> bool:
    with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            stack.enter_context(socket.socket(socket.AF_INET, kind)).bind((HOST, port))
        return True
    return False
