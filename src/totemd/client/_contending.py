"""Background IO for a process that competes to run a service or to lead an election.

The process polls totemd for this node's quorum, and watches the shared file that names the winner.

All times are those of `clock`, which is not slewed, and keeps running while the host is suspended.
"""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import PurePosixPath
from typing import Final, NoReturn

import anyio
from anyio.abc import TaskGroup

from totemd import __version__
from totemd.client import requests
from totemd.client._address import address
from totemd.client._async import Client, connected, open_client
from totemd.client._files_async import AsyncFiles
from totemd.client.errors import ConnectionLost, ProtocolError, Refused, TotemdClientError
from totemd.client.files import TOTEMD_FILES, FileChange, FileEntry
from totemd.host.clock import clock, next_multiple
from totemd.ownership.rules import RETRY_S, Done, LeaseState
from totemd.ownership.runners import RUNNER_ENTRY, RUNNER_VERSION_ENTRY
from totemd.releases import PREVIOUS, is_too_old

STATE_FILE_BYTES_MAX: Final = 1 << 20
"""The largest shared file that `Follower` reads. To limit memory use, it reports larger files as empty."""
REREAD_BYTES_MAX: Final = 16 << 20
"""The largest tree that is read in one piece if it has changed while its files were fetched."""

CONCURRENT_MAX: Final = 32
"""The limit for concurrent reads, and that for writes. The store takes 64 requests of one client at a time."""
ENTRY_RETRY_S: Final = 5.0
CATCH_UP_ROUNDS: Final = 8
"""How often `Follower` fetches the files that have changed meanwhile, before it reads the whole tree instead."""
CHANGED_FILES_MAX: Final = 4096
COSTLY_S: Final = 0.01
"""After a read whose result took longer to process, `Follower` rests, so that the next covers more changes."""
REST_MAX_S: Final = 0.6

type Socket = str | os.PathLike[str] | None
type Failed = Callable[[TotemdClientError], object]
"""A callback for each error that is followed by a retry. It may raise an exception to give up."""


async def poll_lease(
    socket: Socket,
    prefix: bytes,
    instance: str,
    interval: Callable[[], float],
    timeout_s: float,
    polled: Callable[[LeaseState, float, float], object],
    failed: Failed = lambda error: None,
    entry: Callable[[], bytes] | None = None,
    marks: Callable[[], int] = int,
) -> NoReturn:
    """Poll totemd for this node's quorum and for the candidates of a service or election, until cancelled.

    This process registers as a candidate by joining the cpg group `prefix` + `instance`. It reconnects as needed.

    - `instance` is this process's unique id.
    - `interval()` returns the number of seconds between polls. They fall on its multiples on the event loop's
      clock, so that other periodic work can share their wake-ups.
    - `timeout_s` is how long totemd waits for the next poll before it closes the connection.
    - `polled(reply, sent_at, now)` is called after each poll.
    - `failed(error)` is called after each error. If that ends the connection, `polled` first gets an empty reply, so
      that the caller stops relying on the last successful poll.
    - `entry()` returns the value of a runner's entry in the member record, and `marks()` its marks for shutdowns.
    """
    while True:
        try:
            async with (
                open_client(socket, name="contender") as client,
                _announcing(client, entry, failed) as compare_entry,
            ):
                # Closing the connection leaves the group, without the wait for a reply that `join` has at its end.
                await client._persist(requests.cpg_join(prefix + instance.encode()))
                lease = LeaseState()
                polls = _Polls(prefix, instance, timeout_s)
                while True:
                    compare_entry()
                    sent_at, own = clock(), None if lease.marks is None else marks()
                    lease = await client._persist(polls.request(own))
                    polled(lease, sent_at, clock())
                    if lease.present is None:
                        await anyio.sleep(min(interval(), RETRY_S))
                    else:
                        await anyio.sleep_until(next_multiple(anyio.current_time(), interval()))
        except TotemdClientError as error:
            polled(LeaseState(), clock(), clock())
            failed(error)
        await anyio.sleep(RETRY_S)


class _Polls:
    """Makes the requests of one connection. Nearly every reply repeats the last, and is then not decoded again."""

    def __init__(self, prefix: bytes, instance: str, timeout_s: float) -> None:
        self._make = partial(requests.lease_poll, prefix, instance, timeout_s)
        self._last: tuple[object, LeaseState] | None = None

    def request(self, marks: int | None) -> requests.Request[LeaseState]:
        plain = self._make(marks)

        def decode(reply: object) -> LeaseState:
            if self._last is None or reply != self._last[0]:
                self._last = reply, plain.decode(reply)
            return self._last[1]

        return requests.Request(plain.do, plain.arguments, decode)


@asynccontextmanager
async def _announcing(
    client: Client, entry: Callable[[], bytes] | None, failed: Failed
) -> AsyncIterator[Callable[[], None]]:
    """Set a runner's entries before it joins its group, or it would count as too old.

    Then keep them up to date in a task of its own, because a change waits for the ring, and a poll must not.
    Yield a function that wakes this task if `entry()` has changed.
    """
    if entry is None:
        yield lambda: None
        return
    if is_too_old(client.welcome.version):
        raise ProtocolError(f"the running totemd is older than release {PREVIOUS}: upgrade and restart it")
    published: dict[str, bytes] = {}
    outdated = anyio.Event()

    def compare_entry() -> None:
        if entry() != published.get(RUNNER_ENTRY):
            outdated.set()

    async def publish() -> bool:
        """Set the entries that have changed. Return False if the daemon refuses one, as when the record is full."""
        for name, value in ((RUNNER_VERSION_ENTRY, __version__.encode()), (RUNNER_ENTRY, entry())):
            if value == published.get(name):
                continue
            try:
                await client.call(requests.member_entry_set(name, value))
                published[name] = value
            except Refused as refusal:
                failed(refusal)
                # Outdated signals must not stay.
                published.pop(name, None)
                with suppress(Refused):
                    await client.call(requests.member_entry_set(name, None))
                return False
        return True

    async def keep_publishing() -> None:
        nonlocal outdated
        with suppress(TotemdClientError):
            while True:
                outdated = anyio.Event()
                if await publish():
                    await outdated.wait()
                else:
                    await anyio.sleep(ENTRY_RETRY_S)

    await publish()
    failure = None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(keep_publishing)
        try:
            yield compare_entry
        except Exception as error:
            # The task group would wrap it.
            failure = error
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def _for_each[T](items: Sequence[T], request: Callable[[T], Awaitable[None]]) -> None:
    """Make a request for each item, several at a time, because round trips are slow on a busy host.

    Raise the first error, once the other requests have ended.
    """
    remaining = iter(items)
    errors: list[TotemdClientError] = []

    async def work() -> None:
        try:
            for item in remaining:
                await request(item)
        except TotemdClientError as error:
            errors.append(error)

    if items:
        async with anyio.create_task_group() as tasks:
            for _ in items[:CONCURRENT_MAX]:
                tasks.start_soon(work)
    if errors:
        raise errors[0]


class Follower:
    """Watches the shared files that record who leads an election or runs a highly available service.

    Candidates also use this class to claim such a role, by updating the role's file with compare-and-swap.
    """

    def __init__(
        self,
        socket: Socket,
        path: str,
        observe: Callable[[Mapping[str, tuple[int, bytes]], float, float], object],
        failed: Failed = lambda error: None,
        trusted: Callable[[Sequence[FileEntry]], Sequence[FileEntry]] = lambda entries: entries,
        name: str = "contender",
        role: str = "",
        prepare: Callable[[Mapping[str, tuple[int, bytes]]], Awaitable[None]] | None = None,
    ) -> None:
        """Prepare to watch the shared files at or below `path`, and to reread them whenever they may have changed.

        `observe(files, started, now)` is called after each read. `files` maps each path to (version, content), and
        `started` is the time at which the read began.

        `failed(error)` is called when connecting, reading or writing fails unexpectedly.

        `trusted(entries)` filters the directory listing. Files that the filter omits are reported with empty content.

        `name` and `role` go into the hello.

        `prepare(files)` precedes each `observe`, for work that takes too long without a pause. It is not cancelled.
        """
        self._prepare = prepare
        self._name = name
        self._role = role
        # Only a writable replica is read, since any other may be outdated.
        self._socket = address(socket, TOTEMD_FILES)
        self._path = path
        self._observe = observe
        self._failed = failed
        self._trusted = trusted
        self._store: AsyncFiles | None = None
        self._tasks: TaskGroup | None = None
        self._outdated = anyio.Event()
        self._writers = anyio.Semaphore(CONCURRENT_MAX)
        self._cache: dict[str, FileEntry] = {}
        self._files: dict[str, tuple[int, bytes]] = {}
        """The result of the last read."""
        self._directories: dict[str, FileEntry] = {}
        self._rewritten: set[str] | None = None
        """The files to fetch again; None if anything may have changed."""
        self._reported_version = 0
        """All changes up to this version are in `_files` or `_rewritten`."""

    async def run(self) -> None:
        """Watch the shared files for changes until cancelled, reconnecting to totemd-files as needed."""
        async with anyio.create_task_group() as self._tasks:
            while True:
                try:
                    client = AsyncFiles(self._socket, self._name, reconnect=False, role=self._role)
                    async with connected(client) as self._store:
                        await self._follow(self._store)
                except TotemdClientError as error:
                    self._failed(error)
                await anyio.sleep(RETRY_S)

    async def _follow(self, store: AsyncFiles) -> None:
        self._cache = {}
        self._rewritten = None
        self._reported_version = 0
        async with store.watch(self._path) as changes, anyio.create_task_group() as tasks:
            changes.listen(self._changed)
            tasks.start_soon(self._read_when_outdated, store)
            # With a listener, this only waits for the end of the connection.
            with suppress(TotemdClientError):
                await changes.next_event()
            tasks.cancel_scope.cancel()
        raise ConnectionLost("the connection to totemd-files has ended")

    def _changed(self, change: FileChange) -> None:
        if change.what == "put":
            self._note_rewritten(change.path)
        else:
            self._rewritten = None
        if change.ends_transaction:
            self._reported_version = max(self._reported_version, change.version)
            self._outdated.set()

    def _note_rewritten(self, path: str) -> None:
        if self._rewritten is None:
            return
        self._rewritten.add(path)
        if os.path.dirname(path) not in self._directories or len(self._rewritten) > CHANGED_FILES_MAX:
            self._rewritten = None

    async def _read_when_outdated(self, store: AsyncFiles) -> None:
        while True:
            self._outdated, read_at, found = anyio.Event(), clock(), None
            try:
                if (await store.status())["writable"]:
                    if not await self._read_changes(store):
                        self._files = await self._read(store)
                    found = dict(self._files)
            except TotemdClientError as error:
                # A file can disappear between the listing and its read.
                if not _is_missing(error):
                    self._failed(error)
            if found is None:
                self._rewritten = None
                await anyio.sleep(RETRY_S)
            else:
                began = clock()
                if self._prepare:
                    with anyio.CancelScope(shield=True):
                        await self._prepare(found)
                self._observe(found, read_at, clock())
                if (spent_s := clock() - began) > COSTLY_S:
                    await anyio.sleep(min(6 * spent_s, REST_MAX_S))
                await self._outdated.wait()

    async def _read_changes(self, store: AsyncFiles) -> bool:
        """Fetch only the rewritten files. Return whether that has given the tree as it was at one version."""
        fetched: dict[str, FileEntry] = {}

        async def fetch(path: str) -> None:
            fetched[path] = await store.get(path)

        for _ in range(CATCH_UP_ROUNDS):
            if self._rewritten is None:
                return False
            version = self._reported_version
            paths = sorted(self._rewritten)
            self._rewritten = set()
            await _for_each(paths, fetch)
            # A newer file may be half of a transaction, or an own write whose predecessors are yet to be reported.
            if all(entry.version <= version for entry in fetched.values()):
                return self._take(fetched)
        return False

    def _take(self, fetched: Mapping[str, FileEntry]) -> bool:
        usable = self._state_files([*self._directories.values(), *fetched.values()])
        if self._rewritten is None or {entry.path for entry in usable} != fetched.keys():
            return False
        for entry in usable:
            self._cache[entry.path] = entry
            self._files[entry.path] = entry.version, entry.data or b""
        return True

    async def _read(self, store: AsyncFiles) -> dict[str, tuple[int, bytes]]:
        self._rewritten = set()
        try:
            entries = [await store.stat(self._path)]
        except Refused as error:
            if _is_missing(error):
                return {}
            raise
        if entries[0].kind == "directory":
            entries += await store.list(self._path, whole=True)
        files = self._state_files(entries)
        self._cache = {
            entry.path: known
            for entry in files
            if (known := self._cache.get(entry.path)) and (known.ident, known.version) == (entry.ident, entry.version)
        }

        async def fetch(path: str) -> None:
            self._cache[path] = await store.get(path)

        await _for_each([entry.path for entry in files if entry.path not in self._cache], fetch)
        is_torn = len(entries) > 1 and any(self._cache[entry.path].version != entry.version for entry in files)
        if is_torn and sum(entry.size for entry in entries) <= REREAD_BYTES_MAX:
            # The cache would show half of a transaction. Another try could be overtaken in the same way.
            entries = list((await store.read_tree(self._path)).entries)
            self._cache = {entry.path: entry for entry in self._state_files(entries)}
        self._directories = {entry.path: entry for entry in entries if entry.kind == "directory"}
        listed = {entry.path: (entry.version, b"") for entry in entries if entry.kind != "directory"}
        return listed | {path: (entry.version, entry.data or b"") for path, entry in self._cache.items()}

    def _state_files(self, entries: Sequence[FileEntry]) -> list[FileEntry]:
        trusted = self._trusted(entries)
        return [entry for entry in trusted if entry.kind == "file" and entry.size <= STATE_FILE_BYTES_MAX]

    def write(self, path: str, data: bytes, if_version: int | None, done: Done) -> None:
        """Start writing a shared file in the background, and call `done` when the write ends.

        Missing directories are created. With `if_version`, the write succeeds only if the file still has that version.
        Afterwards, all files that this client watches are reread.
        """
        assert self._tasks is not None, "a write needs an earlier read"
        self._tasks.start_soon(self._write, path, data, if_version, done)

    async def _write(self, path: str, data: bytes, if_version: int | None, done: Done) -> None:
        assert self._store is not None
        version = 0
        try:
            async with self._writers:
                version = await _put(self._store, path, data, if_version)
        except TotemdClientError as error:
            if not (isinstance(error, Refused) and error.code in ("conflict", "exists")):
                self._failed(error)
        done(version, clock())
        self._note_rewritten(path)
        self._outdated.set()


async def _put(store: AsyncFiles, path: str, data: bytes, if_version: int | None) -> int:
    try:
        return await store.put(path, data, if_version=if_version, mode=0o644)
    except Refused as error:
        if if_version or not _is_missing(error):
            raise
    for parent in reversed(PurePosixPath(path).parents[:-1]):
        await store.make_directory(str(parent), may_exist=True, mode=0o755)
    return await store.put(path, data, if_version=if_version, mode=0o644)


def _is_missing(error: TotemdClientError) -> bool:
    return isinstance(error, Refused) and error.code == "not_found"
