"""How a copy gets on the disk: operations into the journal, at once, and what they have changed into the database, when
there is time for that."""

import os
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Final, TypeVar

import trio

from totemd.errors import BadPacket
from totemd.files.core.effects import Cause, Promise, Store
from totemd.files.core.operation_bytes import decode_operation
from totemd.files.store.database import Database, Loaded
from totemd.files.store.disk_worker import Helper
from totemd.files.store.journal import Batch, Journal
from totemd.files.store.readiness import Readiness
from totemd.files.store.unwritten import Unwritten

T = TypeVar("T")

AGAIN_S: Final = 0.5
"""After so long a disk that refuses is tried again."""

TIDY_S: Final = 3600.0
"""How often older versions are looked through."""

BEGINS_NICER: Final = 10
"""By so much a start leaves the processor to others."""

REPLACED_BYTES: Final = 16 * 1024 * 1024
"""Of contents that were replaced before the database gets them: they are in memory for nothing else."""


class Disk:
    """Runs beside the store. The kernel or a thread writes the journal, and another thread the database."""

    def __init__(self, path: Path, new_copy: bytes) -> None:
        """MachineError: it cannot be opened, or is damaged. A database that is new gets the identity `new_copy`."""
        self.path: Final = path
        self.error = ""
        """Why it takes nothing now."""
        self._database = Database(path)
        self.loaded: Final = _without_haste(self._database.load, new_copy)
        self._helper = Helper()
        try:
            self._journal = Journal(path, self.loaded.copy, self._helper)
        except OSError as error:
            raise self._database.failure(error) from error
        self._version = self._settled = self.loaded.state.version
        """The last one that is on the disk, and the last that the database has."""
        self._behind = Unwritten()
        """What the database lacks."""
        self._digest = b""
        """The state's at the first of these."""
        self._present: Unwritten | None = None
        """What is being written."""
        self._announced = 0
        """Of its operations so many are still to be put."""
        self._next = Unwritten()
        """What was put since."""
        self._written: Callable[[Unwritten], None] = lambda _: None
        self._refused = trio.Event()
        """What is being written is not for the journal, or that has no room."""
        self._settle_bell = trio.Event()
        self._turn = trio.Lock()
        """Of who uses the database."""
        self.lost_up_to = 0
        """If the journal has a gap, a version that this disk once had; else 0."""
        self._do_again(self.loaded)

    def _do_again(self, loaded: Loaded) -> None:
        """Replay the operations that the database lacks, up to the first gap in the journal.

        A crash can only tear the last batch. An intact batch that does not follow from the state therefore shows that
        acknowledged writes are lost. It is found again at each start, until the replica has caught up.
        """
        state, missed = loaded.state, Unwritten()
        try:
            batches = self._journal.batches()
            for batch in batches:
                if batch.before < state.version:
                    continue
                follows = not self._database.has_digests or batch.digest in (b"", state.digest())
                if batch.before != state.version or not follows:
                    self.lost_up_to = batches[-1].before + 1
                    break
                for cause in batch.causes:
                    operation = decode_operation(cause.operation)
                    _, changes = state.apply(cause.life, cause.number, cause.time_ns, operation)
                    missed.add(Store(changes, cause), batch.time_ns, loaded.ctimes)
        except (BadPacket, OSError) as error:
            raise self._database.failure(error) from error
        self._version, self._digest = state.version, state.digest()
        if missed:
            missed.digest = self._digest
            try:
                self._database.write(missed, time.time_ns())
            except OSError:
                # It may be full. The journal goes on having what the database lacks.
                self._behind = missed
                self._settle_bell.set()
                return
        self._settled = state.version

    def take_room(self) -> None:
        """Have the journal take now what it will need. Before `run`."""
        self._journal.lengthen()

    def close(self) -> None:
        """Nothing is lost without it, but the next start takes longer."""
        self._helper.close()
        if self._behind:
            with suppress(OSError):
                self._database.write(self._behind, time.time_ns())
        self._journal.close()
        self._database.close()

    def announce(self, causes: Sequence[Cause]) -> None:
        """These operations are done next, and `put` follows for each. The journal has them at once, if nothing else is
        under way: then the disk is at work while they are done."""
        if causes and self._present is None and not self._next and self._append(causes):
            self._present, self._announced = Unwritten(), len(causes)

    def put(self, effect: Store | Promise) -> None:
        """Have it there, once `begin` is called."""
        if not self._announced:
            self._next.add(effect, time.time_ns(), self.loaded.ctimes)
            return
        assert self._present is not None
        self._present.add(effect, time.time_ns(), self.loaded.ctimes)
        self._announced -= 1
        if not self._announced:
            self._present.digest = self.loaded.state.digest()

    def begin(self) -> None:
        """Write what was put, or have it follow what is being written: what came together goes to the disk together."""
        if self._present is None and self._next:
            batch, self._next = self._next, Unwritten()
            batch.digest = self.loaded.state.digest()
            self._present = batch
            if not batch.causes or not self._append(batch.causes):
                self._refused.set()

    async def ask(self, question: Callable[..., T], *arguments: object) -> T:
        """What a method of the database gives, which has everything then. OSError."""
        async with self._turn:
            await self._settle()
            return await trio.to_thread.run_sync(question, self._database, *arguments)

    async def run(
        self, readiness: Readiness, written: Callable[[Unwritten], None], log: Callable[[str, str], None]
    ) -> None:
        """Until cancelled. `written` is called with what is on the disk, in the order in which it came."""
        self._written = written
        readiness.register(self._helper.bell, self._appended)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._settle_later)
                nursery.start_soon(self._tidy)
                while True:
                    await self._refused.wait()
                    self._refused = trio.Event()
                    # The database may have some room.
                    await self._write(log)
                    self._finish()
        finally:
            readiness.unregister(self._helper.bell)

    def _append(self, causes: Sequence[Cause]) -> bool:
        """Have the journal get these operations, which go on from what is on the disk. False: it has no room."""
        data = Batch(self._version, time.time_ns(), self._digest, tuple(causes)).encode()
        if not self._journal.has_room(len(data[0]) + len(data[1]), self._settled):
            return False
        self._journal.begin(data, self._version)
        return True

    def _appended(self) -> None:
        """The journal has them, or the disk refuses."""
        try:
            self._journal.end()
        except OSError:
            self._refused.set()
            return
        assert self._present is not None
        assert self._present.version is not None
        self._version = self._present.version
        self._behind.follow(self._present)
        if self._journal.needs(self._settled) or self._behind.replaced_bytes > REPLACED_BYTES:
            self._settle_bell.set()
        self._finish()

    def _finish(self) -> None:
        """What was being written is on the disk."""
        batch, self._present = self._present, None
        assert batch is not None
        self._digest = batch.digest
        self._written(batch)
        self.begin()

    async def _write(self, log: Callable[[str, str], None]) -> None:
        """Have the database get what is being written, however long that takes."""
        assert self._present is not None
        self._behind.follow(self._present)
        while True:
            try:
                async with self._turn:
                    await self._settle()
                break
            except OSError as error:
                if not self.error:
                    log("error", f"{error}; the other copies go on, and this one tries again")
                self.error = str(error)
            await trio.sleep(AGAIN_S)
            more, self._next = self._next, Unwritten()
            more.digest = self.loaded.state.digest()
            self._behind.follow(more)
            self._present.follow(more)
        self._version = self._settled
        if self.error:
            self.error = ""
            log("notice", "the disk takes changes again")

    async def _settle(self) -> None:
        """Have the database get what it lacks; in one's turn. OSError: it refuses, and has what it had."""
        behind, self._behind = self._behind, Unwritten()
        if not behind:
            return
        try:
            await trio.to_thread.run_sync(self._database.write, behind, time.time_ns())
        except BaseException:
            behind.follow(self._behind)
            self._behind = behind
            raise
        if behind.version is not None:
            self._settled = behind.version

    async def _settle_later(self) -> None:
        """Before the journal is full."""
        while True:
            await self._settle_bell.wait()
            self._settle_bell = trio.Event()
            try:
                async with self._turn:
                    await self._settle()
            except OSError:
                # Somebody is told when changes have to wait for it.
                await trio.sleep(AGAIN_S)
                self._settle_bell.set()

    async def _tidy(self) -> None:
        while True:
            with suppress(OSError):
                await self.ask(Database.tidy, time.time_ns())
            await trio.sleep(TIDY_S)


def _without_haste(work: Callable[..., T], *arguments: object) -> T:
    """Do it in a thread that is nicer than all others: to read a million files takes a processor for long, and a daemon
    without real-time priority would be late with the token."""
    done = Future[T]()

    def run() -> None:
        with suppress(OSError):
            # For this thread alone; it could not be taken back.
            os.nice(BEGINS_NICER)
        try:
            done.set_result(work(*arguments))
        except BaseException as error:
            done.set_exception(error)

    thread = Thread(target=run, name="start", daemon=True)
    thread.start()
    thread.join()
    return done.result()
