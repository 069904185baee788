"""Ports and loopback networks that no other test uses, even in another worker or another run on this host.

A reservation is a bound socket in the abstract Unix namespace. It has the same scope as the ports themselves, the
network namespace, and the kernel releases it when the process ends.
"""

import errno
import random
import socket
from typing import Final

BLOCK: Final = 16
"""Ports per reservation. A ring also uses the port below its own, and some above for links, probes and the doctor."""

BLOCKS: Final = range(10_000, 20_000, BLOCK)
"""Below the ports of `totemctl demo`, and below those that the kernel assigns to unbound sockets."""

ATTEMPTS: Final = 1000

_random = random.SystemRandom()
_ports: list[socket.socket] = []
_networks: list[socket.socket] = []


def reserve_port() -> int:
    """Return a port P such that P - 1 to P + 14 are free for UDP and TCP, and reserve them until `release_ports`."""
    for first in _random.sample(BLOCKS, len(BLOCKS)):
        # Reserve first: probing a port would disturb its owner.
        if _reserve(f"ports-{first}", _ports) and all(map(_is_free, range(first, first + BLOCK))):
            return first + 1
    raise RuntimeError(f"no {BLOCK} consecutive ports are free between {BLOCKS.start} and {BLOCKS.stop}")


def try_reserving_ports(port: int, held: list[socket.socket]) -> bool:
    """Reserve the block of a port outside BLOCKS, unless another test has it. Closing `held` releases it."""
    assert port not in range(BLOCKS.start, BLOCKS.stop)
    return _reserve(f"ports-{port - 1}", held)


def release_ports() -> None:
    """Release this process's ports. tests/conftest.py calls this after each test module."""
    while _ports:
        _ports.pop().close()


def reserve_network() -> str:
    """Reserve a loopback /24 until this process ends, and return its first three octets, such as "127.20.3"."""
    for _ in range(ATTEMPTS):
        network = f"127.{_random.randrange(20, 250)}.{_random.randrange(1, 250)}"
        if _reserve(network, _networks):
            return network
    raise RuntimeError("no loopback network is free")


def _reserve(name: str, held: list[socket.socket]) -> bool:
    lock = socket.socket(socket.AF_UNIX)
    if not _bind(lock, f"\0totemd-lab-{name}"):
        lock.close()
        return False
    held.append(lock)
    return True


def _is_free(port: int) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.socket() as tcp:
        return _bind(udp, ("", port)) and _bind(tcp, ("", port))


def _bind(unbound: socket.socket, address: str | tuple[str, int]) -> bool:
    try:
        unbound.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
