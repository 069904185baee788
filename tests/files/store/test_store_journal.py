"""The journal alone, with small files: which records it keeps through checkpoints, failed writes and restarts."""

import ctypes
import os
from random import Random
from types import SimpleNamespace

import msgpack
import pytest

from totemd.errors import MachineError
from totemd.files.core.effects import OperationRecord, Promise
from totemd.files.core.rules import FIRST_RULES, NEWEST_RULES
from totemd.files.core.state import DIGEST_BYTES
from totemd.files.store import journal as journal_module
from totemd.files.store.journal import Batch, EpochStart, Journal, batch_from

BLOCK = 4096
HEADER = 24
DIGEST = bytes(range(DIGEST_BYTES))
PART = 6 * BLOCK


class Disk:
    """Stands in for the disk's thread and the kernel's asynchronous writes."""

    def __init__(self, directory):
        self.directory = directory
        self.is_full = False
        self.journal = self._open()

    def _open(self):
        return Journal(self.directory / "files", b"d" * 16, self)

    def restart(self):
        self.journal.close()
        self.journal = self._open()

    def begin(self, job):
        self.job = job

    def write(self, file, address, size, offset):
        assert offset + size <= os.fstat(file).st_size, "a write that extends the file would block"
        self.job = lambda: os.pwrite(file, ctypes.string_at(address, size), offset)
        return True

    def end(self):
        return 0 if self.is_full else self.job()

    def append(self, batch):
        if has_room := self.journal.begin(batch):
            self.journal.end()
        return has_room

    def checkpoint(self):
        self.journal.shorten(self.journal.overgrown())
        self.journal.settle(self.journal.written)

    def blocks(self):
        return [path.stat().st_size / BLOCK for path in self.journal.paths]


@pytest.fixture
def disk(tmp_path, monkeypatch):
    sizes = {"PART_BYTES": PART, "GROWS_BYTES": 3 * BLOCK, "SHORT_BYTES": BLOCK - HEADER, "_BUFFER_BYTES": 2 * BLOCK}
    for name, size in sizes.items():
        monkeypatch.setattr(journal_module, name, size)
    monkeypatch.setattr(journal_module, "O_DIRECT", 0)
    monkeypatch.setattr(journal_module, "write_durably", os.pwrite)
    monkeypatch.setattr(journal_module, "sync_directory", lambda _: None)
    disk = Disk(tmp_path)
    yield disk
    disk.journal.close()


def batch_of(version, size=BLOCK):
    """Return a batch whose record has exactly this size."""

    def carrying(length):
        return Batch(version, 5, DIGEST, (OperationRecord(b"life", 1, 5, b"x" * length),))

    overhead = HEADER + sum(map(len, carrying(size).encode())) - size
    return carrying(size - overhead)


@pytest.mark.parametrize("seed", range(8))
def test_a_restart_finds_exactly_the_completed_writes_since_the_checkpoint(disk, seed):
    random = Random(seed)
    written = []
    settled = 0
    for step in random.choices(("write", "fail", "restart", "checkpoint"), (10, 1, 4, 1), k=80):
        batch = batch_of(len(written), random.randint(1, 3) * BLOCK + random.randint(-1, 1))
        disk.is_full = step == "fail"
        if step == "restart":
            disk.restart()
            assert disk.journal.batches(settled, 0) == written[settled:]
        elif step == "checkpoint":
            disk.checkpoint()
            settled = len(written)
        elif not disk.journal.begin(batch):
            assert disk.journal.needs_checkpoint
        elif disk.is_full:
            with pytest.raises(OSError, match="short write"):
                disk.journal.end()
        else:
            disk.journal.end()
            written.append(batch)
    assert len(written) > 5


@pytest.mark.parametrize("restarts", [False, True])
def test_without_a_checkpoint_the_second_file_grows_to_twice_its_size_and_is_cut_later(disk, restarts):
    for version in range(18):
        assert disk.append(batch_of(version))
        if restarts:
            disk.restart()
            disk.journal.batches(0, 0)
        assert sum(disk.blocks()) == 3 * (version // 3 + 1)
        assert disk.journal.needs_checkpoint == (version >= 6)
        assert disk.journal.overgrown() == []
    assert not disk.append(batch_of(18))
    disk.checkpoint()
    assert disk.append(batch_of(18))
    assert disk.blocks() == [6, 12]
    disk.checkpoint()
    assert disk.blocks() == [6, 6]
    assert not disk.journal.needs_checkpoint


def test_only_later_promises_and_epochs_are_replayed(disk):
    promise = Batch(3, 5, DIGEST, (), Promise(8, b"store"))
    start = Batch(3, 6, DIGEST, (EpochStart(8, {"item": b"value"}),))
    for batch in (promise, start):
        assert disk.append(batch)
        disk.restart()
        disk.journal.batches(3, 7)
    for version, promised, lacking in [(3, 7, [promise, start]), (3, 8, [start]), (8, 9, [])]:
        assert disk.journal.batches(version, promised) == lacking


@pytest.mark.parametrize("start", [(), (EpochStart(8, {"item": b"value"}),)])
def test_a_record_keeps_the_rules_of_each_operation(start):
    """FIL-46."""

    def written(*rules):
        return Batch(3, 5, DIGEST, (*start, *[OperationRecord(b"life", 1, 5, b"x", one) for one in rules]))

    for batch in written(FIRST_RULES), written(NEWEST_RULES), written(FIRST_RULES, NEWEST_RULES):
        assert batch_from(b"".join(batch.encode())) == batch


def test_a_record_without_rules_has_the_first():
    found = batch_from(msgpack.packb([3, 5, DIGEST, [[b"life", 1, 5, b"x"]]]))
    assert found == Batch(3, 5, DIGEST, (OperationRecord(b"life", 1, 5, b"x", FIRST_RULES),))


@pytest.mark.parametrize("fields", [{"before": 3}, [3, 5], [3, 5, DIGEST, [[1, 2, 3]]], [3, 5, DIGEST + b"\0", []]])
def test_an_intact_record_of_an_unknown_layout_is_from_a_newer_release(disk, fields):
    disk.append(SimpleNamespace(encode=lambda: (msgpack.packb(fields), b"")))
    with pytest.raises(MachineError, match="written by a newer release"):
        disk.journal.batches(0, 0)


def test_preallocation_keeps_the_records_and_the_files_are_private(disk, monkeypatch):
    monkeypatch.setattr(journal_module, "PREALLOCATE_MIN_FREE_BYTES", 0)
    monkeypatch.setattr(os, "fdatasync", lambda _: None)
    batch = batch_of(0, 3 * BLOCK)
    disk.append(batch)
    disk.restart()
    disk.journal.lengthen()
    assert disk.blocks() == [6, 6]
    assert disk.journal.batches(0, 0) == [batch]
    assert {path.stat().st_mode & 0o777 for path in disk.journal.paths} == {0o600}


@pytest.mark.parametrize(("size", "blocks"), [(BLOCK - 1, 3), (BLOCK, 3), (BLOCK + 1, 2)])
def test_only_a_small_record_extends_the_file_ahead(disk, size, blocks):
    disk.append(batch_of(0, size))
    assert disk.blocks() == [blocks, 0]
