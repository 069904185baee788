"""Sending and receiving many datagrams per system call, with UDP_SEGMENT and UDP_GRO (udp(7)).

A sender passes the kernel a batch of equal-sized datagrams, of which the last may be shorter. The kernel or a device
may reject the batch, for example if the datagrams would need fragmenting. They are then sent one by one.

A receiver gets consecutive datagrams in one buffer, together with their size. The packets on the wire do not change.
"""

import errno
import socket
from contextlib import suppress
from struct import Struct
from typing import Final

SOL_UDP: Final = 17
UDP_SEGMENT: Final = 103
"""The socket option that makes the kernel split one buffer into several UDP datagrams (linux/udp.h)."""
UDP_GRO: Final = 104
"""The socket option that lets one receive call return several UDP datagrams (linux/udp.h)."""

SEGMENTS_MAX: Final = 64
"""Maximum number of datagrams in one UDP_SEGMENT send. Kernels before 6.9 accept no more than 64."""
SEGMENTS_BYTES_MAX: Final = 65000
"""Maximum total bytes in one UDP_SEGMENT send. It stays below IPv4's UDP payload limit of 65507 bytes."""

# A rejection may apply to all datagrams or only to one size.
REFUSALS: Final = frozenset((errno.EIO, errno.EINVAL, errno.EMSGSIZE, errno.EOPNOTSUPP, errno.ENOPROTOOPT))
"""The errno values with which a kernel or network device rejects UDP segmentation offload."""

_SIZE: Final = Struct("=H")
_RECEIVED_SIZE: Final = Struct("=i")
CONTROL_SIZE: Final = socket.CMSG_SPACE(_RECEIVED_SIZE.size)
"""Buffer size in bytes for the control message of a receive call."""

Control = list[tuple[int, int, bytes]]
"""Control messages as returned by `recvmsg`."""


def can_segment(sock: socket.socket) -> bool:
    """Return whether the kernel supports UDP_SEGMENT. A device may still reject it."""
    try:
        sock.getsockopt(SOL_UDP, UDP_SEGMENT)
    except OSError:
        return False
    return True


def coalesce(sock: socket.socket) -> None:
    """Enable UDP_GRO on `sock`, if the kernel supports it."""
    with suppress(OSError):
        sock.setsockopt(SOL_UDP, UDP_GRO, 1)


def send_together(sock: socket.socket, run: list[bytes], target: tuple[str, int]) -> None:
    """Send several datagrams in one system call. They must be of equal size, except that the last may be shorter.

    Raises OSError. An errno in REFUSALS means that segmentation offload was rejected: nothing was sent, and the caller
    should send the datagrams one by one.
    """
    sock.sendmsg(run, segmentation(len(run[0])), 0, target)


def segmentation(size: int) -> Control:
    """Return the control message that makes the kernel split a buffer into datagrams of `size` bytes."""
    return [(SOL_UDP, UDP_SEGMENT, _SIZE.pack(size))]


def runs(datagrams: list[bytes]) -> list[list[bytes]]:
    """Split datagrams, in order, into groups that can each be sent in one system call.

    The datagrams in a group are of equal size, except that the last may be shorter.
    """
    found: list[list[bytes]] = []
    run: list[bytes] = []
    size = left = 0
    for data in datagrams:
        length = len(data)
        if run and (not 0 < length <= size or length > left or len(run) >= SEGMENTS_MAX or len(run[-1]) < size):
            found.append(run)
            run = []
        if not run:
            size, left = length, SEGMENTS_BYTES_MAX
        run.append(data)
        left -= length
    if run:
        found.append(run)
    return found


def split(data: bytes, control: Control) -> list[bytes]:
    """Split a coalesced receive buffer into datagrams, using the segment size in `control`."""
    for level, kind, value in control:
        if level == SOL_UDP and kind == UDP_GRO and len(value) >= _RECEIVED_SIZE.size:
            return parts(data, _RECEIVED_SIZE.unpack_from(value)[0])
    return [data]


def parts(data: bytes, size: int) -> list[bytes]:
    """Split `data` into datagrams of `size` bytes. A size of 0 means a single datagram."""
    return [data[at : at + size] for at in range(0, len(data), size)] if 0 < size < len(data) else [data]
