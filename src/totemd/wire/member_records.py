"""Encoding and decoding of member records (protocol/, chapter "Member records")."""

from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.limits import MEMBER_RECORD_BYTES_MAX
from totemd.record import record

GUARANTEE_RECORD: Final = 0x0D12EC03
"""Marks the inner packet of a recovery message as a part of its sender's `Introduction`."""

_HEAD: Final = Struct("<QH")
_RUN: Final = Struct("<HBBB")
_ENTRY: Final = Struct("<BH")
_REVISION: Final = Struct("<Q")


@record
class Introduction:
    """What a member tells a ring that is being formed."""

    revision: int
    entries: dict[str, bytes]


def size_of(entries: Mapping[str, bytes]) -> int:
    """Return the number of bytes that `entries` take on the wire."""
    return sum([_ENTRY.size + len(name) + len(value) for name, value in entries.items()])


def _pack_entries(entries: Mapping[str, bytes]) -> bytes:
    return b"".join(
        [_ENTRY.pack(len(name), len(value)) + name.encode("latin-1") + value for name, value in entries.items()]
    )


def _unpack_entries(data: bytes) -> dict[str, bytes]:
    if len(data) > MEMBER_RECORD_BYTES_MAX:
        raise BadPacket("member record too long", f"{len(data)} bytes, expected at most {MEMBER_RECORD_BYTES_MAX}")
    entries, offset = {}, 0
    while offset < len(data):
        name_size, value_size = _unpack(_ENTRY, data, offset)
        name_at = offset + _ENTRY.size
        value_at = name_at + name_size
        offset = value_at + value_size
        if offset > len(data):
            raise BadPacket("member record truncated", f"an entry ends at byte {offset} of {len(data)}")
        entries[data[name_at:value_at].decode("latin-1")] = data[value_at:offset]
    return entries


def _unpack(layout: Struct, data: bytes, offset: int) -> Sequence[int]:
    if len(data) < offset + layout.size:
        raise BadPacket("member record truncated", f"{len(data)} bytes, expected at least {offset + layout.size}")
    return layout.unpack_from(data, offset)


def encode_introduction(introduction: Introduction, member_count: int) -> bytes:
    """Encode an introduction to a ring of `member_count` members."""
    # The run says that a member without a record has no capabilities.
    # Release 0.6 reads this; it goes with the next release.
    run = _RUN.pack(member_count, 1, 0, 0)
    return _HEAD.pack(introduction.revision, 1) + run + _pack_entries(introduction.entries)


def decode_introduction(data: bytes) -> Introduction:
    """Decode an introduction. Raise BadPacket if it is malformed."""
    revision, run_count = _unpack(_HEAD, data, 0)
    entries_at = _HEAD.size + run_count * _RUN.size
    if len(data) < entries_at:
        raise BadPacket("member record truncated", f"{len(data)} bytes, expected at least {entries_at}")
    return Introduction(revision, _unpack_entries(data[entries_at:]))


def encode_revision(revision: int, entries: Mapping[str, bytes]) -> bytes:
    """Encode all of the entries that clients have added to this node's record."""
    return _REVISION.pack(revision) + _pack_entries(entries)


def decode_revision(data: bytes) -> tuple[int, dict[str, bytes]]:
    """Decode what `encode_revision` returns. Raise BadPacket if it is malformed."""
    return _unpack(_REVISION, data, 0)[0], _unpack_entries(data[_REVISION.size :])
