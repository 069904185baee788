"""Verifies that all replicas of the shared files are identical, in memory and on disk.

A node starts a verification by acquiring a reserved cluster lock. All replicas see that lock granted at the same point
in the total order, check their data as of that point, and publish their results. Corruption in memory is repaired from
disk and vice versa. Checksums computed at write time tell which copy is correct.
"""

from collections.abc import Iterator, Sequence
from typing import Final

import msgpack
import trio

from totemd.files.core.entry import Entry
from totemd.files.core.errors import FileError
from totemd.files.core.locks import STORED
from totemd.files.core.round import REASONS
from totemd.files.core.state import Stored
from totemd.files.core.tree import digest_of
from totemd.files.store.database import Database
from totemd.files.store.store import FileStore
from totemd.record import record

LOCK: Final = "totemd/verify"
VALUE: Final = "totemd/verified"
"""The key under which each node publishes its verification result to the other nodes."""

LEASE_MS: Final = 600_000

AGAIN_S: Final = 0.05
"""Seconds between checks of whether all replicas have published their verification results."""

PART: Final = 500
"""The number of files that are verified at a time, before other tasks get a turn at the CPU and the disk."""


@record
class Finding:
    """The result of checking one node's replica of the shared files for corruption.

    - `digest`: a hash of the whole replica, for comparison between nodes.
    - `mended`: the number of entries that were repaired.
    - `problem`: a description of the damage that remains in memory or on disk; "" if there is none.
    """

    # The id is the fencing token of the cluster lock that was taken to start the verification.
    token: int
    """The id of the verification run that produced this result. It is unrelated to the Totem token."""
    version: int
    digest: bytes
    problem: str
    mended: int = 0

    def encode(self) -> bytes:
        """Serialize the verification result, to publish it to the other nodes."""
        packed: bytes = msgpack.packb([self.token, self.version, self.digest, self.problem, self.mended])
        return packed


def finding_from(value: bytes) -> Finding | None:
    """Decode the result that a node published after checking its replica for corruption.

    Return None if `value` is malformed.
    """
    try:
        fields = msgpack.unpackb(value)
    except ValueError, TypeError:
        return None
    match fields:
        case [int(token), int(version), bytes(digest), str(problem), int(repaired)]:
            return Finding(token, version, digest, problem, repaired)
        case _:
            return None


class Verification:
    """Checks and repairs this node's replica whenever any node requests a verification, and publishes the result."""

    def __init__(self, store: FileStore) -> None:
        self._store = store
        self._requested = trio.Event()
        self._finding = Finding(0, 0, b"", "")
        self._buckets: Sequence[tuple[Entry, ...]] = ()
        self._digests: Sequence[int] = ()
        store.followers.append(self._start_if_requested)

    def _start_if_requested(self, changes: Stored) -> None:
        """Start checking this replica for corruption if the just-applied `changes` include a request to do so.

        This method takes a snapshot of the files, which `run` then checks.
        """
        # The start signal is the grant of a reserved cluster lock. All replicas apply that grant at the same version,
        # so their snapshots are comparable.
        state = self._store.state
        lock = state.locks.get(LOCK) if STORED + LOCK in changes.items else None
        if lock is not None and lock.token != self._finding.token:
            self._finding = Finding(lock.token, state.version, state.digest(), "")
            self._buckets = [tuple(bucket.values()) for bucket in state.tree.buckets]
            self._digests = list(state.tree.digests)
            self._requested.set()

    async def run(self) -> None:
        """Check and repair this node's replica each time a verification is requested, until cancelled."""
        while True:
            await self._requested.wait()
            self._requested = trio.Event()
            found = self._finding
            # The next request may arrive during this check, with a snapshot of its own.
            buckets = self._buckets
            self._buckets = ()
            in_memory, problem = await self._check_memory(buckets, self._digests)
            on_disk = 0
            if not problem:
                on_disk, problem = await self._check_disk([one for bucket in buckets for one in bucket])
            del buckets
            if in_memory or on_disk:
                text = f"repaired corrupt entries: {in_memory} in memory, {on_disk} on disk"
                self._store.log("warning", text)
                self._store.notes.say("warning", text)
            finding = Finding(found.token, found.version, found.digest, problem, in_memory + on_disk)
            self._store.notes.set(VALUE, finding.encode())

    async def _check_memory(self, buckets: Sequence[tuple[Entry, ...]], digests: Sequence[int]) -> tuple[int, str]:
        """Find corrupt files and directories in memory, and repair them from disk.

        Each item of `buckets` is a group of entries, whose checksum must equal the corresponding item of `digests`.
        Return (the number of entries repaired, a description of any remaining problem).
        """
        repaired = checked = 0
        for bucket, (entries, digest) in enumerate(zip(buckets, digests, strict=True)):
            if digest_of(entries) != digest:
                try:
                    _, stored = await self._store.disk.ask(Database.entries, [one.ident for one in entries])
                except OSError as error:
                    return repaired, str(error)
                count = self._store.state.tree.mend(bucket, stored)
                if not count:
                    return repaired, "some files or directories of this replica are corrupt both in memory and on disk"
                repaired += count
            checked += len(entries)
            if checked >= PART:
                checked = 0
                await trio.lowlevel.checkpoint()
        return repaired, ""

    async def _check_disk(self, entries: Sequence[Entry]) -> tuple[int, str]:
        """Find corrupt files and directories in the database, and repair them from the in-memory copies `entries`.

        Return (the number repaired, a description of any remaining problem).
        """
        repaired = 0
        for part in _parts(entries):
            try:
                wrong = await self._wrong_on_disk(part)
                if wrong:
                    await self._store.disk.ask(self._mend_unchanged, wrong)
                    repaired += len(wrong)
                    wrong = await self._wrong_on_disk(wrong)
            except OSError as error:
                return repaired, str(error)
            if wrong:
                return repaired, f"corrupt entries on disk: {len(wrong)}"
        return repaired, ""

    def _mend_unchanged(self, database: Database, entries: Sequence[Entry]) -> None:
        """Repair the entries that are still current. Runs in the database's thread, so later changes follow it."""
        # While this call has waited for its turn, the database may have received a newer version or a removal.
        tree = self._store.state.tree
        database.mend([entry for entry in entries if tree.get(entry.ident) is entry])

    async def _wrong_on_disk(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Compare the in-memory files and directories `entries` with the database, and return the mismatches.

        An entry is skipped if it has changed since the corruption check began, or has not been written to disk yet.
        """
        tree = self._store.state.tree
        version, stored = await self._store.disk.ask(Database.entries, [one.ident for one in entries])
        return [
            entry
            for entry in entries
            if entry.version <= version and tree.get(entry.ident) is entry and stored.get(entry.ident) != entry
        ]


def _parts(entries: Sequence[Entry]) -> Iterator[Sequence[Entry]]:
    return (entries[start : start + PART] for start in range(0, len(entries), PART))


async def findings(store: FileStore, token: int, timeout_s: float) -> dict[int, Finding | None]:
    """Wait for each connected replica's result of the verification whose id is `token`.

    Return the results by node id, with None for a node that does not answer within `timeout_s`.
    """
    found: dict[int, Finding | None] = {}
    with trio.move_on_after(timeout_s):
        while True:
            if store.replica is None:
                raise FileError("no_quorum", REASONS["apart"])
            values = store.notes.values()
            here = {nodeid: finding_from(values.get(nodeid, {}).get(VALUE, b"")) for nodeid, _ in store.replica.members}
            found = {nodeid: one if one is not None and one.token == token else None for nodeid, one in here.items()}
            if all(found.values()):
                break
            await trio.sleep(AGAIN_S)
    return found
