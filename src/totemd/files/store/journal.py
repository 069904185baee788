"""The write-ahead journal, which makes a batch of operations durable with one write, ahead of the database.

The journal consists of two files that are overwritten in turn, because overwriting is several times faster than
allocating new disk space. While one file takes new records, the changes in the other are written to the database.
If that takes long, the file grows beyond its usual size, so that no write has to wait.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from ctypes import addressof, c_char
from functools import partial
from mmap import MAP_PRIVATE, mmap
from pathlib import Path
from shutil import disk_usage
from struct import Struct
from typing import Any, Final
from zlib import crc32

import msgpack

from totemd.errors import MachineError
from totemd.files.core.effects import OperationRecord, Promise
from totemd.files.core.rules import FIRST_RULES, NEWEST_RULES
from totemd.files.core.state import DIGEST_BYTES
from totemd.files.store.disk_worker import DiskWorker
from totemd.files.store.migrations import upgraded_record, upgraded_rules
from totemd.host.portability import MADV_HUGEPAGE, O_DIRECT, write_durably
from totemd.host.state import sync_directory
from totemd.packed import packed_up_to_bytes
from totemd.record import record

BLOCK_BYTES: Final = 4096
"""The block size to which journal records are aligned.

Alignment allows direct IO, and ensures that a write never touches the block of the preceding record.
"""

PART_BYTES: Final = 16 * 1024 * 1024
"""The usual size of each journal file."""

OVERFLOW: Final = 2
"""While the other file cannot be reused, a file may grow to this multiple of its usual size."""

GROWS_BYTES: Final = 1024 * 1024
"""The bytes by which a journal file is extended at a time. Extending is slow, so it is done rarely, in large steps."""

# A larger record extends the file only by its own size, so that little padding is written.
SHORT_BYTES: Final = 64 * 1024
"""The size limit, in bytes, for a journal record to count as small.

When a small record extends the journal file, the write is padded to a multiple of GROWS_BYTES. That preallocates space
for the next records.
"""

PREALLOCATE_MIN_FREE_BYTES: Final = 1 << 30
"""The minimum free disk space at which the journal files are preallocated to their full size."""

# The buffer is reused because allocating one would take longer than all other preparation of a write.
_BUFFER_BYTES: Final = 2 * 1024 * 1024
"""The size of the reusable buffer for journal writes: one huge page on most hosts."""

# Records contain users' file contents. Users do not know the database id, so they cannot craft content that would be
# mistaken for a record when the journal is read.
_HEADER: Final = Struct(">16sII")
"""The header of a journal record: database id, length and checksum."""


@record
class EpochStart:
    """The version at which an epoch began, and the items of the state that changed with it."""

    version: int
    items: dict[str, bytes | None]


@record
class Batch:
    """One journal record, holding file operations that were written to disk together.

    - `causes`: the operations and starts of epochs.
    - `before`: the file system's version number before the operations.
    - `digest`: the file system's checksum at that version, or empty if unknown.
    """

    before: int
    time_ns: int
    digest: bytes
    causes: tuple[OperationRecord | EpochStart, ...]
    promise: Promise | None = None

    @property
    def is_of_a_round(self) -> bool:
        """Whether this record holds anything but operations."""
        return self.promise is not None or any(isinstance(one, EpochStart) for one in self.causes)

    def _precondition(self) -> bytes:
        """Return what a replay needs: the digest, and a byte with each cause's rules."""
        rules = [one.rules if isinstance(one, OperationRecord) else FIRST_RULES for one in self.causes]
        assert len(self.digest) == DIGEST_BYTES
        return self.digest + bytes(rules)

    def encode(self) -> tuple[bytes, bytes]:
        """Serialize this journal record as two byte strings, to be written one after the other.

        The second string is the record's last operation. Keeping it separate avoids a potentially large copy.
        """
        causes: list[list[object]] = []
        last = b""
        for one in self.causes:
            if isinstance(one, EpochStart):
                causes.append([one.version, one.items])
            else:
                last = one.operation
                causes.append([one.life, one.number, one.time_ns, last])
        if self.is_of_a_round:
            promise = (0, b"") if self.promise is None else (self.promise.epoch, self.promise.store)
            body = [self._precondition(), causes, *promise]
            fields = [self.time_ns, body, []] if causes else [body, self.time_ns, b"", []]
            return msgpack.packb([self.before, *fields]), b""
        causes[-1][-1] = b""
        return packed_up_to_bytes([self.before, self.time_ns, self._precondition(), causes], len(last)), last


def batch_from(data: bytes) -> Batch:
    """Decode one journal record. Raise ValueError or TypeError if it has an unknown layout."""
    before, *rest = upgraded_record(msgpack.unpackb(data))
    epoch, store = 0, b""
    if len(rest) == 4:
        (precondition, causes, epoch, store), time_ns, _, _ = rest
    else:
        time_ns, precondition, causes = rest
        if isinstance(precondition, list):
            precondition, causes, epoch, store = precondition
    rules = upgraded_rules(precondition[DIGEST_BYTES:], len(causes))
    steps = tuple([_cause_from(fields, number) for fields, number in zip(causes, rules, strict=True)])
    return Batch(before, time_ns, precondition[:DIGEST_BYTES], steps, Promise(epoch, store) if epoch else None)


def _too_new(path: Path, what: str) -> MachineError:
    return MachineError(
        f"the journal {path} was written by a newer release of totemd: it has {what}. "
        "Leave it in place, and install the newer release again"
    )


def _cause_from(fields: list[Any], rules: int) -> OperationRecord | EpochStart:
    if len(fields) == 2:
        return EpochStart(*fields)
    life, number, time_ns, operation = fields
    return OperationRecord(life, number, time_ns, operation, rules)


class Journal:
    """The write-ahead journal of the shared files, to which one batch of operations is appended at a time.

    A failed write raises OSError. The batch may have reached the disk despite the error.
    """

    def __init__(self, beside: Path, copy: bytes, helper: DiskWorker) -> None:
        """Open or create a database's journal, in the same directory as the database.

        - `beside` is the path of the database.
        - `copy` is the database's unique id, which is stored in each journal record.
        - `helper` is the worker that performs background writes. Only this journal may use it.
        """
        self._database_id = copy
        self._worker = helper
        self.paths = [Path(f"{beside}-operations{number}") for number in (1, 2)]
        self._files = [_open_direct(path) for path in self.paths]
        self._sizes = [os.fstat(file).st_size for file in self._files]
        if not all(self._sizes):
            # Syncing a new file does not make its name durable.
            sync_directory(self.paths[0].parent)
        self.written = 0
        """The number of the newest record. Those that were found at the start all count as number 1."""
        self._settled = 0
        """The number of the newest record whose changes are in the database."""
        self._newest = [0, 0]
        """The number of each file's newest record."""
        self._active = 0
        self._offset = 0
        self._memory = _allocate_aligned(_BUFFER_BYTES)
        self._address = addressof(c_char.from_buffer(self._memory))
        self._in_flight = 0, 0
        """The size of the write in progress, and the offset at which its record ends."""

    def batches(self, version: int, promised: int) -> list[Batch]:
        """Read the intact records that a database with this version and promise lacks, oldest first.

        Prepare to append after the newest record. Raise MachineError if only a newer release can replay them.
        """
        found, newest = [], -1
        for number, path in enumerate(self.paths):
            for end, batch in self._read(path):
                if (batch.causes and batch.before >= version) or (batch.promise and batch.promise.epoch > promised):
                    for cause in batch.causes:
                        if isinstance(cause, OperationRecord) and cause.rules > NEWEST_RULES:
                            raise _too_new(path, f"rules {cause.rules}, and this release knows up to {NEWEST_RULES}")
                    found.append(batch)
                    self.written = self._newest[number] = 1
                if batch.before >= newest:
                    self._active, self._offset, newest = number, end, batch.before
        return sorted(found, key=lambda one: one.before)

    def _read(self, path: Path) -> Iterator[tuple[int, Batch]]:
        """Yield (end offset, record) for each intact record in one journal file."""
        found, offset = path.read_bytes(), 0
        while offset + _HEADER.size <= len(found):
            database_id, size, checksum = _HEADER.unpack_from(found, offset)
            data = (
                found[offset + _HEADER.size : offset + _HEADER.size + size] if database_id == self._database_id else b""
            )
            if data and crc32(data) == checksum:
                offset += _round_up(_HEADER.size + size, BLOCK_BYTES)
                try:
                    batch = batch_from(data)
                except ValueError, TypeError:
                    # The checksum rules out damage.
                    raise _too_new(path, "records of an unknown layout") from None
                yield offset, batch
            else:
                # The block is unused, partly overwritten, torn or corrupt. Only the other batches' versions tell which.
                offset += BLOCK_BYTES

    def lengthen(self) -> None:
        """Preallocate the journal files to their full size if the disk has plenty of room.

        Call this before the first write.
        """
        # Writes that must extend a file take 50 % longer. If preallocation fails, the files grow on demand.
        with suppress(OSError):
            if disk_usage(self.paths[0]).free < PREALLOCATE_MIN_FREE_BYTES:
                return
            for number, file in enumerate(self._files):
                for offset in range(_round_up(self._sizes[number], BLOCK_BYTES), PART_BYTES, _BUFFER_BYTES):
                    os.pwrite(file, self._memory[: PART_BYTES - offset], offset)
                os.fdatasync(file)
                self._sizes[number] = os.fstat(file).st_size

    @property
    def needs_checkpoint(self) -> bool:
        """Whether the older file has changes that the database lacks, and so must not be overwritten yet."""
        return self._newest[1 - self._active] > self._settled

    def overgrown(self) -> list[int]:
        """Return the files to pass to `shorten` after a checkpoint that begins now, and before `settle`."""
        older = 1 - self._active
        return [older] if self.needs_checkpoint and self._sizes[older] > PART_BYTES else []

    def shorten(self, numbers: list[int]) -> None:
        """Cut these files to their usual size. This blocks, and may run in another thread."""
        for number in numbers:
            with suppress(OSError):
                os.ftruncate(self._files[number], PART_BYTES)
                self._sizes[number] = PART_BYTES

    def wipe(self) -> None:
        """Overwrite all records, which the database must have. This blocks, and no write may be in progress."""
        assert self._settled >= self.written
        # Each write carries the buffer's stale bytes along.
        self._memory[:] = bytes(_BUFFER_BYTES)
        for file in self._files:
            size = _round_up(os.fstat(file).st_size, BLOCK_BYTES)
            offset = 0
            while offset < size:
                offset += os.pwrite(file, self._memory[: size - offset], offset)
            os.fdatasync(file)

    def settle(self, written: int) -> None:
        """Note that the database has all records up to this earlier value of `written`."""
        self._settled = written

    def begin(self, batch: Batch) -> bool:
        """Start appending a record in the background; call `end` when that has finished. Return False if it is full."""
        data = batch.encode()
        length = len(data[0]) + len(data[1])
        size = _round_up(_HEADER.size + length, BLOCK_BYTES)
        if self._offset + size > PART_BYTES and not self.needs_checkpoint:
            if self._sizes[self._active] > PART_BYTES:
                # Ask for a checkpoint, which shortens the file.
                self._newest[self._active] = self.written + 1
            self._active, self._offset = 1 - self._active, 0
        offset, end, file_size = self._offset, self._offset + size, self._sizes[self._active]
        if end > OVERFLOW * PART_BYTES:
            return False
        if end > file_size and length <= SHORT_BYTES:
            size = _round_up(end, GROWS_BYTES) - offset
        self._in_flight = size, end
        if size > _BUFFER_BYTES:
            self._worker.begin(partial(self._write_large, data, size))
            return True
        # The rest of the last block holds stale data, which is never read.
        self._fill(self._memory, data)
        # A write that extends the file is slow to start, so it goes to the thread.
        if end > file_size or not self._worker.write(self._files[self._active], self._address, size, offset):
            self._worker.begin(partial(self._write, self._memory, size))
        return True

    def _fill(self, memory: memoryview, data: tuple[bytes, bytes]) -> None:
        first, last = data
        head = _HEADER.pack(self._database_id, len(first) + len(last), crc32(last, crc32(first))) + first
        memory[: len(head)] = head
        memory[len(head) : len(head) + len(last)] = last

    def _write_large(self, data: tuple[bytes, bytes], size: int) -> int:
        memory = _allocate_aligned(size)
        self._fill(memory, data)
        return self._write(memory, size)

    def _write(self, memory: memoryview, size: int) -> int:
        return write_durably(self._files[self._active], memory[:size], self._offset)

    def end(self) -> None:
        """Advance the journal's write position after a background write. Raise OSError if the write failed."""
        size, end = self._in_flight
        if self._worker.end() != size:
            raise OSError(f"short write to the journal: fewer than {size} bytes were written")
        self._sizes[self._active] = max(self._sizes[self._active], self._offset + size)
        self.written += 1
        self._newest[self._active] = self.written
        self._offset = end

    def close(self) -> None:
        """Close the journal files."""
        # Once the disk worker has stopped, nothing is lost without this call: finished writes are already durable.
        for file in self._files:
            os.close(file)


def _allocate_aligned(size: int) -> memoryview:
    """Allocate page-aligned memory, as direct IO requires.

    Huge pages are used if available, because they halve the time that a 512 KiB write takes.
    """
    memory = mmap(-1, size + _BUFFER_BYTES, MAP_PRIVATE)
    with suppress(OSError):
        memory.madvise(MADV_HUGEPAGE)
    begin = -addressof(c_char.from_buffer(memory)) % _BUFFER_BYTES
    return memoryview(memory)[begin : begin + size]


def _open_direct(path: Path) -> int:
    flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
    try:
        return os.open(path, flags | O_DIRECT, 0o600)
    except OSError:
        # Some file systems do not support O_DIRECT.
        return os.open(path, flags, 0o600)


def _round_up(size: int, unit: int) -> int:
    return -(-size // unit) * unit
