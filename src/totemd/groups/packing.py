"""Packs outgoing messages into ring packets (protocol/, chapter "Groups").

Small messages share a packet, and large ones are fragmented. Three rules waste some space in packets, but ensure that
packing never causes the loss of a message during a membership change:

- All fragments of a message are queued at once. The ring uses a separate send queue during service synchronization, and
  a message must not be split between two queues.
- A fragment never shares its packet with another message. A corosync node that has missed the start of a message
  discards the whole packet that holds the last fragment. Separate packets also let the sender restart a partly sent
  message on a new ring.
- A message that fits into one packet is never fragmented.
"""

from typing import Final

from totemd.record import record
from totemd.wire.groups import (
    GROUP_PACKET_HEADER_SIZE,
    PART_OVERHEAD,
    PIECE_OVERHEAD,
    Buffer,
    encode_group_packet,
    encode_part,
)

# 0 is skipped because it marks a message's last fragment.
FRAGMENT_NUMBER_MAX: Final = 255
"""The highest fragment number, after which the numbering wraps around to 1."""

# With smaller packets, flow control would find that a 1 MiB message needs more packets than the send queue holds.
PAYLOAD_SIZE_MIN: Final = 48
"""The smallest supported payload size of a ring packet, in bytes."""

# Length fields have 16 bits, as in UDP.
PAYLOAD_SIZE_MAX: Final = 65535
"""The largest supported payload size of a ring packet, in bytes."""


@record
class Payload:
    """A finished packet for the ring's send queue. `goes_on` is true if more fragments of the same message follow."""

    data: bytes
    safe: bool
    goes_on: bool = False
    needs_confirmation: bool = True
    """Whether any of its messages does."""


class Packer:
    """A builder of ring packets, which combines small outgoing messages and fragments large ones.

    The caller must queue the returned packets in order.
    """

    __slots__ = ("_needs_confirmation", "_pieces", "_safe", "_size", "payload_size")

    def __init__(self, payload_size: int) -> None:
        """Create a packer for packets of up to `payload_size` bytes (1410 with the default netmtu of 1500)."""
        if not PAYLOAD_SIZE_MIN <= payload_size <= PAYLOAD_SIZE_MAX:
            raise ValueError(f"invalid payload size {payload_size}: expected {PAYLOAD_SIZE_MIN} to {PAYLOAD_SIZE_MAX}")
        self.payload_size = payload_size
        self._pieces: list[bytes] = []
        self._size = GROUP_PACKET_HEADER_SIZE
        self._safe = False
        self._needs_confirmation = False

    @property
    def empty(self) -> bool:
        """Whether the packer holds no partly filled packet."""
        return not self._pieces

    def packets_needed(self, size: int) -> int:
        """Return how many free slots the ring's send queue needs, at most, for a message of `size` bytes.

        That is one per fragment, plus one for flushing any small messages that are still buffered.
        """
        largest_piece = self.payload_size - PART_OVERHEAD
        return 1 - (-size // largest_piece)

    def add(self, head: bytes, data: Buffer, safe: bool, needs_confirmation: bool = True) -> list[Payload]:
        """Pack the non-empty message `head` + `data`, and return the packets that are now complete.

        `safe` requests SAFE delivery.
        """
        size = len(head) + len(data)
        if not size:
            raise ValueError("cannot pack an empty message: it needs at least a group header")
        needed = PIECE_OVERHEAD + size
        joins = self._size + needed <= self.payload_size and safe == self._safe
        complete = [self._close()] if self._pieces and not joins else []
        # If a packet is still open at this point, the message fits into it.
        if self._size + needed <= self.payload_size:
            self._pieces.append(head + data)
            self._size += needed
            self._safe = safe
            self._needs_confirmation = self._needs_confirmation or needs_confirmation
        else:
            self._cut(head, data, safe, needs_confirmation, complete)
        return complete

    def flush(self) -> Payload | None:
        """Finish and return the partly filled packet, or return None if there is none."""
        return self._close() if self._pieces else None

    def _close(self) -> Payload:
        payload = Payload(
            encode_group_packet(0, 0, self._pieces), self._safe, needs_confirmation=self._needs_confirmation
        )
        self._needs_confirmation = False
        self._pieces = []
        self._size = GROUP_PACKET_HEADER_SIZE
        return payload

    def _cut(self, head: bytes, data: Buffer, safe: bool, needs_confirmation: bool, complete: list[Payload]) -> None:
        """Split the message `head` + `data` into packet-sized fragments, and append them to `complete`.

        `safe` requests safe delivery instead of agreed delivery. Each byte is copied only once.
        """
        room = self.payload_size - PART_OVERHEAD
        if len(head) >= room:
            head, data = b"", head + data
        rest = memoryview(data)
        begin = room - len(head)
        last = len(rest) - room
        part = encode_part(1, 0, head + rest[:begin])
        complete.append(Payload(part, safe, goes_on=True, needs_confirmation=needs_confirmation))
        number = 1
        while begin < last:
            following = number % FRAGMENT_NUMBER_MAX + 1
            end = begin + room
            part = encode_part(following, number, rest[begin:end])
            complete.append(Payload(part, safe, goes_on=True, needs_confirmation=needs_confirmation))
            begin = end
            number = following
        complete.append(Payload(encode_part(0, number, rest[begin:]), safe, needs_confirmation=needs_confirmation))
