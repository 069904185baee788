"""The payload format of an mcast, and the group header of each message in it (protocol/, chapter "Groups").

    payload = group packet = 8-byte header, lengths of the pieces, pieces
    message = group header (names of the destination groups), body

A piece is a whole message or a fragment. If `continuation` is nonzero, the first piece continues the sender's previous
packet. If `fragmented` is nonzero, the last piece continues in the sender's next packet.
"""

from collections.abc import Sequence
from functools import lru_cache
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.record import record

SERVICE_GROUP: Final = b"a"
"""The name of the Totem group (as in corosync's totempg) that carries the messages of cpg, cfg and the other
services.
"""
SYNC_GROUP: Final = b"sync"
"""The name of the Totem group (as in corosync's totempg) that carries service synchronization messages."""

GROUP_NAMES_MAX: Final = 16
"""Maximum number of destination groups in one message's header. corosync always uses exactly one."""

GROUP_PACKET_HEADER_SIZE: Final = 8
PIECE_OVERHEAD: Final = 2
"""Size in bytes of the length field that a packet's header has for each message or fragment in the packet."""
PART_OVERHEAD: Final = GROUP_PACKET_HEADER_SIZE + PIECE_OVERHEAD
"""Bytes of header before the data, in a packet that holds a single message or fragment."""

type Buffer = bytes | memoryview

# Fields: version and type (always 0, ignored by receivers), fragmented, continuation, piece count, piece lengths.
_PACKET: Final = tuple(Struct(f"<hhBBH{count}H") for count in range(129))
_HEADER: Final = _PACKET[0]
_ONE: Final = _PACKET[1]
_LENGTHS: Final = tuple(Struct(f"<{count}H") for count in range(129))
_NAME: Final = Struct("<HH")
_U16: Final = Struct("<H")


@record
class GroupPacket:
    """A decoded packet: one or more pieces, each a whole message or a fragment.

    If `continuation` is nonzero, the first piece continues the sender's previous packet. If `fragmented` is nonzero,
    the last piece continues in its next packet.
    """

    fragmented: int
    continuation: int
    pieces: list[bytes]


def decode_group_packet(payload: bytes) -> GroupPacket:
    """Decode the payload of an mcast. Raise BadPacket unless the piece lengths add up to exactly its size."""
    size = len(payload)
    if size < GROUP_PACKET_HEADER_SIZE:
        raise BadPacket(
            "group packet truncated",
            f"the payload of a multicast has {size} bytes, expected at least {GROUP_PACKET_HEADER_SIZE}",
        )
    _, _, fragmented, continuation, count = _HEADER.unpack_from(payload)
    start = GROUP_PACKET_HEADER_SIZE + PIECE_OVERHEAD * count
    if size < start:
        raise BadPacket(
            "group packet truncated",
            f"the packet has {size} bytes, too few for the {count} messages that its header declares",
        )
    if count == 0:
        raise BadPacket("group packet empty")
    table = _LENGTHS[count] if count < len(_LENGTHS) else Struct(f"<{count}H")
    pieces = []
    for length in table.unpack_from(payload, GROUP_PACKET_HEADER_SIZE):
        end = start + length
        pieces.append(payload[start:end])
        start = end
    if start != size:
        raise BadPacket("group packet length", f"the packet has {size} bytes, but its length fields add up to {start}")
    return GroupPacket(fragmented, continuation, pieces)


def whole_bodies(payload: bytes, header: bytes) -> list[bytes] | None:
    """Return the message bodies in a packet that holds only whole messages, each with the totempg header `header`.

    This is a fast path for the common case. Return None for any other packet, including an invalid one.
    """
    size = len(payload)
    if size < GROUP_PACKET_HEADER_SIZE:
        return None
    # Compiled code reads single bytes without allocating an object.
    fragmented, continuation, count = payload[4], payload[5], payload[6] + 256 * payload[7]
    start = GROUP_PACKET_HEADER_SIZE + PIECE_OVERHEAD * count
    if fragmented or continuation or not count or size < start:
        return None
    bodies = []
    for index in range(count):
        at = GROUP_PACKET_HEADER_SIZE + PIECE_OVERHEAD * index
        begin, end = start + len(header), start + payload[at] + 256 * payload[at + 1]
        if end < begin or payload[start:begin] != header:
            return None
        bodies.append(payload[begin:end])
        start = end
    return bodies if start == size else None


def cut_packet(payload: bytes, size: int) -> list[tuple[bytes, bool]]:
    """Cut a packet of this node into up to three that carry the same messages, the first of at most `size` bytes.

    Return each with whether its last piece continues in the next. A fragment never shares a packet.
    """
    packet = decode_group_packet(payload)
    fragmented, continuation, pieces = packet.fragmented, packet.continuation, packet.pieces
    used, fitting = GROUP_PACKET_HEADER_SIZE, 0
    while fitting < len(pieces) and used + PIECE_OVERHEAD + len(pieces[fitting]) <= size:
        used += PIECE_OVERHEAD + len(pieces[fitting])
        fitting += 1
    if fitting:
        parts = [(0, continuation, pieces[:fitting])]
        rest, number = pieces[fitting:], 0
    else:
        # Receivers only compare the numbers of neighbouring fragments, so a number may repeat.
        number, room = continuation or 1, size - PART_OVERHEAD
        parts = [(number, continuation, [pieces[0][:room]])]
        rest = [pieces[0][room:]]
        if len(pieces) > 1:
            parts.append((0, number, rest))
            rest, number = pieces[1:], 0
    assert rest, "the packet needs no cutting"
    parts.append((fragmented, number, rest))
    return [(encode_group_packet(part[0], part[1], part[2]), part[0] != 0) for part in parts]


def continued_as(payload: bytes, continuation: int) -> int:
    """Return the fragment number if packet `payload` simply continues a large message, and 0 otherwise.

    The packet qualifies if all of the following are true:

    - It contains one fragment and nothing else. The fragment's data starts at offset PART_OVERHEAD.
    - It directly follows fragment number `continuation`, the last one received from the same sender.
    - It does not complete the message.
    """
    size = len(payload) - PART_OVERHEAD
    # Compiled code reads single bytes without allocating an object.
    if (
        size <= 0
        or payload[5] != continuation
        or payload[6] != 1
        or payload[7]
        or payload[8] + 256 * payload[9] != size
    ):
        return 0
    return payload[4]


def encode_part(fragmented: int, continuation: int, piece: Buffer) -> bytes:
    """Encode a packet payload that holds a single message or fragment, `piece`.

    `continuation` is nonzero if the message began in an earlier packet. `fragmented` is nonzero if the message
    continues in the next packet.
    """
    return b"".join((_ONE.pack(0, 0, fragmented, continuation, 1, len(piece)), piece))


def encode_group_packet(fragmented: int, continuation: int, pieces: Sequence[Buffer]) -> bytes:
    """Encode a packet payload from `pieces`: whole messages or fragments, each at most 65535 bytes long."""
    count = len(pieces)
    if count == 1:
        return encode_part(fragmented, continuation, pieces[0])
    header = _PACKET[count] if count < len(_PACKET) else Struct(f"<hhBBH{count}H")
    return b"".join((header.pack(0, 0, fragmented, continuation, count, *map(len, pieces)), *pieces))


@lru_cache(maxsize=64)
def group_header(name: bytes) -> bytes:
    """Return the group header of a message for the single group `name`."""
    return _NAME.pack(1, len(name)) + name


def encode_group_message(name: bytes, body: bytes) -> bytes:
    """Encode a message with `body` for the group `name`."""
    return group_header(name) + body


def decode_group_message(message: bytes) -> tuple[tuple[bytes, ...], bytes]:
    """Split a message into its destination groups and its body. Raise BadPacket if the group header is malformed."""
    size = len(message)
    if size < _U16.size:
        raise BadPacket(
            "group header truncated", f"a multicast message has {size} bytes, expected at least {_U16.size}"
        )
    (count,) = _U16.unpack_from(message)
    if not 1 <= count <= GROUP_NAMES_MAX:
        raise BadPacket(
            "group header count", f"a multicast message is addressed to {count} groups, expected 1 to {GROUP_NAMES_MAX}"
        )
    start = _U16.size + PIECE_OVERHEAD * count
    if size < start:
        raise BadPacket(
            "group header truncated",
            f"a multicast message has {size} bytes, too few for the {count} group names that it declares",
        )
    names = []
    for length in _LENGTHS[count].unpack_from(message, _U16.size):
        names.append(message[start : start + length])
        start += length
    if size < start:
        raise BadPacket(
            "group header truncated", f"a multicast message has {size} bytes, but its group names need {start}"
        )
    return tuple(names), message[start:]
