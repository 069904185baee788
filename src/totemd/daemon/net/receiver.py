"""Reading from a ring socket, with many datagrams per system call where the kernel supports that."""

import socket
from collections import Counter

from totemd.daemon.syscalls import receive_many


def drain(receiver: socket.socket, into: list[tuple[bytes, str]], limit: int, errors: Counter[str]) -> bool:
    """Read (datagram, source address) pairs into the list `into`, until the socket is empty or `limit` is reached.

    Returns whether the socket was drained. Socket errors are counted in `errors`.
    """
    try:
        return receive_many(receiver, into, limit)
    except OSError as error:
        # This is an ICMP error from an earlier send, or the interface went down.
        errors[error.strerror or "error"] += 1
        return True
