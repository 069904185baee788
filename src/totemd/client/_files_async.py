"""The async client for totemd's replicated file system. It works with both asyncio and trio."""

import os
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any, Self

import anyio

from totemd.client import _plans, files
from totemd.client._address import Arrival, address
from totemd.client._async import BaseClient, Subscription, connected
from totemd.client._cache.asynchronous import AsyncCache, caching
from totemd.client._cache.subtree import STALE_AFTER_S
from totemd.client._files import connector
from totemd.client._locks.acquisition import NEW_NAME
from totemd.client._locks.asynchronous import AsyncLease, close, holding
from totemd.client._locks.keeper import Keeper
from totemd.client._methods import awaited
from totemd.client._plans import LEASE_S, Plan, Step, reply_timeout_s
from totemd.client._update import UPDATE_TIMEOUT_S, FileUpdate, Function, update
from totemd.client.errors import CannotConnect, ConnectionLost, NotSent
from totemd.client.files import TOTEMD_FILES, FileChange, FileEntry, FileTree, HeldLock, OldVersion
from totemd.client.records import DaemonRestarted
from totemd.client.requests import Request
from totemd.client.sockets import this_process


class AsyncWatch(Subscription[FileChange]):
    """An ordered stream of file changes. Iterate over it, or call `await next_event()`.

    The watch survives a restart of totemd-files: it then delivers either the missed changes, or a change of type `all`,
    which means that everything must be read again.
    """

    def __init__(self, client: AsyncFiles, path: str, since: int | None, *, stale: bool = False) -> None:
        super().__init__(client._backlog, files.watch(path, since=since, stale=stale))
        self._path = path

    def _begun(self, value: object) -> None:
        """Handle the server's confirmation that it has started watching for file changes.

        `value` holds the sequence number of the latest change. After a reconnect, the watch can resume from that
        number.
        """
        # Any missed changes arrived before this reply.
        self._resume_from(self._begin.decode(value))

    def _put(self, event: Any, cost_bytes: int) -> None:
        """Queue a file change received from the server, for the application to read. Called by the connection.

        The change's sequence number is saved so that watching can resume from there after a reconnect.
        """
        if not isinstance(event, DaemonRestarted):
            super()._put(event, cost_bytes)
            self._resume_from(event.version)

    def _resume_from(self, version: int) -> None:
        self._begin = files.unchecked(files.watch(self._path, since=version))


class AsyncFiles(BaseClient):
    """A client for the shared files, created by `open_files_async`. Rejected requests raise Refused.

    If the connection is lost, requests in flight raise ConnectionLost, and a write may or may not have been applied.
    Later requests wait for the client to reconnect.
    """

    def __init__(
        self, path: str | os.PathLike[str], name: str, *, reconnect: bool, role: str = "", checks_reads: bool = False
    ) -> None:
        """Without `checks_reads`, plain reads also work without quorum, as totemd's own programs need."""
        self._server = TOTEMD_FILES.for_client(role, checks_reads=checks_reads)
        super().__init__(path, name, reconnect=reconnect)
        self._keeper = Keeper(connector(path, name))

    def _own(self) -> AbstractAsyncContextManager[Self]:
        checks_reads = self._server.checks_reads
        return connected(type(self)(self._path, self._name, reconnect=self._reconnect, checks_reads=checks_reads))

    async def call[T](self, request: Request[T]) -> T:
        """Internal: send a request from `totemd.client.files` and return its reply."""
        if self._is_inherited():
            async with self._own() as own:
                return await own.call(request)
        timeout_s, connection = reply_timeout_s(request), self._connection
        if connection is None or connection.failure is not None:
            with anyio.move_on_after(timeout_s) as waiting:
                connection = await self._connected()
            if waiting.cancelled_caught or connection is None:
                raise NotSent(
                    f"{self._server.called} did not come back within {timeout_s:g} s: {request.do!r} was not sent"
                )
        return await connection.call(request, timeout_s=timeout_s)

    async def _run_plan[T](self, plan: Plan[T]) -> T:
        """Run an operation that needs several requests, such as a paged listing, and return its result."""
        if self._is_inherited():
            async with self._own() as own:
                return await own._run_plan(plan)
        return await _plans.run_async(plan, self._perform)

    async def _perform(self, step: Step) -> object:
        if isinstance(step, Request):
            return await self.call(step)
        assert isinstance(step, float)
        if self._failure is not None:
            # No attempt can help any more. The failure itself could be taken for the refusal of an earlier write.
            raise ConnectionLost(str(self._failure))
        await anyio.sleep(step)
        return None

    # These methods take their signatures and docstrings from `files`.
    status = awaited(files.status)
    stat = awaited(files.stat)
    get = awaited(files.get)
    change = awaited(files.change)
    put = awaited(files.put)
    make_directory = awaited(files.make_directory)
    make_link = awaited(files.make_link)
    remove = awaited(files.remove)
    rename = awaited(files.rename)
    set_rights = awaited(files.set_rights)
    set_secret = awaited(files.set_secret)
    barrier = awaited(files.barrier)
    outcome = awaited(files.outcome)
    old_versions = awaited(files.old_versions)
    old_content = awaited(files.old_content)
    set_limits = awaited(files.set_limits)
    verify = awaited(files.verify)
    log = awaited(files.log)
    values = awaited(files.values)
    set_value = awaited(files.set_value)

    async def list(
        self, path: str | int = "/", *, whole: bool = False, consistent: bool = False, stale: bool = False
    ) -> tuple[FileEntry, ...]:
        """Return the entries of a directory, sorted by path. With `whole`, include subdirectories recursively.

        A long listing is fetched in pages, and the options of `get` apply to each. `read_tree` gives a snapshot.
        """
        return await self._run_plan(_plans.entries(path, whole=whole, consistent=consistent, stale=stale))

    async def read_tree(self, path: str | int = "/", *, consistent: bool = False, stale: bool = False) -> FileTree:
        """Return `path` and everything below it, with the files' contents, at one version.

        What the user may not read has no `data`, or is not entered. The options are those of `get`. To follow later
        changes, pass the result's `version` to `watch` as `since`.
        """
        return await self._run_plan(_plans.read_tree(path, consistent=consistent, stale=stale))

    async def update(
        self, path: str, function: Function, *, mode: int | None = None, timeout_s: float | None = UPDATE_TIMEOUT_S
    ) -> FileUpdate:
        """Replace a file's content with `function(content)`, exactly once. A missing file's content is None.

        After a conflict, `function` is called again with the newer content, so it must have no side effects. If it
        raises an exception, nothing is written. `mode` applies only to a new file.

        Conflicts, lost connections and a lack of quorum are retried for `timeout_s` (None: without limit). Raises
        NotApplied if the file was not updated, and Undecided if that cannot be found out.
        """
        return await self._run_plan(update(path, function, mode, timeout_s))

    def cache(
        self, path: str, *, stale_after_s: float = STALE_AFTER_S, stale: bool = False
    ) -> AbstractAsyncContextManager[AsyncCache]:
        """Keep the files at and below `path` in memory: `async with files.cache("/web") as cache`.

        `cache.snapshot()` then returns them all at one version, and says whether it is stale: that is, whether it may
        lack writes that are older than `stale_after_s`. The cache reconnects by itself. `path` need not exist.

        Opening the cache raises NotCurrent as `get` does, unless `stale` is set.
        """
        return caching(
            lambda: connected(AsyncFiles(self._path, self._name, reconnect=False)), path, stale_after_s, stale=stale
        )

    async def old_at(self, path: str, time_ns: int, *, stale: bool = False) -> tuple[OldVersion, ...]:
        """Return the old versions of the entries at or below `path` that were changed or removed after `time_ns`.

        Each version shows a file, directory or link as it was at that wall-clock time. Requires root.
        """
        return await self._run_plan(_plans.old_at(path, time_ns, stale=stale))

    async def locks(self, *, consistent: bool = False, stale: bool = False) -> tuple[HeldLock, ...]:
        """Return the locks that are currently held. The options are those of `get`."""
        return await self._run_plan(_plans.locks(consistent=consistent, stale=stale))

    def watch(
        self, path: str = "/", *, since: int | None = None, stale: bool = False
    ) -> AbstractAsyncContextManager[AsyncWatch]:
        """Watch for changes at or below `path`, from now on or after version `since`.

        To miss no change, start the watch first and then read the current state. Starting raises NotCurrent as
        `get` does, unless `stale` is set. A running watch outlasts a loss of quorum.

            async with files.watch("/web") as changes:
                async for change in changes:
                    ...
        """
        return self._subscribed(AsyncWatch(self, path, since, stale=stale))

    def lock(
        self, name: str, *, lease_s: float = LEASE_S, wait_s: float | None = 0.0, renew: bool = True
    ) -> AbstractAsyncContextManager[AsyncLease]:
        """Hold a cluster-wide exclusive lock: `async with files.lock("web") as lock`.

        If the lock is taken, wait up to `wait_s` seconds (None: without limit), then raise Refused ("locked").

        The lock expires unless it is renewed within `lease_s` seconds. It is renewed automatically until the block
        ends; with `renew=False`, only by `await lock.renew()`. If it is not renewed in time, the block is cancelled and
        LockLost is raised before another client can acquire the lock.
        """
        return holding(self._open_keeper, name, lease_s, wait_s, renews=renew)

    def lease(
        self, lease_s: float = LEASE_S, *, renew: bool = True, name: str | None = None
    ) -> AbstractAsyncContextManager[AsyncLease]:
        """Hold a lease, with which files vanish: `async with files.lease(10) as lease`, then `put(..., lease=lease)`.

        A lease is a lock, as for `lock`. By default it gets a new name of the form USER/lease/RANDOM.
        """
        return holding(self._open_keeper, NEW_NAME if name is None else name, lease_s, 0.0, renews=renew)

    def _open_keeper(self) -> Keeper:
        """Return the keeper, or raise ConnectionLost if this client has ended."""
        if self._failure is not None and self._process is this_process():
            raise self._failure
        return self._keeper


def files_async_at(path: str | os.PathLike[str] | None, name: str) -> AbstractAsyncContextManager[AsyncFiles]:
    """Like `open_files_async`, for totemd's own code: plain reads also work without quorum."""
    return connected(AsyncFiles(address(path, TOTEMD_FILES), name, reconnect=True))


@asynccontextmanager
async def open_files_async(
    path: str | os.PathLike[str] | None = None, *, name: str = "python", wait_s: float | None = 0.0
) -> AsyncIterator[AsyncFiles]:
    """Connect to the local replica of the shared files: `async with open_files_async() as files`.

    `path` defaults to TOTEMD_FILES_SOCKET or /run/totemd-files/files.sock. `name` identifies this client to
    totemd-files. If totemd-files has not started within `wait_s` (None: no limit), this raises CannotConnect. Once
    connected, the client reconnects automatically.
    """
    arrival = Arrival(wait_s)
    client = AsyncFiles(address(path, TOTEMD_FILES), name, reconnect=True, checks_reads=True)
    try:
        async with AsyncExitStack() as stack:
            while True:
                try:
                    await stack.enter_async_context(connected(client))
                    break
                except CannotConnect as error:
                    await anyio.sleep(arrival.pause_s(error))
            yield client
    finally:
        await close(client._keeper)
