"""The little-endian header of an encrypted datagram (chapter "Sealed datagrams", section "The datagram")."""

from enum import IntEnum
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record

MAGIC: Final = b"tSD\x01"
"""The magic number. It differs from that of ring packets in either byte order, and from corosync 2's."""
_HEADER: Final = Struct("<4sB4sI16sQ")
_PREFIX: Final = Struct("<4sB4sI16s")
HEADER_SIZE: Final = _HEADER.size
PREFIX_SIZE: Final = _PREFIX.size
"""Size of the header without the packet counter. This prefix is the same in all datagrams with the same sender
incarnation, key and type."""
NONCE_AT: Final = 25
"""Offset of the nonce, the last 12 bytes of the header: four bytes of the session id, which is part of the key
derivation anyway, and the counter."""
TAG_SIZE: Final = 16
OVERHEAD_BYTES: Final = HEADER_SIZE + TAG_SIZE
SESSION_SIZE: Final = 16


class Kind(IntEnum):
    """The datagram type, in header byte 4.

    The content is a ring packet or a control message (`totemd.seal.messages`). It is addressed either to all nodes, or
    to one node whose id is bound into the key.
    """

    RING = 1
    CONTROL = 2
    RING_TO_ONE = 3
    CONTROL_TO_ONE = 4

    @property
    def is_control(self) -> bool:
        """Whether the datagram holds a control message."""
        return self in (Kind.CONTROL, Kind.CONTROL_TO_ONE)

    @property
    def to_one(self) -> bool:
        """Whether the datagram is addressed to a single node."""
        return self in (Kind.RING_TO_ONE, Kind.CONTROL_TO_ONE)


@record
class Header:
    """The unencrypted header. None of it can be trusted until the datagram has been authenticated."""

    kind: Kind
    key_ident: bytes
    sender: NodeId
    session: bytes
    counter: int


def encode_prefix(kind: Kind, key_ident: bytes, sender: NodeId, session: bytes) -> bytes:
    """Encode the header without the counter."""
    return _PREFIX.pack(MAGIC, kind, key_ident, sender, session)


def encode_header(header: Header) -> bytes:
    """Encode the header that precedes the ciphertext."""
    return _HEADER.pack(MAGIC, header.kind, header.key_ident, header.sender, header.session, header.counter)


def decode_header(data: bytes) -> Header:
    """Decode the header of an encrypted datagram. Raise BadPacket if it is not one, or is truncated."""
    if data[: len(MAGIC)] != MAGIC:
        raise BadPacket("not sealed", f"starts with {data[:4].hex()}")
    if len(data) < OVERHEAD_BYTES:
        raise BadPacket("sealed datagram truncated", f"{len(data)} bytes, expected at least {OVERHEAD_BYTES}")
    _, kind, key_ident, sender, session, counter = _HEADER.unpack_from(data)
    if not Kind.RING <= kind <= Kind.CONTROL_TO_ONE:
        raise BadPacket("unknown kind of sealed datagram", str(kind))
    return Header(Kind(kind), key_ident, sender, session, counter)


def is_control(data: bytes) -> bool:
    """Return whether a datagram claims to be a control message."""
    return len(data) > len(MAGIC) and data[len(MAGIC)] in (Kind.CONTROL, Kind.CONTROL_TO_ONE)
