"""Messages that are larger than what the group carries at once go in parts, which are put together again."""

from collections.abc import Collection, Iterator
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.files.core.messages import Member

PART_BYTES: Final = 256 * 1024
"""The most in a part: small enough for others to get their turn between two."""

SHORT_BYTES: Final = 120 * 1024 - 256
"""In a part of what needs several anyway, but for the largest: the first ones arrive while the others are on their
way. A daemon reads so much at once, and sends it in two bursts of packets of the usual size."""

MESSAGE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Of all parts of one message."""

PARTS_MAX: Final = MESSAGE_BYTES_MAX // PART_BYTES

_HEAD: Final = Struct(">II")
"""The part's number, and how many there are."""


def split(begin: bytes, rest: bytes = b"") -> Iterator[bytes]:
    """What has to be multicast for the message that these two are, in this order."""
    length = len(begin) + len(rest)
    size = SHORT_BYTES if PART_BYTES < length <= PARTS_MAX * SHORT_BYTES else PART_BYTES
    count = max(1, -(-length // size))
    first, second = memoryview(begin), memoryview(rest)
    for number in range(count):
        at, end = number * size, (number + 1) * size
        of_rest = second[max(0, at - len(begin)) : max(0, end - len(begin))]
        yield b"".join((_HEAD.pack(number, count), first[at:end], of_rest))


def is_followed(part: bytes) -> bool:
    """Whether `split` gave another one behind this."""
    number, count = _HEAD.unpack_from(part)
    return bool(number + 1 < count)


def only_part(data: bytes) -> bytes:
    """The message that was split into this one. BadPacket: there are others."""
    if data[: _HEAD.size] != _HEAD.pack(0, 1):
        raise BadPacket("files part", "not a whole message")
    return data[_HEAD.size :]


class Joiner:
    """Puts each member's parts together."""

    def __init__(self) -> None:
        self._parts: dict[Member, list[memoryview]] = {}

    def keep(self, before: Collection[Member], after: Collection[Member]) -> None:
        """The members have changed. Who has come has not got what was sent before, so nobody may use it."""
        if set(after).issubset(before):
            self._parts = {member: parts for member, parts in self._parts.items() if member in after}
        else:
            self._parts.clear()

    def take(self, sender: Member, data: bytes) -> bytes | None:
        """The message that is whole now; None: more is to come, or its beginning was before `clear`. BadPacket."""
        if not _HEAD.size <= len(data) <= _HEAD.size + PART_BYTES:
            raise BadPacket("files part", f"{len(data)} bytes")
        number, count = _HEAD.unpack_from(data)
        if not number < count <= PARTS_MAX:
            raise BadPacket("files part", f"{number} of {count}")
        if number == 0:
            self._parts[sender] = []
        parts = self._parts.get(sender)
        if parts is None or len(parts) != number:
            self._parts.pop(sender, None)
            return None
        parts.append(memoryview(data)[_HEAD.size :])
        if number + 1 < count:
            return None
        del self._parts[sender]
        return b"".join(parts)
