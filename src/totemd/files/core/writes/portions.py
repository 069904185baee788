"""Sends a large operation in portions on a slow link, so that other messages can go between them ([FIL-37]).

The daemon sends a client's messages in order. Whatever the store has handed over is ahead of its next lock renewal.
"""

from math import inf
from typing import Final

from totemd.errors import BadPacket
from totemd.files.core.messages import Member, Portion
from totemd.files.core.operations import OPERATION_BYTES_MAX

PORTION_S: Final = 0.03
"""How long the delivery of a portion should take, beyond twice that of the quickest message."""
PORTION_BYTES_MIN: Final = 64 * 1024
PORTION_BYTES_MAX: Final = 4 * 1024 * 1024

CONTINUES: Final = b"\xc1"
"""Marks an operation that continues its sender's portions. No msgpack value begins with this byte."""


class Pace:
    """Tracks this store's one batch or portion in flight, and learns from its delivery how much the link takes."""

    def __init__(self) -> None:
        self.is_in_flight = False
        self.portion_bytes = PORTION_BYTES_MAX
        self._sent_at = 0.0
        self._sent_bytes = 0
        self._quickest_s = inf

    def sent(self, size_bytes: int, now: float) -> None:
        assert not self.is_in_flight
        self.is_in_flight, self._sent_at, self._sent_bytes = True, now, size_bytes

    def delivered(self, now: float) -> None:
        if not self.is_in_flight:
            return
        self.is_in_flight, took_s = False, now - self._sent_at
        if took_s < self._quickest_s:
            self._quickest_s = took_s
        if self._sent_bytes >= PORTION_BYTES_MIN:
            fitting = int(self._sent_bytes * (PORTION_S + 2 * self._quickest_s) / max(took_s, 1e-6))
            # A short burst may fit into buffers, so the size grows slowly.
            self.portion_bytes = max(PORTION_BYTES_MIN, min(fitting, self.portion_bytes * 5 // 4, PORTION_BYTES_MAX))

    def round_ended(self) -> None:
        self.is_in_flight, self._quickest_s = False, inf


class Portions:
    """The beginning of each member's next large operation, in one round."""

    def __init__(self) -> None:
        self._begun: dict[Member, bytearray] = {}

    def add(self, sender: Member, portion: Portion) -> None:
        """Keep a portion. One at offset 0 replaces the earlier ones. Raise BadPacket if it does not fit them."""
        begun = self._begun.pop(sender, bytearray()) if portion.offset else bytearray()
        if portion.offset != len(begun) or len(begun) + len(portion.data) > OPERATION_BYTES_MAX:
            raise BadPacket("files message", text=f"a portion of an operation has the wrong offset {portion.offset}")
        begun.extend(portion.data)
        self._begun[sender] = begun

    def complete(self, sender: Member, encoded: bytes) -> bytes:
        """Return the whole of an operation from a batch."""
        if not self._begun or encoded[:1] != CONTINUES or sender not in self._begun:
            return encoded
        return bytes(self._begun.pop(sender)) + encoded[1:]
