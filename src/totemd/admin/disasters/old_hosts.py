"""Finds out whether hosts that are said to be lost still answer. It needs no key, and so works on a fresh host."""

import socket
import time
from collections.abc import Collection
from contextlib import ExitStack, suppress
from errno import ECONNREFUSED
from typing import Final

from totemd.diagnosis.doctor.echo import echo
from totemd.host.addresses import socket_address
from totemd.record import record

TRIES: Final = 4
PERIOD_S: Final = 0.4
"""The tries span more than a second, because kernels send only about one ICMP error per second."""
UNUSED_PORT: Final = 33434
"""The port at which traceroute expects no listener."""
_PING_BYTES: Final = 64


@record
class Answers:
    """The addresses whose hosts are up."""

    listening: frozenset[str]
    """Hosts that do not reject packets to the ring's port: a daemon runs there, or a firewall hides whether it does."""
    idle: frozenset[str]
    """Hosts on which nothing listens at the ring's port."""


def probe(addresses: Collection[str], port: int) -> Answers:
    """Test each of `addresses` with an empty datagram to the ring's `port`, and then for any sign of life."""
    idle = _rejecting(addresses, port)
    others = set(addresses) - idle
    up = _rejecting(others, UNUSED_PORT)
    for local in ("0.0.0.0", "::"):
        if silent := [address for address in others - up if (":" in address) == (":" in local)]:
            with suppress(OSError):
                up.update(echo(local, silent, _PING_BYTES))
    # A host may have come up between the tests.
    idle |= _rejecting(up, port)
    return Answers(frozenset(up - idle), frozenset(idle))


def _rejecting(addresses: Collection[str], port: int) -> set[str]:
    """Return the addresses that answer a datagram to `port` with ICMP "port unreachable"."""
    found: set[str] = set()
    with ExitStack() as stack:
        waiting = {}
        for address in addresses:
            with suppress(OSError):
                family = socket.AF_INET6 if ":" in address else socket.AF_INET
                sock = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
                sock.connect(socket_address(address, port))
                waiting[address] = sock
        for _ in range(TRIES):
            if not waiting:
                break
            for sock in waiting.values():
                with suppress(OSError):
                    sock.send(b"")
            time.sleep(PERIOD_S)
            for address, sock in list(waiting.items()):
                if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == ECONNREFUSED:
                    found.add(address)
                    del waiting[address]
    return found
