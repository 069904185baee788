"""Requests and notifications of rtnetlink(7). Failures raise OSError."""

import errno
import os
import socket
import struct
from array import array
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import Final, NamedTuple

NLMSG_ERROR: Final = 2
NLMSG_DONE: Final = 3
RTM_GETLINK: Final = 18
RTM_NEWADDR: Final = 20
RTM_DELADDR: Final = 21
RTM_GETADDR: Final = 22
RTM_NEWROUTE: Final = 24
RTM_DELROUTE: Final = 25
RTM_GETROUTE: Final = 26
RTM_GETNEIGH: Final = 30
RTM_NEWRULE: Final = 32
RTM_DELRULE: Final = 33
RTM_GETNSID: Final = 90

# The protocol of sock_diag(7), and its requests.
SOCK_DIAG: Final = 4
SOCK_DIAG_BY_FAMILY: Final = 20
SOCK_DESTROY: Final = 21

NLM_F_REQUEST: Final = 1
NLM_F_ACK: Final = 4
NLM_F_DUMP_INTR: Final = 0x10
NLM_F_REPLACE: Final = 0x100
NLM_F_EXCL: Final = 0x200
NLM_F_DUMP: Final = 0x300
NLM_F_CREATE: Final = 0x400

IFA_ADDRESS: Final = 1
IFA_LOCAL: Final = 2
IFA_CACHEINFO: Final = 6
IFA_FLAGS: Final = 8
IFA_F_NODAD: Final = 2
IFA_F_DEPRECATED: Final = 0x20
IFA_F_TENTATIVE: Final = 0x40
IFA_F_NOPREFIXROUTE: Final = 0x200

# Attributes of routes. Rules use the same numbers for those that they have too.
RTA_DST: Final = 1
RTA_SRC: Final = 2
RTA_OIF: Final = 4
RTA_GATEWAY: Final = 5
RTA_PRIORITY: Final = 6
RTA_PREFSRC: Final = 7
RTA_MULTIPATH: Final = 9
RTA_TABLE: Final = 15
RTA_VIA: Final = 18

# Instructions of socket filters. Loads are big-endian.
BPF_LOAD_32: Final = 0x20
BPF_LOAD_16: Final = 0x28
BPF_LOAD_8: Final = 0x30
BPF_AND: Final = 0x54
BPF_TO_X: Final = 0x07
BPF_IF_EQUAL: Final = 0x15
BPF_IF_EQUAL_X: Final = 0x1D
BPF_ACCEPT: Final = (0x06, 0, 0, 0xFFFFFFFF)
BPF_DROP: Final = (0x06, 0, 0, 0)

SEQUENCE: Final = 0x746F7465
"""The sequence number of all our requests. The kernel repeats it in its notifications about IPv4 addresses."""
DATAGRAM_MAX: Final = 1 << 16
"""At least twice the size of the largest datagram that the kernel sends."""

U32: Final = struct.Struct("=I")
I32: Final = struct.Struct("=i")
ROUTE: Final = struct.Struct("=8B4x")
"""Family, prefix lengths of destination and source, TOS, table, protocol, scope, and type (or a rule's action)."""
_ADDRESS: Final = struct.Struct("=BBBBI")
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")

_NETNSA_NSID: Final = 1
_NETNSA_FD: Final = 3
_SO_ATTACH_FILTER: Final = 26
_TIMEOUT_S: Final = 1.0
_DUMP_ATTEMPTS: Final = 10
# The replies to one batch must fit into the receive buffer.
_BATCH_MAX: Final = 50


class Assignment(NamedTuple):
    """An address on an interface."""

    link: int
    packed: bytes
    prefix: int
    flags: int
    scope: int


def family(packed: bytes) -> int:
    return socket.AF_INET if len(packed) == 4 else socket.AF_INET6


def assignments() -> list[Assignment]:
    """Return all IPv4 and IPv6 addresses, in the kernel's order."""
    found = []
    for body in snapshot(RTM_GETADDR, _ADDRESS.size):
        _, prefix, flags, scope, link = _ADDRESS.unpack_from(body)
        values = attributes(body[_ADDRESS.size :])
        # On point-to-point links, IFA_ADDRESS is the peer's address.
        packed = values.get(IFA_LOCAL) or values.get(IFA_ADDRESS, b"")
        if IFA_FLAGS in values:
            (flags,) = U32.unpack(values[IFA_FLAGS])
        if len(packed) in (4, 16):
            found.append(Assignment(link, packed, prefix, flags, scope))
    return found


def address_body(link: int, packed: bytes, prefix: int) -> bytes:
    """Return the part of a request that identifies an address."""
    return _ADDRESS.pack(family(packed), prefix, 0, 0, link) + pack({IFA_LOCAL: packed, IFA_ADDRESS: packed})


def request(kind: int, body: bytes, flags: int = 0) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, NLM_F_REQUEST | NLM_F_ACK | flags, SEQUENCE, 0) + body


def change(requests: Sequence[bytes], opened: socket.socket | None = None) -> list[int]:
    """Carry out all requests in order. Return the error number of each, or 0 for success.

    `opened` is a socket from `open_socket` to use instead of a new one.
    """
    errors: list[int] = []
    if requests:
        with nullcontext(opened) if opened else open_socket() as netlink:
            # The kernel has queued its replies when `send` returns.
            netlink.setblocking(False)
            for start in range(0, len(requests), _BATCH_MAX):
                batch = requests[start : start + _BATCH_MAX]
                netlink.send(b"".join(batch))
                for _ in batch:
                    errors.append(-I32.unpack_from(netlink.recv(_HEADER.size + I32.size), _HEADER.size)[0])
    return errors


def snapshot(kind: int, request_size: int) -> list[bytes]:
    """Return the entries of a kernel table. A concurrent change can hide entries, so it causes another attempt."""
    for _ in range(_DUMP_ATTEMPTS - 1):
        with suppress(InterruptedError):
            return list(dump(kind, request_size, consistent=True))
    return list(dump(kind, request_size))


def dump(
    kind: int, query: int | bytes, *, consistent: bool = False, protocol: int = socket.NETLINK_ROUTE
) -> Iterator[bytes]:
    """Yield the entries of a kernel table. `query` is the request's body, or just its size to ask for all entries."""
    with open_socket(protocol) as netlink:
        netlink.settimeout(_TIMEOUT_S)
        netlink.send(request(kind, bytes(query), NLM_F_DUMP))
        while True:
            for reply, flags, body in _messages(netlink.recv(DATAGRAM_MAX)):
                if consistent and flags & NLM_F_DUMP_INTR:
                    raise InterruptedError
                # Without the module for a protocol, a list of sockets would seem to be empty.
                if reply == NLMSG_ERROR or (reply == NLMSG_DONE and protocol == SOCK_DIAG):
                    _raise_error(body)
                if reply in (NLMSG_DONE, NLMSG_ERROR):
                    return
                yield body


def _raise_error(body: bytes) -> None:
    if code := -I32.unpack_from(body)[0]:
        raise OSError(code, f"the kernel rejected the netlink request ({os.strerror(code)})")


def namespace_id(path: str) -> int:
    """Return the id by which our interfaces refer to the network namespace at `path`; -1 if it has none, or is none."""
    with open(path, "rb", buffering=0) as namespace, open_socket() as netlink:
        netlink.settimeout(_TIMEOUT_S)
        netlink.send(request(RTM_GETNSID, bytes(4) + pack({_NETNSA_FD: U32.pack(namespace.fileno())})))
        reply, _, body = next(_messages(netlink.recv(DATAGRAM_MAX)))
    if reply == NLMSG_ERROR:
        if I32.unpack_from(body)[0] != -errno.EINVAL:
            _raise_error(body)
        return -1
    return int(I32.unpack(attributes(body[4:])[_NETNSA_NSID])[0])


def open_socket(protocol: int = socket.NETLINK_ROUTE) -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)


def _messages(datagram: bytes) -> Iterator[tuple[int, int, bytes]]:
    start = 0
    while start + _HEADER.size <= len(datagram):
        length, kind, flags, _, _ = _HEADER.unpack_from(datagram, start)
        if not _HEADER.size <= length <= len(datagram) - start:
            raise OSError(errno.EBADMSG, "the kernel's netlink reply is truncated")
        yield kind, flags, datagram[start + _HEADER.size : start + length]
        start += length + 3 & ~3


def records(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and value of each attribute, or of each next hop of a multipath route."""
    start = 0
    while start + _ATTRIBUTE.size <= len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, start)
        if not _ATTRIBUTE.size <= length <= len(data) - start:
            return
        yield kind, data[start + _ATTRIBUTE.size : start + length]
        start += length + 3 & ~3


def attributes(data: bytes) -> dict[int, bytes]:
    return dict(records(data))


def pack(values: Mapping[int, bytes]) -> bytes:
    """Encode attributes whose sizes are multiples of four."""
    return b"".join([_ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value for kind, value in values.items()])


def attach_filter(receiver: socket.socket, program: Sequence[tuple[int, int, int, int]]) -> None:
    """Attach a classic BPF program. An instruction is (code, number to skip if true, and if false, operand)."""
    code = array("B", b"".join([struct.pack("HBBI", *instruction) for instruction in program]))
    receiver.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(program), code.buffer_info()[0]))
