"""The catch-up payload for a node that was offline, in boxes that only sender and recipient can create and read.

The committed record and the current key ring are packed, compressed and split into parts, each in its own box
(`totemd.managed.boxes`). If the cluster's nodes have no keys of their own, there are no boxes and the key ring is not
handed over (protocol/, chapter "Replicated configuration", section "Catching up").
"""

import zlib
from collections.abc import Callable
from struct import Struct
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.managed.boxes import BOX_DATA_MAX, open_box, seal_box
from totemd.managed.identity import Identity
from totemd.record import record

PARCEL_SIZE_MAX: Final = 1024 * 1024
"""Maximum size of a parcel in bytes. A record with boxes for 384 nodes needs a fifth of it."""

HANDOVER_SIZE_MAX: Final = 4 * 1024 * 1024
"""Maximum decompressed size in bytes."""

_PLAIN: Final = b"\0"
_BOXED: Final = b"\1"
_LENGTH: Final = Struct("<I")


@record
class Handover:
    """A record of the service "changes" and the key ring. `key_ring` is None if the keys do not change."""

    record: bytes
    key_ring: bytes | None


def wrap(
    handed: Handover,
    identity: Identity | None,
    recipient_public_key: bytes | None,
    context: bytes,
    random_bytes: Callable[[int], bytes],
) -> bytes:
    """Return the parcel for the recipient. Raise BadPacket if its key is invalid, ValueError if it is too large."""
    if identity is None or recipient_public_key is None:
        return _bounded(_PLAIN + _pack(Handover(handed.record, None)))
    data = _pack(handed)
    parts = [data[start : start + BOX_DATA_MAX] for start in range(0, len(data), BOX_DATA_MAX)]
    wrapped = [_BOXED]
    for number, part in enumerate(parts):
        its_context = _context(context, number, number == len(parts) - 1)
        box = seal_box(identity, recipient_public_key, part, its_context, random_bytes)
        wrapped += [_LENGTH.pack(len(box)), box]
    return _bounded(b"".join(wrapped))


def unwrap(parcel: bytes, identity: Identity | None, sender_public_key: bytes | None, context: bytes) -> Handover:
    """Decode a parcel made by `wrap`.

    Raises BadPacket if it is damaged, has a different sender or context, or is unboxed although this node has a key.
    """
    if identity is None:
        if parcel[:1] != _PLAIN:
            raise BadPacket("bad handover", "encrypted for a node that has no key")
        return _unpack(parcel[1:])
    if parcel[:1] != _BOXED or sender_public_key is None:
        raise BadPacket("bad handover", "not encrypted with the node's own key")
    parts: list[bytes] = []
    at = 1
    while at < len(parcel):
        if at + _LENGTH.size > len(parcel):
            raise BadPacket("bad handover", "truncated")
        (size,) = _LENGTH.unpack_from(parcel, at)
        at += _LENGTH.size
        box, at = parcel[at : at + size], at + size
        parts.append(open_box(identity, sender_public_key, box, _context(context, len(parts), at >= len(parcel))))
    return _unpack(b"".join(parts))


def _context(context: bytes, number: int, last: bool) -> bytes:
    """Return the context for one part, which makes reordered or truncated parcels fail to open."""
    return context + number.to_bytes(4, "little") + bytes((last,))


def _bounded(parcel: bytes) -> bytes:
    if len(parcel) > PARCEL_SIZE_MAX:
        raise ValueError(f"{len(parcel)} bytes to hand over; at most {PARCEL_SIZE_MAX} are possible")
    return parcel


def _pack(handed: Handover) -> bytes:
    fields: bytes = msgpack.packb([handed.record, handed.key_ring])
    return zlib.compress(fields)


def _unpack(data: bytes) -> Handover:
    try:
        inflater = zlib.decompressobj()
        fields = inflater.decompress(data, HANDOVER_SIZE_MAX)
        if not inflater.eof:
            raise BadPacket("bad handover", f"more than {HANDOVER_SIZE_MAX} bytes, or truncated")
        match msgpack.unpackb(fields, max_array_len=2, max_map_len=0):
            case [bytes(handed), bytes() | None as key_ring]:
                return Handover(handed, key_ring)
    except (zlib.error, ValueError, RecursionError, msgpack.exceptions.ExtraData, msgpack.exceptions.UnpackException):
        pass
    raise BadPacket("bad handover", "invalid content")
