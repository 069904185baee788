"""Fragmentation and reassembly of messages that are too large for one multicast."""

from collections.abc import Collection, Iterator
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.files.core.messages import Member

PART_BYTES: Final = 256 * 1024
"""Maximum fragment size: small enough for other senders to get a turn between two fragments."""

# Small fragments reduce latency: the first ones arrive while the rest are still being sent. This size is as much as the
# daemon reads at once. Only the very largest messages use larger fragments.
# At the usual packet size, the daemon sends one fragment in two bursts.
SHORT_BYTES: Final = 120 * 1024 - 256
"""The preferred fragment size, in bytes, for a message that has to be split."""

MESSAGE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a reassembled message."""

PARTS_MAX: Final = MESSAGE_BYTES_MAX // PART_BYTES

_HEADER: Final = Struct(">II")
"""The fragment header: fragment number and fragment count."""
_ONLY_PART: Final = _HEADER.pack(0, 1)


def split(begin: bytes, rest: bytes = b"") -> Iterator[bytes]:
    """Split a message into fragments that each fit in one multicast, and yield them in order.

    The message is the concatenation of `begin` and `rest`.
    """
    length = len(begin) + len(rest)
    if length <= SHORT_BYTES:
        yield _ONLY_PART + begin + rest
        return
    size = SHORT_BYTES if PART_BYTES < length <= PARTS_MAX * SHORT_BYTES else PART_BYTES
    count = max(1, -(-length // size))
    first, second = memoryview(begin), memoryview(rest)
    for number in range(count):
        at, end = number * size, (number + 1) * size
        of_rest = second[max(0, at - len(begin)) : max(0, end - len(begin))]
        yield b"".join((_HEADER.pack(number, count), first[at:end], of_rest))


def has_more_fragments(part: bytes) -> bool:
    """Return whether more fragments of the same message follow `part`."""
    number, count = _HEADER.unpack_from(part)
    return bool(number + 1 < count)


def only_part(data: bytes) -> bytes:
    """Return the payload of a single-fragment message. Raise BadPacket if the message has more fragments."""
    if data[: _HEADER.size] != _ONLY_PART:
        raise BadPacket("files part", text="a replica sent a fragmented unicast, but only multicasts may be fragmented")
    return data[_HEADER.size :]


class Reassembler:
    """Reassembles fragmented messages, separately for each sender in the process group."""

    def __init__(self) -> None:
        self._parts: dict[Member, list[memoryview]] = {}

    def keep(self, before: Collection[Member], after: Collection[Member]) -> None:
        """Drop incomplete messages after the process group's membership has changed from `before` to `after`.

        If members have only left, drop just their messages. If a member has joined, drop all incomplete messages,
        because the new member has missed the first fragments.
        """
        if set(after).issubset(before):
            self._parts = {member: parts for member, parts in self._parts.items() if member in after}
        else:
            self._parts.clear()

    def take(self, sender: Member, data: bytes) -> bytes | None:
        """Add a fragment, and return the message if it is now complete.

        Return None if more fragments follow or the earlier ones were dropped. Raise BadPacket if the fragment is
        malformed.
        """
        if not _HEADER.size <= len(data) <= _HEADER.size + PART_BYTES:
            raise BadPacket(
                "files part",
                text=f"a message fragment has {len(data)} bytes, "
                f"expected {_HEADER.size} to {_HEADER.size + PART_BYTES}",
            )
        number, count = _HEADER.unpack_from(data)
        if not number < count <= PARTS_MAX:
            raise BadPacket(
                "files part",
                text=f"invalid fragment header (index {number}, count {count}): expected index < count <= {PARTS_MAX}",
            )
        if count == 1:
            self._parts.pop(sender, None)
            return data[_HEADER.size :]
        if number == 0:
            self._parts[sender] = []
        parts = self._parts.get(sender)
        if parts is None or len(parts) != number:
            self._parts.pop(sender, None)
            return None
        parts.append(memoryview(data)[_HEADER.size :])
        if number + 1 < count:
            return None
        del self._parts[sender]
        return b"".join(parts)
