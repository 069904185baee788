"""Uses the store's disk as a replica does, and prints what it would tell others: ROOT SEED STEPS WRITES [FLUSH].

WRITES is how the journal is written: aio, thread or fallback. FLUSH names a flush to remove.
"""

import json
import os
import sys
from pathlib import Path
from random import Random
from unittest.mock import patch
from zlib import crc32

import trio

from totemd.files.core.effects import OperationRecord, Promise, Store
from totemd.files.core.operation_bytes import checked_operation
from totemd.files.core.operations import Acquire, Change
from totemd.files.core.state import State
from totemd.files.core.steps import MakeDirectory, Put, Remove, Rename
from totemd.files.core.tree import Rights
from totemd.files.store import conflict_copies, disk_worker, journal
from totemd.files.store.database import Database
from totemd.files.store.disk import Disk
from totemd.files.store.kernel_writes import KernelWrites
from totemd.files.store.marks_file import MarksFile
from totemd.files.store.readiness import Readiness
from totemd.files.store.reads.restart import CommitPointFile
from totemd.host.portability import write_durably
from totemd.host.state import sync_directory
from totemd.wire.epochs import BLOCK

DATABASE = "lib/state/files.sqlite"

FLUSHES = {
    "asynchronous write": ("aio", KernelWrites.begin, "RWF_DSYNC", "0"),
    "write in a thread": ("thread", write_durably, "RWF_DSYNC", "0"),
    "fallback write": ("fallback", write_durably, "os.fdatasync", "id"),
    "database": ("aio", Database.__init__, "synchronous = FULL", "synchronous = OFF"),
    "end of a transaction": ("aio", Database.__init__, "synchronous = FULL", "synchronous = NORMAL"),
    "rollback journal": ("aio", Database.__init__, "journal_mode = TRUNCATE", "journal_mode = MEMORY"),
    "state directory's name": ("aio", Database.__init__, "sync_directory", "id"),
    "journal's name": ("aio", journal.Journal.__init__, "sync_directory", "id"),
    "any directory": ("aio", sync_directory, "os.fsync", "id"),
    "commit point": ("aio", CommitPointFile.sync, "os.fdatasync", "id"),
    "last commit point": ("aio", CommitPointFile.close, "os.fdatasync", "id"),
    "conflict copy": ("aio", conflict_copies._write, "os.fsync", "id"),
    "conflict copy's name": ("aio", conflict_copies._write, "sync_directory", "id"),
}
"""Each flush: the kind of writes that needs it, and the edit of a function's source that removes it."""


def fingerprint(state):
    entries = sorted(state.tree.entries(), key=lambda entry: entry.ident)
    return f"{state.version} {crc32(repr((entries, sorted(state.items().items()))).encode())}"


def shown_by(view):
    return f"{view.version} {crc32(repr(sorted(view.tree.entries(), key=lambda entry: entry.ident)).encode())}"


def say(kind, value):
    os.write(1, json.dumps([kind, value]).encode())


def exit_on_trouble(level, text):
    # On a busy host the pruning at the start can run as late as `Workload.checkpoint`, and reports its deletions.
    if level != "info":
        sys.exit(f"{level}: {text}")


class Workload:
    def __init__(self, disk, random):
        self.disk, self.state, self.random = disk, disk.loaded.state, random
        self.promised, self.stored = disk.loaded.promised, self.state.version
        self.synced = 0

    def written(self, batch):
        say("copy", self.disk.loaded.copy.hex())
        if batch.promise:
            self.promised = batch.promise.epoch
            say("promised", self.promised)
        if batch.version:
            self.stored = batch.version
            say("stored", self.stored)

    def save(self, changes, cause=None):
        say("state", fingerprint(self.state))
        say("state", shown_by(self.state))
        self.disk.view.applied(changes)
        self.disk.put(Store(changes, cause))

    async def until(self, condition):
        self.disk.begin()
        while not condition():
            await trio.sleep(0.002)

    def operation(self):
        one, other = (self.random.choice(["/a", "/b", "/c", "/d/a", "/d/b"]) for _ in range(2))
        rights = Rights(0o644, "root", self.random.choice(["root", "root:secret"]))
        put = Put(one, self.random.randbytes(self.random.choice([10, 900, 6000])), rights=rights)
        last = self.random.choice([(), (), (Rename(one, other),), (Remove("/d", whole=True),)])
        return Change((MakeDirectory("/d", may_exist=True), put, *last))

    async def remove_many(self):
        """Also leave a request for a lock, which the next epoch drops."""
        fill = Change((MakeDirectory("/e", may_exist=True), *(Put(f"/e/{n}", b"%d" % n) for n in range(5))))
        await self.write(fill, *(Acquire("lock", n, 10_000, waits=True) for n in (1, 2)))
        self.commit()
        await self.write(Change((Remove("/e", whole=True),)))
        assert self.disk.view.tree.removals
        await self.new_epoch()

    async def write(self, *operations):
        for operation in operations or [self.operation() for _ in range(self.random.randint(1, 3))]:
            cause = OperationRecord(self.random.randbytes(8), 1, 0, checked_operation(operation)[0])
            self.disk.announce([cause])
            self.save(self.state.apply(cause.life, 1, 0, operation)[1], cause)
            self.disk.begin()
        await self.until(lambda: self.stored == self.state.version)

    async def promise(self):
        epoch = self.promised + BLOCK
        self.disk.put(Promise(epoch, b"S"))
        await self.until(lambda: self.promised == epoch)

    async def new_epoch(self):
        await self.promise()
        self.save(self.state.begin_epoch(self.promised, ()))
        await self.write()

    async def catch_up(self):
        def copy(source, target):
            # Like a real source, `copy` first sweeps what large removals have left in the buckets.
            buckets = {number: list(one.values()) for number, one in enumerate(source.tree.copy().buckets)}
            return target.load(source.version, source.items(), buckets)

        await self.promise()
        copy(self.state, other := State())
        other.apply(self.random.randbytes(8), 1, 0, self.operation())
        other.begin_epoch(self.promised, ())
        self.save(copy(other, self.state))
        await self.write()

    async def checkpoint(self):
        with patch("totemd.files.store.database.OLD_S", 0):
            await self.disk.ask(Database.tidy, 2**62)

    async def migrate(self):
        await self.disk.ask(Database.migrate)

    def commit(self):
        say("committed", self.stored)
        self.disk.view.commit(self.stored, self.disk.committed)
        self.disk.save_commit_point()

    async def sync_commit_point(self):
        await self.write()
        self.commit()
        self.disk._sync_wanted.set()
        await self.until(lambda: self.synced == self.stored)
        say("shown", self.synced)

    async def side_files(self):
        top, name = self.disk.path.parent, self.random.randbytes(4).hex()
        conflict_copies._write(top / "aside" / name / "file", name.encode(), top)
        say("aside", name)
        MarksFile(self.disk.path).save(((bytes(16), self.stored),))
        await self.write()

    async def run(self, steps):
        sync = self.disk._commit_point.sync

        async def observed_sync():
            version = self.disk._commit_point.version
            await sync()
            self.synced = version

        self.disk._commit_point.sync = observed_sync
        kinds = [self.promise, self.new_epoch, self.catch_up, self.checkpoint, self.sync_commit_point, self.side_files]
        plan = [*kinds, self.remove_many, self.migrate, *self.random.choices(kinds + [self.write] * 12, k=steps)]
        self.random.shuffle(plan)
        with trio.fail_after(100):
            async with trio.open_nursery() as nursery:
                await nursery.start((readiness := Readiness()).run)
                nursery.start_soon(self.disk.run, readiness, self.written, exit_on_trouble)
                await trio.lowlevel.checkpoint()
                if not self.state.version:
                    self.save(self.state.found({}))
                for step in (self.new_epoch, *plan, self.write, self.checkpoint):
                    await step()
                nursery.cancel_scope.cancel()
        self.commit()
        self.disk.close()
        say("shown", self.stored)


def main(root, seed, steps, writes, flush=None):
    if flush:
        import pytest

        from mutations import Mutation, plant

        plant(Mutation(flush, *FLUSHES[flush][1:], ()), pytest.MonkeyPatch())
    random = Random(seed)
    journal.PART_BYTES, journal.GROWS_BYTES = 8 * journal.BLOCK_BYTES, 4 * journal.BLOCK_BYTES
    # Under strace, every call seems to block.
    disk_worker.BLOCKED_SUBMITS_MAX = 10**6
    if writes != "aio":
        KernelWrites.begin = lambda *_: False
    if writes == "fallback":
        vars(os).pop("pwritev", None)
    disk = Disk(Path(root, DATABASE), random.randbytes(16))
    disk.loaded.state.tree.slice_entries = 2
    if random.random() < 0.5:
        disk.preallocate_journal()
    trio.run(Workload(disk, random).run, int(steps))


if __name__ == "__main__":
    main(*sys.argv[1:])
