"""Reads what waits on a socket of the ring: many datagrams in a call, where the kernel can."""

import socket
from collections import Counter

from totemd.daemon.net.segments import CONTROL_SIZE, split
from totemd.limits import DATAGRAM_SIZE_MAX


def drain(receiver: socket.socket, into: list[tuple[bytes, str]], limit: int, errors: Counter[str]) -> bool:
    """Read datagrams, with the addresses that they came from, until there are none, or `into` has `limit` or some more.
    Whether there are none. What the machine says instead is counted in `errors`."""
    receive = receiver.recvmsg
    while len(into) < limit:
        try:
            data, control, _, source = receive(DATAGRAM_SIZE_MAX, CONTROL_SIZE)
        except BlockingIOError:
            return True
        except OSError as error:
            # An ICMP error of an earlier send, or the interface going down.
            errors[error.strerror or "error"] += 1
            return True
        address: str = source[0]
        if "%" in address:
            address = address.partition("%")[0]
        if control:
            into += [(part, address) for part in split(data, control)]
        else:
            into.append((data, address))
    return False
