"""Remembers which operation each client's write became, so that a client can learn its outcome after a lost connection.

The client names such a write SESSION.REQUEST.TIME: the session from the hello, the request's id, and the wall-clock
time in milliseconds before it was sent. A receipt is written before the operation leaves this process. The receipts
form a ring in a mapped file beside the socket, which outlives a crash of the process but is void after a reboot.
"""

import mmap
import os
import re
import struct
import time
from pathlib import Path
from typing import Final

from totemd.elapsed import SKEW_S
from totemd.errors import MachineError
from totemd.files.core.messages import INCARNATION_BYTES
from totemd.host.clock import boot_time
from totemd.record import record

FILE_NAME: Final = "files.receipts"

RECEIPTS_MAX: Final = 8192
"""The size of the ring. The replicas remember only half as many outcomes."""

# The file's id; then the next slot and the time up to which receipts may be missing.
_FILE_ID: Final = struct.Struct("8s")
_STEM_BYTES: Final = 5
"""The part of the id that never changes. The rest counts how often the clock was set back."""
_POSITION: Final = struct.Struct("QQ")
_FIRST: Final = _FILE_ID.size + _POSITION.size
# Connection and request; then the time, and the fields of `Receipt`.
_KEY: Final = struct.Struct("QQ")
_VALUE: Final = struct.Struct(f"Q{INCARNATION_BYTES}sQQ")
_SLOT_BYTES: Final = _KEY.size + _VALUE.size
_BYTES: Final = _FIRST + RECEIPTS_MAX * _SLOT_BYTES
_STAMP: Final = struct.Struct("Q")
_STAMP_OFFSETS: Final = range(_FIRST + _KEY.size, _BYTES, _SLOT_BYTES)

_NAME: Final = re.compile(r"([0-9a-f]{16})\.([0-9a-f]{1,16})\.([0-9]{1,19})\.([0-9]{1,19})")


@record
class LostWrite:
    """A client's name for a write that got no reply."""

    file: bytes
    connection: int
    request: int
    sent_ms: int


@record
class Receipt:
    """The operation that a write became. At least `count` committed operations preceded it."""

    life: bytes
    number: int
    count: int


def lost_write(name: str) -> LostWrite | None:
    """Parse a client's name for a write. Return None if it has another form."""
    found = _NAME.fullmatch(name)
    return found and LostWrite(bytes.fromhex(found[1]), int(found[2], 16), int(found[3]), int(found[4]))


class Receipts:
    """The ring of receipts, shared by all connections and by successive runs of totemd-files."""

    def __init__(self, directory: Path) -> None:
        self.open_connections: set[int] = set()
        path = directory / FILE_NAME
        try:
            with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "r+b") as file:
                if os.fstat(file.fileno()).st_size != _BYTES:
                    # Allocate the file in full, since a hole in a mapping raises SIGBUS when the file system is full.
                    file.truncate()
                    file.write(os.urandom(_FILE_ID.size).ljust(_BYTES, b"\0"))
                    file.flush()
                self._memory = mmap.mmap(file.fileno(), _BYTES)
        except OSError as error:
            raise MachineError(f"cannot create {path}: {error.strerror}") from error
        self._file: bytes = _FILE_ID.unpack_from(self._memory)[0]
        stamps = [_STAMP.unpack_from(self._memory, at)[0] for at in _STAMP_OFFSETS]
        self._latest_ms: int = max(_POSITION.unpack_from(self._memory, _FILE_ID.size)[1], *stamps)

    def _now_ms(self) -> int:
        now_ms = time.time_ns() // 1_000_000
        if now_ms < self._latest_ms - 1000 * SKEW_S:
            self._forget_dates()
        self._latest_ms = max(self._latest_ms, now_ms)
        return now_ms

    def _forget_dates(self) -> None:
        """Drop the dates, which are in the future. Only later connections can then prove that a write was not made."""
        next_id = int.from_bytes(self._file) + 1
        self._file = self._file[:_STEM_BYTES] + next_id.to_bytes(_FILE_ID.size + 1)[_STEM_BYTES + 1 :]
        # The id comes first, in case of a crash.
        _FILE_ID.pack_into(self._memory, 0, self._file)
        for at in _STAMP_OFFSETS:
            _STAMP.pack_into(self._memory, at, 0)
        slot, _ = _POSITION.unpack_from(self._memory, _FILE_ID.size)
        _POSITION.pack_into(self._memory, _FILE_ID.size, slot, 0)
        self._latest_ms = 0

    def session(self, connection: int) -> str:
        """Return the name of a connection, for its hello."""
        self._now_ms()
        return f"{self._file.hex()}.{connection:x}"

    def add(self, connection: int, request: int, life: bytes, number: int, count: int) -> None:
        """Record that a client's write has become the operation (`life`, `number`)."""
        memory = self._memory
        now_ms = self._now_ms()
        slot, forgotten_ms = _POSITION.unpack_from(memory, _FILE_ID.size)
        at = _FIRST + slot % RECEIPTS_MAX * _SLOT_BYTES
        # In this order, a crash at any point leaves no key with another write's value.
        forgotten_ms = max(forgotten_ms, _VALUE.unpack_from(memory, at + _KEY.size)[0])
        _POSITION.pack_into(memory, _FILE_ID.size, (slot + 1) % RECEIPTS_MAX, forgotten_ms)
        _KEY.pack_into(memory, at, 0, 0)
        _VALUE.pack_into(memory, at + _KEY.size, now_ms, life, number, count)
        _KEY.pack_into(memory, at, connection, request % 2**64)

    def _covers(self, write: LostWrite) -> bool:
        # The file is never synced, so a crash of the host may have left any mixture of old and new pages.
        is_of_this_boot = write.sent_ms > 1000 * (time.time() - boot_time())
        return write.file[:_STEM_BYTES] == self._file[:_STEM_BYTES] and write.connection != 0 and is_of_this_boot

    def find(self, write: LostWrite) -> Receipt | None:
        """Return the receipt of `write`, if there is one."""
        key, at = _KEY.pack(write.connection, write.request), _FIRST - 1
        while self._covers(write) and (at := self._memory.find(key, at + 1)) >= 0:
            if (at - _FIRST) % _SLOT_BYTES == 0:
                return Receipt(*_VALUE.unpack_from(self._memory, at + _KEY.size)[1:])
        return None

    def is_complete_for(self, write: LostWrite) -> bool:
        """Return whether the lack of a receipt proves that `write` was never submitted, and never will be."""
        forgotten_ms: int = _POSITION.unpack_from(self._memory, _FILE_ID.size)[1]
        is_closed = write.connection not in self.open_connections
        return self._covers(write) and is_closed and write.file == self._file and forgotten_ms < write.sent_ms
