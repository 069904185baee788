"""The plaintext header of a sealed (encrypted and authenticated) datagram. Its numbers are little-endian.

See protocol/, chapter "Sealed datagrams", section "The datagram".
"""

from enum import IntEnum
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record

MAGIC: Final = b"tSD\x01"
"""The first bytes of every encrypted datagram. No unencrypted Totem packet or corosync 2 packet starts with them."""
_HEADER: Final = Struct("<4sB4sI16sQ")
_PREFIX: Final = Struct("<4sB4sI16s")
HEADER_SIZE: Final = _HEADER.size
# This part of the header stays the same for a given sending daemon, key and datagram type.
PREFIX_SIZE: Final = _PREFIX.size
"""Size in bytes of an encrypted datagram's header without its last field, the packet counter."""
NONCE_AT: Final = 25
"""Offset of the 12-byte encryption nonce in a datagram's header.

The nonce consists of the last four bytes of the sender's session id, followed by the packet counter. Four bytes are
enough, because the whole session id goes into the key derivation.
"""
TAG_SIZE: Final = 16
OVERHEAD_BYTES: Final = HEADER_SIZE + TAG_SIZE
SESSION_SIZE: Final = 16


class Kind(IntEnum):
    """The type of an encrypted datagram: a Totem packet or a control message, sent to all nodes or to one."""

    # The type is stored in header byte 4. A datagram for one node is encrypted under a key derived from that node's id.

    RING = 1
    CONTROL = 2
    RING_TO_ONE = 3
    CONTROL_TO_ONE = 4

    @property
    def is_control(self) -> bool:
        """Whether the datagram holds a control message, such as a handshake message, instead of a Totem packet."""
        return self in (Kind.CONTROL, Kind.CONTROL_TO_ONE)

    @property
    def to_one(self) -> bool:
        """Whether the datagram is addressed to a single node."""
        return self in (Kind.RING_TO_ONE, Kind.CONTROL_TO_ONE)


@record
class Header:
    """The plaintext header of an encrypted datagram. It cannot be trusted until the datagram is authenticated."""

    kind: Kind
    key_ident: bytes
    sender: NodeId
    session: bytes
    counter: int


def encode_prefix(kind: Kind, key_ident: bytes, sender: NodeId, session: bytes) -> bytes:
    """Encode an encrypted datagram's header up to, but not including, the packet counter."""
    return _PREFIX.pack(MAGIC, kind, key_ident, sender, session)


def encode_header(header: Header) -> bytes:
    """Encode the plaintext header of an encrypted datagram."""
    return _HEADER.pack(MAGIC, header.kind, header.key_ident, header.sender, header.session, header.counter)


def decode_header(data: bytes) -> Header:
    """Decode the header of an encrypted datagram. Raise BadPacket if the datagram is unencrypted or malformed."""
    if data[: len(MAGIC)] != MAGIC:
        raise BadPacket(
            "not sealed",
            text=f"unencrypted packet: expected an encrypted datagram, but it starts with {data[:4].hex()}",
        )
    if len(data) < OVERHEAD_BYTES:
        raise BadPacket(
            "sealed datagram truncated",
            text=f"the encrypted datagram has {len(data)} bytes, expected at least {OVERHEAD_BYTES}",
        )
    _, kind, key_ident, sender, session, counter = _HEADER.unpack_from(data)
    if not Kind.RING <= kind <= Kind.CONTROL_TO_ONE:
        raise BadPacket(
            "unknown kind of sealed datagram", text=f"the encrypted datagram has type {kind}, expected 1 to 4"
        )
    return Header(Kind(kind), key_ident, sender, session, counter)


def is_control(data: bytes) -> bool:
    """Return whether a datagram's unverified header marks it as a control message instead of a Totem packet."""
    return len(data) > len(MAGIC) and data[len(MAGIC)] in (Kind.CONTROL, Kind.CONTROL_TO_ONE)
