"""Encoding and decoding of knet's datagrams (protocol/, chapter "knet", section "Datagrams").

Numbers are big-endian, except for the size of a probe. Data datagrams are on the hot path, so their fields are read
directly where they are handled.
"""

from struct import Struct
from typing import Final

VERSION: Final = 1

# The datagram types, in byte 1.
DATA: Final = 0
PING: Final = 0x81
PONG: Final = 0x82
PROBE: Final = 0x83
PROBE_ANSWER: Final = 0x84
"""The knet datagram type of the reply to a path MTU probe."""

HEAD_SIZE: Final = 6
DATA_HEAD: Final = Struct(">BBH2xHBxBBBb")
"""The header layout of a knet data datagram: version, type, sender, sequence number, compression algorithm,
broadcast flag, fragment count, fragment index and channel.
"""
PING_BODY: Final = Struct(">BBH2xB16sHB")
"""The layout of a knet ping or pong: version, type, sender, link number, timestamp, last sequence number used, and a
flag for periodic pings.
"""
_PROBE_HEAD: Final = Struct(">BBH2xB")

DATA_HEAD_SIZE: Final = DATA_HEAD.size
PING_SIZE: Final = PING_BODY.size
PROBE_ANSWER_SIZE: Final = _PROBE_HEAD.size + 2

SEQUENCE_MAX: Final = 65535
"""The highest knet sequence number. The number after it is 1."""
FRAGMENTS_MAX: Final = 255
PACKET_SIZE_MAX: Final = 65536
"""Maximum size in bytes of a Totem packet carried over knet."""


def encode_ping(nodeid: int, link: int, clock: bytes, last: int, *, regular: bool) -> bytes:
    """Encode a knet ping for link number `link`.

    `clock` is 16 arbitrary bytes, which the pong echoes. `last` is the last sequence number that this node used.
    `regular` marks a periodic ping.
    """
    return PING_BODY.pack(VERSION, PING, nodeid, link, clock, last, regular)


def encode_pong(nodeid: int, ping: bytes) -> bytes:
    """Encode a pong: the ping with only its type and sender changed."""
    return bytes((VERSION, PONG)) + nodeid.to_bytes(2, "big") + ping[4:PING_SIZE]


def encode_probe(nodeid: int, link: int, size: int, filled_to: int) -> bytes:
    """Encode a probe that tests a path MTU of `size` bytes. It is padded to `filled_to` bytes, which is `size` minus
    the IP, UDP and encryption overhead.
    """
    return (_PROBE_HEAD.pack(VERSION, PROBE, nodeid, link) + size.to_bytes(2, "little")).ljust(filled_to, b"\0")


def encode_probe_answer(nodeid: int, probe: bytes) -> bytes:
    """Encode the reply to an MTU probe."""
    return bytes((VERSION, PROBE_ANSWER)) + nodeid.to_bytes(2, "big") + probe[4:PROBE_ANSWER_SIZE]


def probe_size(data: bytes) -> int:
    """Return the size field of an MTU probe or its reply."""
    return int.from_bytes(data[7:9], "little")
