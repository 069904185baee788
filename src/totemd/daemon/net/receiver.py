"""Reading from a ring socket, with many datagrams per system call where the kernel supports that."""

import socket
from collections import Counter

from totemd.daemon.net.segments import CONTROL_SIZE, split
from totemd.limits import DATAGRAM_SIZE_MAX


def drain(receiver: socket.socket, into: list[tuple[bytes, str]], limit: int, errors: Counter[str]) -> bool:
    """Read (datagram, source address) pairs into the list `into`, until the socket is empty or `limit` is reached.

    Returns whether the socket was drained. Socket errors are counted in `errors`.
    """
    receive = receiver.recvmsg
    while len(into) < limit:
        try:
            data, control, _, source = receive(DATAGRAM_SIZE_MAX, CONTROL_SIZE)
        except BlockingIOError:
            return True
        except OSError as error:
            # This is an ICMP error from an earlier send, or the interface went down.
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
