"""The blocking client for the shared files, the cluster's replicated file system."""

import os
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import TypeVar

from totemd.client import _plans, files
from totemd.client._address import Arrival, address
from totemd.client._blocking_connection import BlockingConnection, Closing, Open, Subscription, connected
from totemd.client._cache.blocking import Cache
from totemd.client._cache.subtree import STALE_AFTER_S
from totemd.client._locks.acquisition import NEW_NAME
from totemd.client._locks.blocking import Lock
from totemd.client._locks.keeper import Keeper
from totemd.client._methods import answered
from totemd.client._plans import ANSWER_S, LEASE_S, RETRY_DELAY_S, Plan, Step, reply_timeout_s
from totemd.client._update import UPDATE_TIMEOUT_S, FileUpdate, Function, update
from totemd.client.errors import CannotConnect, ConnectionLost, Refused, TotemdClientError
from totemd.client.files import TOTEMD_FILES, FileChange, FileEntry, FileTree, HeldLock, OldVersion
from totemd.client.protocol import ClientProtocol
from totemd.client.requests import Request
from totemd.client.sockets import reset_after_fork, this_process

T = TypeVar("T")


def open_files(
    path: str | os.PathLike[str] | None = None,
    *,
    name: str = "python",
    timeout_s: float = ANSWER_S,
    wait_s: float | None = 0.0,
) -> "Files":
    """Connect to the local replica of the shared files, or raise CannotConnect.

    `path` defaults to TOTEMD_FILES_SOCKET or /run/totemd-files/files.sock. `name` identifies this client to
    totemd-files.

    `timeout_s` is how long to wait for each reply, on top of any timeout in the request itself. When that time is up,
    the request raises ConnectionLost.

    `wait_s` is how long to wait for a totemd-files that has not started yet (None: without limit).
    """
    found = Files(connector(path, name, timeout_s, checks_reads=True), timeout_s)
    return opened(found, wait_s)


def opened(found: "Files", wait_s: float | None = 0.0) -> "Files":
    """Connect a client, waiting up to `wait_s` for totemd-files to start, and return it. Raise CannotConnect."""
    arrival = Arrival(wait_s)
    while True:
        try:
            found.open()
            return found
        except CannotConnect as error:
            time.sleep(arrival.pause_s(error))


def files_at(path: str | os.PathLike[str] | None, name: str, timeout_s: float = ANSWER_S) -> "Files":
    """Return a client for totemd's own programs, which connects on its first request.

    Its plain reads also work without quorum. Whoever needs current data uses `consistent` or a barrier.
    """
    return Files(connector(path, name, timeout_s), timeout_s)


def connector(
    path: str | os.PathLike[str] | None,
    name: str,
    timeout_s: float = ANSWER_S,
    role: str = "",
    *,
    checks_reads: bool = False,
) -> Open:
    """Return a function that opens a connection to totemd-files."""
    where, end = address(path, TOTEMD_FILES), TOTEMD_FILES.for_client(role, checks_reads=checks_reads)
    return lambda within_s=timeout_s: connected(BlockingConnection, where, ClientProtocol(name, end), within_s)


class Files(Closing):
    """A client for the shared files, created by `open_files`. Threads may share it, and it survives a fork.

    A rejected request raises NotApplied. A lost connection raises ConnectionLost, in which case a write may or may not
    have been applied. The next request reconnects.
    """

    def __init__(self, connect: Open, timeout_s: float) -> None:
        self._connect = connect
        self._timeout_s = timeout_s
        self._keeper = Keeper(connect)
        self._forked()
        reset_after_fork(self)

    def _forked(self) -> None:
        self._mutex = threading.RLock()
        self._connection: BlockingConnection | None = None
        self._is_authenticated = False
        self._snapshot: object = None
        """Identifies the `copy` whose snapshot the store keeps for this connection."""

    @property
    def _turn(self) -> threading.RLock:
        this_process()
        return self._mutex

    def open(self) -> None:
        """Connect now instead of on the first request. Raises CannotConnect."""
        with self._turn:
            self._connected()

    def _connected(self, *, must_be_same: bool = False) -> BlockingConnection:
        if self._connection is not None and not must_be_same and self._connection.has_ended():
            self._disconnect()
        if self._connection is None:
            self._connection = self._connect()
        return self._connection

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        self._is_authenticated, self._snapshot = False, None
        if connection is not None:
            connection.close()

    def close(self) -> None:
        """Close the connection, and wait for unfinished releases of locks. A later request reconnects."""
        with self._turn:
            self._disconnect()
        self._keeper.close()

    def has_ended(self) -> bool:
        """Return whether totemd-files has closed the current connection."""
        with self._turn:
            return self._connection is not None and self._connection.has_ended()

    def call(self, request: Request[T], *, timeout_s: float | None = None) -> T:
        """Internal: send a request from `totemd.client.files` and return its reply."""
        with self._turn:
            connection = self._connection
            if connection is None or not connection._is_idle():
                # A new connection would silently lack the token's identity, or the snapshot.
                continues_copy = request.do == "files_copy" and "stale" not in request.arguments
                connection = self._connected(must_be_same=self._is_authenticated or continues_copy)
            if request.do == "authenticate":
                self._is_authenticated = True
            try:
                # Only the thread that has this client's turn uses the connection.
                return connection._round_trip(
                    request,
                    None,
                    timeout_s=reply_timeout_s(request, self._timeout_s) if timeout_s is None else timeout_s,
                )
            except Refused:
                raise
            except TotemdClientError:
                self._disconnect()
                raise

    def _run_plan(self, plan: Plan[T]) -> T:
        """Run an operation that needs several requests, such as a paged listing, and return its result."""
        with self._turn:
            return _plans.run(plan, self._perform)

    def _perform(self, step: Step) -> object:
        if isinstance(step, Request):
            return self.call(step)
        assert isinstance(step, float)
        time.sleep(step)
        return None

    # These methods take their signatures and docstrings from `files`.
    status = answered(files.status)
    stat = answered(files.stat)
    get = answered(files.get)
    change = answered(files.change)
    put = answered(files.put)
    make_directory = answered(files.make_directory)
    make_link = answered(files.make_link)
    remove = answered(files.remove)
    rename = answered(files.rename)
    set_rights = answered(files.set_rights)
    set_secret = answered(files.set_secret)
    barrier = answered(files.barrier)
    outcome = answered(files.outcome)
    old_versions = answered(files.old_versions)
    old_content = answered(files.old_content)
    set_limits = answered(files.set_limits)
    verify = answered(files.verify)
    log = answered(files.log)
    values = answered(files.values)
    set_value = answered(files.set_value)

    def list(
        self, path: str | int = "/", *, whole: bool = False, consistent: bool = False, stale: bool = False
    ) -> tuple[FileEntry, ...]:
        """Return the entries of a directory, sorted by path. With `whole`, include subdirectories recursively.

        A long listing is fetched in pages, and the options of `get` apply to each. `read_tree` gives a snapshot.
        """
        return self._run_plan(_plans.entries(path, whole=whole, consistent=consistent, stale=stale))

    def read_tree(self, path: str | int = "/", *, consistent: bool = False, stale: bool = False) -> FileTree:
        """Return `path` and everything below it, with the files' contents, at one version.

        What the user may not read has no `data`, or is not entered. The options are those of `get`. To follow later
        changes, pass the result's `version` to `watch` as `since`.
        """
        return self._run_plan(_plans.read_tree(path, consistent=consistent, stale=stale))

    def update(
        self, path: str, function: Function, *, mode: int | None = None, timeout_s: float | None = UPDATE_TIMEOUT_S
    ) -> FileUpdate:
        """Replace a file's content with `function(content)`, exactly once. A missing file's content is None.

        After a conflict, `function` is called again with the newer content, so it must have no side effects. If it
        raises an exception, nothing is written. `mode` applies only to a new file.

        Conflicts, lost connections and a lack of quorum are retried for `timeout_s` (None: without limit). Raises
        NotApplied if the file was not updated, and Undecided if that cannot be found out.
        """
        # Other threads keep their turns, since no step depends on the connection of the one before.
        return _plans.run(update(path, function, mode, timeout_s), self._perform)

    def cache(self, path: str, *, stale_after_s: float = STALE_AFTER_S, stale: bool = False) -> Cache:
        """Keep the files at and below `path` in memory: `with files.cache("/web") as cache`.

        `cache.snapshot()` then returns them all at one version, and says whether it is stale: that is, whether it may
        lack writes that are older than `stale_after_s`. The cache reconnects by itself. `path` need not exist.

        Opening the cache raises NotCurrent as `get` does, unless `stale` is set.
        """
        return Cache(self._connect, path, stale_after_s, stale=stale)

    def copy(self, *, stale: bool = False) -> Iterator[FileEntry]:
        """Yield a consistent copy of the whole replicated file system, including file contents. Requires root.

        Directories and symbolic links are included. Each directory comes before its entries.
        """
        found: dict[int, tuple[FileEntry, int]] = {}
        snapshot = object()

        def call(request: Request[T]) -> T:
            with self._turn:
                if found and self._snapshot is not snapshot:
                    raise ConnectionLost("the copy's snapshot is gone: this client reconnected or began another copy")
                answer = self.call(request)
                self._snapshot = snapshot
                return answer

        more = True
        while more:
            part, more = call(files.copy_entries(begin=not found, stale=stale))
            found.update((entry.ident, (entry, parent)) for entry, parent in part)
        paths: dict[int, str] = {}
        for ident in found:
            _find_path(ident, found, paths)
        placed = {ident: replace(entry, path=paths[ident]) for ident, (entry, _) in found.items()}
        yield from sorted(
            (one for one in placed.values() if one.kind != "file"), key=lambda entry: entry.path.split("/")
        )
        begin = more = True
        while more:
            contents = call(files.copy_contents(begin=begin))
            for ident, data in contents.by_ident.items():
                yield replace(placed[ident], data=data)
            begin, more = False, contents.more

    def old_at(self, path: str, time_ns: int, *, stale: bool = False) -> tuple[OldVersion, ...]:
        """Return the old versions of the entries at or below `path` that were changed or removed after `time_ns`.

        Each version shows a file, directory or link as it was at that wall-clock time. Requires root.
        """
        return self._run_plan(_plans.old_at(path, time_ns, stale=stale))

    def locks(self, *, consistent: bool = False, stale: bool = False) -> tuple[HeldLock, ...]:
        """Return the locks that are currently held. The options are those of `get`."""
        return self._run_plan(_plans.locks(consistent=consistent, stale=stale))

    def watch(self, path: str = "/", *, since: int | None = None, stale: bool = False) -> "Watch":
        """Watch for changes at or below `path`, from now on or after version `since`.

        To miss no change, start the watch first and then read the current state. Starting raises NotCurrent as
        `get` does, unless `stale` is set. A running watch outlasts a loss of quorum.

            with files.watch("/web") as changes:
                for change in changes:
                    ...
        """
        return Watch(self._connect, path, since, stale=stale)

    def lock(self, name: str, *, lease_s: float = LEASE_S, wait_s: float | None = 0.0, renew: bool = True) -> Lock:
        """Hold a cluster-wide exclusive lock: `with files.lock("web") as lock`.

        Waits up to `wait_s` for the lock (None: without limit), then raises Refused ("locked") if it is still taken.

        The lock is renewed in the background until the block ends; with `renew=False`, only by `lock.renew()`. If it is
        not renewed for `lease_s` seconds, it expires and another client may acquire it. Call `lock.check()` before each
        action that requires mutual exclusion.
        """
        return Lock(self._connect, name, lease_s, wait_s, renew=renew, keeper=self._keeper)

    def lease(self, lease_s: float = LEASE_S, *, renew: bool = True, name: str | None = None) -> Lock:
        """Hold a lease, with which files vanish: `with files.lease(10) as lease: files.put(path, data, lease=lease)`.

        A lease is a lock, as for `lock`. By default it gets a new name of the form USER/lease/RANDOM.
        """
        return Lock(self._connect, NEW_NAME if name is None else name, lease_s, 0.0, renew=renew, keeper=self._keeper)


def _find_path(ident: int, found: Mapping[int, tuple[FileEntry, int]], paths: dict[int, str]) -> None:
    """Compute the absolute path of the file with the id `ident`, by following its chain of parent directories.

    `found` maps each file id to (metadata, parent directory's id). The paths of the file and of its parents are stored
    in `paths`, by id.
    """
    ancestors = []
    while ident in found and ident not in paths:
        ancestors.append(ident)
        ident = found[ident][1]
    parent = paths.get(ident, "")
    for one in reversed(ancestors):
        name = found[one][0].path
        # The root directory has an empty name.
        parent = paths[one] = f"{parent.rstrip('/')}/{name}"


class Watch(Closing):
    """An ordered stream of file changes.

    The watch survives a restart of totemd-files: it then delivers either the missed changes, or a change of type `all`,
    which means that everything must be read again.
    """

    def __init__(self, connect: Open, path: str, since: int | None, *, stale: bool = False) -> None:
        self.version = since
        """The sequence number of the file system change up to which this stream of changes has been read.

        To resume from here later, pass it as `since` to `Files.watch`.
        """
        self._connect = connect
        self._path = path
        self._closed = False
        self._forked()
        reset_after_fork(self)
        self._begin(files.watch(path, since=since, stale=stale))

    def _forked(self) -> None:
        self._mutex = threading.RLock()
        self._changes: Subscription[FileChange] | None = None

    def _begin(self, request: Request[int]) -> Subscription[FileChange]:
        connection = self._connect()
        try:
            changes: Subscription[FileChange] = Subscription(connection)
            version = connection.call(request, changes)
            if self.version is None:
                self.version = version
            self._changes = changes
        except BaseException:
            connection.close()
            raise
        if self._closed:
            connection.close()
        return changes

    def next_change(self, timeout_s: float | None = None) -> FileChange | None:
        """Return the next change, or None after `timeout_s` or `close`. By default, wait indefinitely."""
        this_process()
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while not self._closed:
            left_s = None if deadline is None else max(0.0, deadline - time.monotonic())
            changes = None
            try:
                with self._mutex:
                    changes = self._changes or self._begin(files.unchecked(files.watch(self._path, since=self.version)))
                change = changes.next_event(left_s)
            except (ConnectionLost, CannotConnect):
                with self._mutex:
                    if changes is self._changes:
                        self._disconnect()
                if left_s == 0.0 or self._closed:
                    break
                time.sleep(RETRY_DELAY_S if left_s is None else min(RETRY_DELAY_S, left_s))
                continue
            if change is not None:
                self.version = change.version
            return change
        return None

    def __iter__(self) -> Iterator[FileChange]:
        while (change := self.next_change()) is not None:
            yield change

    def _disconnect(self) -> None:
        changes, self._changes = self._changes, None
        if changes is not None:
            changes._client.close()

    def close(self) -> None:
        """Stop watching. This also ends an iteration in another thread."""
        this_process()
        self._closed = True
        self._disconnect()
