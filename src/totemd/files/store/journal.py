"""The last operations on the disk, before the database has them: one write, and they are there to stay.

The journal is two files that are overwritten in turns. So the disk is never asked for more room in between, which would
take it several times as long, and while one is in use the database takes over what the other one has.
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
from typing import Final
from zlib import crc32

import msgpack

from totemd.files.core.effects import Cause
from totemd.files.store.disk_worker import Helper
from totemd.host.portability import MADV_HUGEPAGE, O_DIRECT, write_durably
from totemd.packed import packed_up_to_bytes
from totemd.record import record

BLOCK_BYTES: Final = 4096
"""Each batch begins with a block: so nothing is written again that is needed, and the kernel has no part in it."""

PART_BYTES: Final = 16 * 1024 * 1024
"""Of each file."""

GROWS_BYTES: Final = 1024 * 1024
"""By steps of so much a file gets as long as that, since each takes several times as long as another write."""

SHORT_BYTES: Final = 64 * 1024
"""For longer batches it gets only as long as they need: most of what is written is to be of use."""

ROOMY_BYTES: Final = 1 << 30
"""Where so much is free the files have their whole length from the beginning."""

_USUAL_BYTES: Final = 2 * 1024 * 1024
"""Memory for so much is kept: to get some for each batch would take longer than all else that is done for it. That is
one huge page of most machines."""

_HEAD: Final = Struct(">16sII")
"""In front of each batch: whose it is, how long, and its checksum. Users do not know the first, so nothing that they
write into a file can pass for a batch."""


@record
class Batch:
    """Operations, which are done with the state of the version `before`. That has this digest, unless it is empty."""

    before: int
    time_ns: int
    digest: bytes
    causes: tuple[Cause, ...]

    def encode(self) -> tuple[bytes, bytes]:
        """As bytes, in two pieces: a large operation is the last, and stays where it is."""
        causes = [[one.life, one.number, one.time_ns, one.operation] for one in self.causes]
        last, causes[-1][-1] = self.causes[-1].operation, b""
        return packed_up_to_bytes([self.before, self.time_ns, self.digest, causes], len(last)), last


def batch_from(data: bytes) -> Batch:
    """What `encode` has made."""
    before, *rest = msgpack.unpackb(data)
    if len(rest) == 4:
        # Earlier ones were written when all was done, and have the version and the digest that it led to.
        _, time_ns, _, causes = rest
        digest = b""
    else:
        time_ns, digest, causes = rest
    return Batch(before, time_ns, digest, tuple(Cause(*one) for one in causes))


class Journal:
    """One batch at a time is written. Whatever fails raises OSError, and what was to be written may be there."""

    def __init__(self, beside: Path, copy: bytes, helper: Helper) -> None:
        """It lies `beside` the database, and is that copy's alone. The `helper` waits for the disk, and is this one's
        alone as well."""
        self._copy = copy
        self._helper = helper
        self._paths = [Path(f"{beside}-operations{number}") for number in (1, 2)]
        self._files = [_opened(path) for path in self._paths]
        self._sizes = [os.fstat(file).st_size for file in self._files]
        self._begins = [-1, -1]
        """The version before the last batch in each file."""
        self._present = 0
        self._place = 0
        self._memory = _in_one_piece(_USUAL_BYTES)
        self._address = addressof(c_char.from_buffer(self._memory))
        self._begun = 0, 0, 0
        """What is being written: the version before it, its size in the file, and where the next one begins."""

    def batches(self) -> list[Batch]:
        """Return all intact batches in their order, also those after a damaged one. The database may already have the
        first of them. Further batches are written after the last."""
        found = []
        for number, path in enumerate(self._paths):
            for end, batch in self._read(path):
                found.append(batch)
                if batch.before > max(self._begins):
                    self._present, self._place = number, end
                self._begins[number] = max(self._begins[number], batch.before)
        return sorted(found, key=lambda one: one.before)

    def _read(self, path: Path) -> Iterator[tuple[int, Batch]]:
        """Yield each intact batch with the offset of the next block."""
        found, place = path.read_bytes(), 0
        while place + _HEAD.size <= len(found):
            copy, size, checksum = _HEAD.unpack_from(found, place)
            data = found[place + _HEAD.size : place + _HEAD.size + size] if copy == self._copy else b""
            if data and crc32(data) == checksum:
                place += _whole(_HEAD.size + size, BLOCK_BYTES)
                yield place, batch_from(data)
            else:
                # Unused, overwritten in part, torn by a crash or damaged: only the versions of the others can tell.
                place += BLOCK_BYTES

    def lengthen(self) -> None:
        """Give the files their whole length now, if the disk has room to spare: else each large batch has to, and takes
        half as long again. Before anything is written. What the disk refuses is left for later."""
        with suppress(OSError):
            if disk_usage(self._paths[0]).free < ROOMY_BYTES:
                return
            for number, file in enumerate(self._files):
                for place in range(_whole(self._sizes[number], BLOCK_BYTES), PART_BYTES, _USUAL_BYTES):
                    os.pwrite(file, self._memory[: PART_BYTES - place], place)
                os.fdatasync(file)
                self._sizes[number] = os.fstat(file).st_size

    def needs(self, settled: int) -> bool:
        """Whether the file that is not in use has something that a database of the version `settled` lacks: before that
        is there it cannot be used again."""
        return self._begins[1 - self._present] >= settled

    def has_room(self, size: int, settled: int) -> bool:
        """Whether so many bytes can be appended. What a database of the version `settled` has may be overwritten."""
        size = _whole(_HEAD.size + size, BLOCK_BYTES)
        if self._place + size > PART_BYTES and not self.needs(settled):
            self._present, self._place = 1 - self._present, 0
        return self._place + size <= PART_BYTES

    def begin(self, data: tuple[bytes, bytes], before: int) -> None:
        """Have an encoded batch written, which begins with that version. When the helper is ready `end` follows."""
        place, known = self._place, self._sizes[self._present]
        length = len(data[0]) + len(data[1])
        end = place + _whole(_HEAD.size + length, BLOCK_BYTES)
        size = (end if end <= known or length > SHORT_BYTES else _whole(end, GROWS_BYTES)) - place
        self._begun = before, size, end
        if size > _USUAL_BYTES:
            self._helper.begin(partial(self._write_much, data, size))
            return
        # Behind the batch is what was written before, up to the next one's block: nobody reads it.
        self._fill(self._memory, data)
        # To make a file longer takes a while before it begins.
        if end > known or not self._helper.write(self._files[self._present], self._address, size, place):
            self._helper.begin(partial(self._write, self._memory, size))

    def _fill(self, memory: memoryview, data: tuple[bytes, bytes]) -> None:
        first, last = data
        head = _HEAD.pack(self._copy, len(first) + len(last), crc32(last, crc32(first))) + first
        memory[: len(head)] = head
        memory[len(head) : len(head) + len(last)] = last

    def _write_much(self, data: tuple[bytes, bytes], size: int) -> int:
        memory = _in_one_piece(size)
        self._fill(memory, data)
        return self._write(memory, size)

    def _write(self, memory: memoryview, size: int) -> int:
        return write_durably(self._files[self._present], memory[:size], self._place)

    def end(self) -> None:
        """What `begin` has begun is on the disk."""
        before, size, end = self._begun
        if self._helper.end() != size:
            raise OSError("the disk has taken a part")
        self._sizes[self._present] = max(self._sizes[self._present], self._place + size)
        self._begins[self._present] = before
        self._place = end

    def close(self) -> None:
        """Nothing is lost without it, once the helper has ended."""
        for file in self._files:
            os.close(file)


def _in_one_piece(size: int) -> memoryview:
    """Memory that begins with a page, as a disk wants it that is written to without the kernel's. In huge pages, if the
    kernel gives them: each page is a piece of work for the disk, and half a megabyte takes half as long."""
    memory = mmap(-1, size + _USUAL_BYTES, MAP_PRIVATE)
    with suppress(OSError):
        memory.madvise(MADV_HUGEPAGE)
    begin = -addressof(c_char.from_buffer(memory)) % _USUAL_BYTES
    return memoryview(memory)[begin : begin + size]


def _opened(path: Path) -> int:
    flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
    try:
        return os.open(path, flags | O_DIRECT, 0o600)
    except OSError:
        # Some file systems have no such thing.
        return os.open(path, flags, 0o600)


def _whole(size: int, unit: int) -> int:
    return -(-size // unit) * unit
