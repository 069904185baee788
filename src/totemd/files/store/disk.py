"""Saves this node's replica of the shared files: at once to a write-ahead journal, and later to a database.

A checkpoint moves the journal's changes to the database, in a thread. Operations, promises and the start of an epoch
need only the journal, so they do not wait for a large one. A state transfer, and all that follows it, does.
"""

import errno
import os
import sqlite3
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Final

import trio

from totemd.errors import BadPacket
from totemd.files.core.effects import OperationRecord, Promise, Store
from totemd.files.core.operation_bytes import decode_operation
from totemd.files.core.reads.committed import CommittedView
from totemd.files.core.state import State, Stored
from totemd.files.core.survey import Report
from totemd.files.store.database import Database, Loaded
from totemd.files.store.disk_worker import DiskWorker
from totemd.files.store.journal import Batch, EpochStart, Journal
from totemd.files.store.readiness import Readiness
from totemd.files.store.reads.restart import CommitPointFile
from totemd.files.store.tables.redating import ClockPeriods
from totemd.files.store.unwritten import Unwritten
from totemd.host.allocator import trim_heap
from totemd.host.boot import read_boot
from totemd.host.clock import clock
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.threads import in_thread
from totemd.host.ticks import next_tick
from totemd.record import replace
from totemd.wire.epochs import epoch_of

AGAIN_S: Final = 0.5
"""The retry interval after a failed disk write."""

SYNC_EVERY_S: Final = 2.0
"""Bounds how far a crash can set back what a store shows before its next round."""

WIPE_POLL_S: Final = 0.02

UNDONE_MAX: Final = 100

CLOCK_CHECK_S: Final = 15.0
PRUNE_INTERVAL_S: Final = 3600.0
"""Seconds between runs that delete older file versions whose retention period has ended."""

CUT_TURN_S: Final = 0.5
"""The longest that cutting the undo log goes on with further portions while others wait for the database."""

WRITE_REPORTED_S: Final = 60.0
"""Seconds after which a finished disk write no longer counts towards the reported disk latency."""

STARTUP_NICE: Final = 10
"""The nice increment of the thread that loads the database at startup."""

REPLACED_BYTES: Final = 16 * 1024 * 1024
"""How many bytes of overwritten or deleted file contents may collect in memory before they go to the database.

These contents are kept so that users can restore older versions of files.
"""

BACKLOG_BYTES: Final = 8 * 1024 * 1024
"""If this much collects while the database is busy, bulk data should leave the journal's room to small writes."""

QUIET_S: Final = 5.0
"""Memory goes back to the system once little has changed for this long."""

COMMIT_WAIT_S: Final = 1.0
"""How long a checkpoint waits for a large removal to be committed, which saves writing it to the overlay."""


class Disk:
    """Persists a replica's changes in the background: first to a write-ahead journal, later to the SQLite database."""

    def __init__(self, path: Path, new_copy: bytes) -> None:
        """Open or create the replica's database and journal. Raise MachineError if they are unusable.

        `new_copy` is the unique id to give a newly created database.
        """
        self.path: Final = path
        self.error = ""
        """The error message of the failing disk writes; empty while the disk works."""
        self._is_io_error = False
        self._database = Database(path)
        self.conflict_copies = self._database.conflict_copies
        self.secret_paths = self._database.secret_paths
        self._is_wiping = False
        """While set, changes bypass the journal."""
        self.loaded = _run_at_low_priority(self._database.load, new_copy)
        self.view: Final = CommittedView(self.loaded.state, self.loaded.overlay)
        """The committed part of the loaded state. The replica advances it."""
        self._commit_point = CommitPointFile(path, self.loaded.copy)
        self._overlay_version = self.view.version
        """The committed version to which the database's overlay leads."""
        self._has_overlay = self.loaded.overlay is not None
        self._sync_wanted = trio.Event()
        self._undone: deque[tuple[int, int]] = deque(maxlen=UNDONE_MAX)
        self._worker = DiskWorker()
        try:
            self._journal = Journal(path, self.loaded.copy, self._worker)
        except OSError as error:
            raise self._database.failure(error) from error
        self._version = self.loaded.state.version
        """The number of the last file system change that is on disk, in the journal or in the database."""
        self._checkpointed = self.loaded.state.version
        """The number of the last file system change that has been written to the database."""
        self._journaled = Unwritten()
        """The changes that are in the journal but have not been written to the database yet."""
        self._digest = b""
        """The checksum of the file system as of the last change written to disk."""
        self._in_flight: Unwritten | None = None
        """The batch of changes that is being written to disk; None if no write is in progress."""
        self._is_appending = False
        """Whether `_in_flight` is on its way to the journal."""
        self._write_began_at = 0.0
        self._write_ended_at = 0.0
        self._last_write_s = 0.0
        # To save time, `announce` starts the write early. The result of each operation follows through `put`.
        self._announced = 0
        """The number of file operations whose journal write has started, but which are not yet applied in memory."""
        self._next = Unwritten()
        """The changes that are queued for the next disk write."""
        self._on_written: Callable[[Unwritten], None] = lambda _: None
        self._journal_refused = trio.Event()
        """An event that wakes the task that writes file changes straight to the database.

        Changes normally go to the write-ahead journal first. The event is set when that is impossible, for example
        because the journal is full or its write has failed.
        """
        self._checkpoint_wanted = trio.Event()
        self._database_written = trio.Event()
        self._database_lock = trio.Lock()
        """Serializes access to the database."""
        self._is_database_busy = False
        self._replaced_bytes = 0
        """The sum of `replaced_bytes` over all batches."""
        self.on_relief: Callable[[], None] = lambda: None
        """Called when `is_backlogged` has become false."""
        self.lost_up_to = 0
        """The file system version that this replica must reach again after losing writes; 0 if none were lost.

        It is set at startup if records are missing from the middle of the write-ahead journal.
        """
        self._replay_journal(self.loaded)
        self._periods = ClockPeriods(self._version, self._database.latest_change_ns)
        self._dated_version = self._version
        self._observed_ns = 0
        self._date_ns()
        self._periods.take_over(read_boot(), self._database.periods_at_start)

    def _date_ns(self) -> int:
        """Return the date for the changes since the last call."""
        date_ns = time.time_ns()
        # A date this close to the last one cannot hide a step.
        if abs(date_ns - self._observed_ns) > 1_000_000_000:
            self._observed_ns = date_ns
            self._periods.observe(date_ns, clock(), self._dated_version)
        self._dated_version = self.loaded.state.version
        return date_ns

    async def _follow_clock(self) -> None:
        while True:
            await self._correct_dates()
            await trio.sleep(CLOCK_CHECK_S)

    async def _correct_dates(self) -> None:
        self._date_ns()
        due = self._periods.due()
        if not (due or self._periods.has_stepped):
            return
        self._periods.has_stepped = False
        periods = self._periods.hand_over(read_boot(), self._dated_version)
        try:
            stored = await self.ask(Database.redate, periods, due)
        except OSError:
            self._periods.has_stepped = True
            return
        for redating in stored:
            self._periods.note_stored(redating)

    def _replay_journal(self, loaded: Loaded) -> None:
        """At startup, reapply the operations that are in the journal but not yet in the database.

        If a record in the middle of the journal is missing, stop there and note that this replica has lost writes.
        """
        # A crash can damage only the last record, which was not acknowledged yet. A gap before that means that
        # acknowledged writes were lost. The gap is found again at each start until the replica has caught up.
        state, replayed = loaded.state, Unwritten()
        self.view.restore(self._commit_point.version)
        try:
            batches = self._journal.batches(state.version, loaded.promised)
            for batch in batches:
                if batch.promise is not None and batch.promise.epoch > self.loaded.promised:
                    self.loaded = replace(loaded, promised=batch.promise.epoch, store=batch.promise.store)
                    replayed.promise = batch.promise
            for batch in batches:
                if batch.before < state.version:
                    continue
                follows = not self._database.has_digest or batch.digest in (b"", state.digest())
                if batch.before != state.version or not follows:
                    self.lost_up_to = batches[-1].before + 1
                    break
                for cause in batch.causes:
                    effect = _repeat(state, cause)
                    changes = effect.changes
                    self.secret_paths.follow(state.tree, changes)
                    replayed.add(effect, batch.time_ns, loaded.ctimes)
                    self.view.applied(changes)
                    self.view.restore(state.version if loaded.overlay is None else self._commit_point.version)
                    if self.view.is_current:
                        loaded.ctimes.committed(changes, is_last=True)
        except (BadPacket, OSError) as error:
            raise self._database.failure(error) from error
        self._version, self._digest = state.version, state.digest()
        if replayed:
            replayed.digest = self._digest
            self._add_overlay(replayed)
            try:
                self._database.write(replayed, time.time_ns())
            except OSError:
                # The disk may be full. The journal still holds what the database lacks.
                self._journaled = replayed
                self._checkpoint_wanted.set()
                return
        self._journal.settle(self._journal.written)
        self._checkpointed, self._overlay_version = state.version, self.view.version

    @property
    def has_current_format(self) -> bool:
        """Whether `Database.migrate` has nothing to do."""
        return self._database.has_current_format

    @property
    def is_backlogged(self) -> bool:
        """Whether the database lags so far behind the journal that bulk data should wait."""
        return self._is_database_busy and self._journaled.size_bytes > BACKLOG_BYTES

    @property
    def write_s(self) -> float:
        """The disk's current write latency in seconds, for health checks.

        This is the duration of the last finished write or of the write in progress, whichever is longer. A write that
        finished more than WRITE_REPORTED_S seconds ago is ignored.
        """
        now = time.monotonic()
        finished_s = self._last_write_s if now - self._write_ended_at < WRITE_REPORTED_S else 0.0
        running_s = 0.0 if self._in_flight is None else now - self._write_began_at
        return max(finished_s, running_s)

    def report(self, *, behind: bool) -> Report:
        """Return this replica's health report: its saved version, and its disk's error, write latency and free space.

        `behind` says whether the replica is still catching up with the others.
        """
        error, free_bytes, fault = self.error, 0, ""
        try:
            found = os.statvfs(self.path.parent)
            # Some file systems, such as ramfs, report no size.
            free_bytes = found.f_bavail * found.f_frsize if found.f_blocks else sys.maxsize
            if found.f_flag & os.ST_RDONLY:
                fault = "read_only"
            elif found.f_files and not found.f_favail:
                fault = "no_inodes"
        except OSError as failure:
            error = error or str(failure)
        # The open files go on working after they have been removed or protected.
        for path in (self.path.parent, self.path, *self._journal.paths):
            if not fault and not os.access(path, os.R_OK | os.W_OK):
                fault = "unwritable" if os.path.exists(path) else "missing"
        if self.error and self._is_io_error:
            fault = "io_error"
        directory = (fault or error) and str(self.path.absolute().parent)
        return Report(self._version, behind, error, round(self.write_s * 1e6), free_bytes, fault, directory)

    def preallocate_journal(self) -> None:
        """Preallocate the journal. Call this before `run`."""
        self._journal.lengthen()

    def close(self) -> None:
        """Flush the journaled changes to the database, then close the journal and the database."""
        # Nothing is lost without this call, but the next start must replay the journal.
        self._worker.close()
        if self._is_appending and not self._announced:
            self._note_journaled()
        self._commit_point.close()
        self._renew_overlay()
        if self._journaled:
            self._add_overlay(self._journaled)
            with suppress(OSError):
                self._database.write(self._journaled, time.time_ns())
        self._date_ns()
        periods = self._periods.hand_over(read_boot(), self._version)
        if periods:
            with suppress(OSError):
                self._database.redate(periods, self._periods.due())
        self._journal.close()
        self._database.close()

    def announce(self, causes: Sequence[OperationRecord]) -> None:
        """Start writing the given file operations to the journal early, before they are applied in memory.

        This optimization is skipped if other disk writes are running or queued. Either way, the caller must then apply
        each operation and save its changes as usual, with this object's `put` method.
        """
        # Starting early lets the disk write overlap with applying the operations.
        if not causes or self._in_flight is not None or self._next:
            return
        self._write_began_at = time.monotonic()
        if self._append(causes):
            self._in_flight, self._announced = Unwritten(), len(causes)

    def put(self, effect: Store | Promise) -> None:
        """Queue a change of the replica's persistent state for the next disk write, which `begin` starts."""
        if isinstance(effect, Store) and effect.changes.entries:
            self.secret_paths.follow(self.loaded.state.tree, effect.changes)
        if not self._announced:
            if isinstance(effect, Store) and effect.changes.is_transfer:
                self._begin_transfer(effect.changes)
            self._next.add(effect, self._date_ns(), self.loaded.ctimes)
            return
        assert self._in_flight is not None
        self._in_flight.add(effect, self._date_ns(), self.loaded.ctimes)
        self._announced -= 1
        if not self._announced:
            self._in_flight.digest = self.loaded.state.digest()

    def _begin_transfer(self, changes: Stored) -> None:
        # Once the transfer is committed, the view no longer knows what it has undone in the batches before it.
        self._add_overlay(self._journaled)
        if self._in_flight is not None:
            self._add_overlay(self._in_flight)
        after, upto = max(changes.undone[0], self.view.version), changes.undone[1]
        if after < upto:
            self._next.undone.append((after, upto))
            self._undone.append((after, upto))

    def _add_overlay(self, batch: Unwritten) -> None:
        if batch.overlay is None and batch.version is not None:
            batch.overlay = self.view.overlay_for(batch.version)

    def _renew_overlay(self) -> bool:
        """Queue a new overlay if a part of what the saved one hides is committed now. A restart shows all or none."""
        is_outdated = self._overlay_version < self.view.version < self._checkpointed
        if is_outdated and self._journaled.version is None:
            self._journaled.version = self._checkpointed
        return is_outdated

    async def _keep_commit_point(self) -> None:
        while True:
            with trio.move_on_at(next_tick(SYNC_EVERY_S)):
                await self._sync_wanted.wait()
            self._sync_wanted = trio.Event()
            await self._commit_point.sync()
            async with self._database_lock:
                if self._renew_overlay():
                    self._checkpoint_wanted.set()

    def was_committed(self, version: int) -> bool:
        """Return whether a version from the history may be shown. The database can lag behind a state transfer."""
        return version <= self.view.version and not any(after < version <= upto for after, upto in self._undone)

    def committed(self, changes: Stored) -> None:
        """Note that the view has begun to show `changes`."""
        self.loaded.ctimes.committed(changes, is_last=self.view.is_current)

    def save_commit_point(self) -> None:
        """Let the next start show what the view shows now, as far as this disk has it."""
        # A version of a later epoch says nothing about the changes on disk, and must not replace one that does.
        if epoch_of(self.view.version) <= self._version:
            if epoch_of(self.view.version) > self._commit_point.version:
                # A new epoch may begin with a state transfer, which must not stay hidden after a power cut.
                self._sync_wanted.set()
            self._commit_point.raise_to(self.view.version)

    def begin(self) -> None:
        """Start writing all queued changes to disk as one batch. If a write is in progress, they follow when it
        ends.
        """
        if self._in_flight is None and self._next:
            batch, self._next = self._next, Unwritten()
            batch.digest = self.loaded.state.digest()
            self._in_flight, self._write_began_at = batch, time.monotonic()
            if batch.causes is None or not self._append(batch.causes, batch.promise):
                self._journal_refused.set()

    async def ask[T](self, question: Callable[..., T], *arguments: object) -> T:
        """Run a database query in a worker thread, and return the result. `question` is a `Database` method.

        All journaled changes are written to the database first. Raise OSError if the disk fails.
        """
        async with self._database_lock:
            await self._checkpoint()
            return await self._use_database(partial(question, self._database, *arguments), essential=False)

    async def wipe_journal(self, version: int) -> None:
        """Move all changes up to at least `version` to the database, and overwrite the journal. May raise OSError."""
        # A gap in the journal is the evidence of lost writes.
        while self._version < max(version, self.lost_up_to):
            await trio.sleep(WIPE_POLL_S)
        self._is_wiping = True
        try:
            last_batch = self._in_flight
            while last_batch is not None and self._in_flight is last_batch:
                await trio.sleep(WIPE_POLL_S)
            async with self._database_lock:
                if self._journaled.version is None:
                    # The saved overlay can hold older contents too.
                    self._journaled.version = self._checkpointed
                await self._checkpoint()
                await self._use_database(self._journal.wipe, essential=False)
        finally:
            self._is_wiping = False

    async def _use_database[T](self, work: Callable[[], T], *, essential: bool) -> T:
        self._is_database_busy = True
        try:
            return await in_thread(work, essential=essential)
        except MemoryError as error:
            SHORTAGES.explain(error)
            raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM)) from error
        finally:
            was_backlogged, self._is_database_busy = self.is_backlogged, False
            if was_backlogged:
                self.on_relief()

    async def run(
        self, readiness: Readiness, written: Callable[[Unwritten], None], log: Callable[[str, str], None]
    ) -> None:
        """Run the background disk writes until cancelled.

        The callback `written` receives each batch of changes, in order, once the batch is durable. `readiness` watches
        the file descriptor that signals a finished journal write.
        """
        self._on_written = written
        readiness.register(self._worker.bell, self._on_journal_write)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._checkpoint_in_background)
                nursery.start_soon(self._follow_clock)
                nursery.start_soon(self._prune_periodically, log)
                nursery.start_soon(self._cut_history)
                nursery.start_soon(self._keep_commit_point)
                nursery.start_soon(self._release_memory)
                while True:
                    await self._journal_refused.wait()
                    self._journal_refused = trio.Event()
                    # The database may still have room.
                    await self._write(log)
                    self._finish()
        finally:
            readiness.unregister(self._worker.bell)

    def _append(self, causes: Sequence[OperationRecord | EpochStart], promise: Promise | None = None) -> bool:
        """Start appending a batch to the journal. Return False if it has to go to the database instead."""
        batch = Batch(self._version, time.time_ns(), self._digest, tuple(causes), promise)
        if self._is_wiping:
            return False
        # A replay would stop at the gap.
        if self._version < self.lost_up_to:
            return False
        # The first round brings the first overlay, without which a replay takes all for committed.
        if batch.is_of_a_round and not self._has_overlay:
            return False
        self._is_appending = self._journal.begin(batch)
        return self._is_appending

    def _on_journal_write(self) -> None:
        """Handle the completion or failure of a journal write."""
        self._is_appending = False
        try:
            self._journal.end()
        except OSError:
            self._journal_refused.set()
            return
        before = self._version
        batch = self._note_journaled()
        is_round = batch.promise is not None or epoch_of(self._version) > before
        if is_round or self._journal.needs_checkpoint or self._journaled.replaced_bytes > REPLACED_BYTES:
            self._checkpoint_wanted.set()
        self._finish()

    def _note_journaled(self) -> Unwritten:
        """Add the current batch to what the next checkpoint writes, and return it."""
        batch = self._in_flight
        assert batch is not None
        if batch.version is not None:
            self._version = batch.version
        self._journaled.follow(batch)
        return batch

    def _finish(self) -> None:
        """Tell the replica that the current batch of changes is on disk, and start writing the next batch."""
        batch, self._in_flight = self._in_flight, None
        assert batch is not None
        self._write_ended_at = time.monotonic()
        self._last_write_s = self._write_ended_at - self._write_began_at
        self._digest = batch.digest
        self._replaced_bytes += batch.replaced_bytes
        self._on_written(batch)
        self.save_commit_point()
        self.begin()

    async def _write(self, log: Callable[[str, str], None]) -> None:
        """Write the current batch of changes directly to the database, retrying until that succeeds."""
        assert self._in_flight is not None
        self._journaled.follow(self._in_flight)
        while True:
            try:
                async with self._database_lock:
                    await self._checkpoint()
                break
            except OSError as error:
                if not self.error:
                    log(
                        "error",
                        f"cannot write the shared files to disk: {error}; this node will retry, "
                        "and the other nodes keep saving their own replicas",
                    )
                self.error = str(error)
                self._is_io_error = getattr(error.__cause__, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_IOERR
            await trio.sleep(AGAIN_S)
            more, self._next = self._next, Unwritten()
            more.digest = self.loaded.state.digest()
            self._journaled.follow(more)
            self._in_flight.follow(more)
        self._version = self._checkpointed
        if self.error:
            self.error = ""
            log("notice", "the disk is writable again: this node has resumed saving the shared files")

    async def _checkpoint(self) -> None:
        """Write the journaled changes to the database. The caller must hold the database lock.

        On failure, raise OSError and leave the database unchanged.
        """
        journaled, self._journaled = self._journaled, Unwritten()
        if not journaled:
            return
        self._add_overlay(journaled)
        written = self._journal.written
        try:
            await self._use_database(partial(self._move, journaled, self._journal.overgrown()), essential=True)
        except BaseException:
            journaled.follow(self._journaled)
            self._journaled = journaled
            raise
        self._journal.settle(written)
        self._database_written.set()
        if journaled.version is not None:
            assert journaled.overlay is not None
            self._has_overlay = True
            self._checkpointed, self._overlay_version = journaled.version, journaled.overlay.version

    def _move(self, journaled: Unwritten, overgrown: list[int]) -> None:
        self._database.write(journaled, time.time_ns())
        self._journal.shorten(overgrown)

    async def _checkpoint_in_background(self) -> None:
        """Update the database in the background, before the journal fills up."""
        while True:
            await self._checkpoint_wanted.wait()
            with trio.move_on_after(COMMIT_WAIT_S):
                while self.view.tree.removals:
                    await trio.sleep(COMMIT_WAIT_S / 50)
            self._checkpoint_wanted = trio.Event()
            try:
                async with self._database_lock:
                    await self._checkpoint()
            except OSError:
                # The error is logged only when it blocks changes.
                await trio.sleep(AGAIN_S)
                self._checkpoint_wanted.set()

    async def _cut_history(self) -> None:
        """Shorten a full undo log in portions, between which checkpoints, queries and a stop get their turn."""
        while True:
            self._database_written = trio.Event()
            with suppress(OSError):
                while self._database.is_cutting_history:
                    await self._cut_for_a_turn()
            await self._database_written.wait()

    async def _cut_for_a_turn(self) -> None:
        asked_at = trio.current_time()
        async with self._database_lock:
            # To keep up with ceaseless checkpoints, a turn is as long as the wait for it.
            waited_s = trio.current_time() - asked_at
            deadline = trio.current_time() + min(waited_s, CUT_TURN_S)
            while self._database.is_cutting_history:
                await self._use_database(self._database.cut_history, essential=True)
                if trio.current_time() >= deadline:
                    break

    async def _release_memory(self) -> None:
        """Free what large changes have left in memory."""
        seen = swept = released = 0
        while True:
            await trio.sleep(QUIET_S)
            before, seen = seen, self._replaced_bytes
            if seen - swept > BACKLOG_BYTES:
                swept = seen
                for _ in self.loaded.ctimes.sweep(self._exists):
                    await trio.lowlevel.checkpoint()
            if seen - released > BACKLOG_BYTES > seen - before and not self._is_database_busy:
                released = seen
                with suppress(OSError):
                    await self.ask(Database.release_memory)
                await in_thread(trim_heap)

    def _exists(self, ident: int) -> bool:
        return self.loaded.state.tree.get(ident) is not None or self.view.tree.get(ident) is not None

    async def _prune_periodically(self, log: Callable[[str, str], None]) -> None:
        while True:
            with suppress(OSError):
                deleted = await self.ask(Database.tidy, time.time_ns())
                if deleted:
                    log("info", deleted)
            await trio.sleep(PRUNE_INTERVAL_S)


def _repeat(state: State, cause: OperationRecord | EpochStart) -> Store:
    """Apply a part of a journal record to `state` again."""
    if isinstance(cause, OperationRecord):
        operation = decode_operation(cause.operation)
        _, changes = state.apply(cause.life, cause.number, cause.time_ns, operation, cause.rules)
        return Store(changes, cause)
    items = {name: value for name, value in (state.items() | cause.items).items() if value is not None}
    return Store(state.load_items(cause.version, items))


def _run_at_low_priority[T](work: Callable[..., T], *arguments: object) -> T:
    """Run `work` in a low-priority thread, and return its result."""
    # A long database load must not take the CPU from the totemd daemon, which would then forward the token late.
    done = Future[T]()

    def run() -> None:
        with suppress(OSError):
            # This affects only the current thread, which matters because it cannot be undone.
            os.nice(STARTUP_NICE)
        try:
            done.set_result(work(*arguments))
        except BaseException as error:
            done.set_exception(error)

    thread = Thread(target=run, name="start", daemon=True)
    thread.start()
    thread.join()
    return done.result()
