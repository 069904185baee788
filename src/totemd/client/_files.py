"""The blocking client for the shared files, the cluster's replicated file system."""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from types import TracebackType
from typing import Any, Self, TypeVar

from totemd.client import _plans, files
from totemd.client._blocking_connection import BlockingConnection, Closing, Subscription
from totemd.client._methods import answered
from totemd.client._plans import ANSWER_S, LEASE_S, RELEASE_TIMEOUT_S, RETRY_DELAY_S, Lease, Plan, reply_timeout_s
from totemd.client.errors import CannotConnect, ConnectionLost, LockLost, Refused, TotemdClientError
from totemd.client.files import TOTEMD_FILES, FileChange, FileEntry, FileTree, HeldLock, OldVersion
from totemd.client.protocol import ClientProtocol
from totemd.client.requests import Request

T = TypeVar("T")

Open = Callable[..., BlockingConnection]
"""The type of a function that connects to totemd-files. Its optional argument overrides the timeout, in seconds."""


def open_files(
    path: str | os.PathLike[str] | None = None, *, name: str = "python", timeout_s: float = ANSWER_S
) -> "Files":
    """Connect to the local replica of the shared files, or raise CannotConnect.

    `path` defaults to TOTEMD_FILES_SOCKET or /run/totemd-files/files.sock. `name` identifies this client to
    totemd-files.

    `timeout_s` is how long to wait for each reply, on top of any timeout in the request itself. When that time is up,
    the request raises ConnectionLost.
    """
    found = files_at(path, name, timeout_s)
    found.open()
    return found


def files_at(path: str | os.PathLike[str] | None, name: str, timeout_s: float = ANSWER_S) -> "Files":
    """Return a client for the shared files that connects on its first request. The arguments are those of
    `open_files`."""

    def connect(within_s: float = timeout_s) -> BlockingConnection:
        return BlockingConnection.connected(path, ClientProtocol(name, TOTEMD_FILES), within_s)

    return Files(connect, timeout_s)


def run_plan(plan: Plan[T], call: Callable[[Request[Any]], Any], sleep: Callable[[float], object] = time.sleep) -> T:
    """Run an operation that needs several requests, such as a paged listing, and return its result.

    The operation is the generator `plan`. Each request that it yields is sent with `call`, and the reply is passed back
    into the generator. If it yields a number instead, sleep for that many seconds.
    """
    try:
        step = next(plan)
        while True:
            try:
                answer = call(step) if isinstance(step, Request) else sleep(step)
            except TotemdClientError as error:
                step = plan.throw(error)
            else:
                step = plan.send(answer)
    except StopIteration as end:
        result: T = end.value
        return result


class Files(Closing):
    """A client for the shared files, created by `open_files`. It is not thread-safe.

    A rejected request raises Refused. A lost connection raises ConnectionLost, in which case a write may or may not
    have been applied. The next request reconnects.
    """

    def __init__(self, connect: Open, timeout_s: float) -> None:
        self._connect = connect
        self._timeout_s = timeout_s
        self._connection: BlockingConnection | None = None

    def open(self) -> None:
        """Connect now instead of on the first request. Raises CannotConnect."""
        self._connected()

    def _connected(self) -> BlockingConnection:
        if self._connection is None:
            self._connection = self._connect()
        return self._connection

    def close(self) -> None:
        """Close the connection. A later request reconnects."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def has_ended(self) -> bool:
        """Return whether totemd-files has closed the current connection, so that a request on it would fail."""
        return self._connection is not None and self._connection.has_ended()

    def call(self, request: Request[T], *, timeout_s: float | None = None) -> T:
        """Send `request` and return the reply. Build requests with the functions in `totemd.client.files`."""
        connection = self._connected()
        try:
            return connection.call(
                request, timeout_s=reply_timeout_s(request, self._timeout_s) if timeout_s is None else timeout_s
            )
        except Refused:
            raise
        except TotemdClientError:
            self.close()
            raise

    # These methods take their signatures and docstrings from `files`.
    status = answered(files.status)
    survey = answered(files.survey)
    stat = answered(files.stat)
    get = answered(files.get)
    change = answered(files.change)
    put = answered(files.put)
    make_directory = answered(files.make_directory)
    make_link = answered(files.make_link)
    remove = answered(files.remove)
    rename = answered(files.rename)
    set_rights = answered(files.set_rights)
    barrier = answered(files.barrier)
    outcome = answered(files.outcome)
    old_versions = answered(files.old_versions)
    old_content = answered(files.old_content)
    set_limits = answered(files.set_limits)
    forget = answered(files.forget)
    go_on = answered(files.go_on)
    verify = answered(files.verify)
    log = answered(files.log)
    say = answered(files.say)
    values = answered(files.values)
    set_value = answered(files.set_value)

    def list(self, path: str | int = "/", *, whole: bool = False, consistent: bool = False) -> tuple[FileEntry, ...]:
        """Return the entries of a directory, sorted by path. With `whole`, include subdirectories recursively.

        A long listing is fetched in pages, and `consistent` (see `get`) applies to each. `read_tree` gives a snapshot.
        """
        return run_plan(_plans.entries(path, whole=whole, consistent=consistent), self.call)

    def read_tree(self, path: str | int = "/", *, consistent: bool = False) -> FileTree:
        """Return `path` and everything below it, with the files' contents, at one version.

        What the user may not read has no `data`, or is not entered. `consistent` is as for `get`. To follow later
        changes, pass the result's `version` to `watch` as `since`.
        """
        return run_plan(_plans.read_tree(path, consistent=consistent), self.call)

    def copy(self) -> Iterator[FileEntry]:
        """Yield a consistent copy of the whole replicated file system, including file contents. Requires root.

        Directories and symbolic links are included. Each directory comes before its entries.
        """
        found: dict[int, tuple[FileEntry, int]] = {}
        more = True
        while more:
            part, more = self.call(files.copy_entries(begin=not found))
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
            contents = self.call(files.copy_contents(begin=begin))
            for ident, data in contents.by_ident.items():
                yield replace(placed[ident], data=data)
            begin, more = False, contents.more

    def old_at(self, path: str, time_ns: int) -> tuple[OldVersion, ...]:
        """Return the old versions of the entries at or below `path` that were changed or removed after `time_ns`.

        Each version shows a file, directory or link as it was at that wall-clock time. Requires root.
        """
        return run_plan(_plans.old_at(path, time_ns), self.call)

    def locks(self, *, consistent: bool = False) -> tuple[HeldLock, ...]:
        """Return the locks that are currently held. `consistent` is as for `get`."""
        return run_plan(_plans.locks(consistent=consistent), self.call)

    def watch(self, path: str = "/", *, since: int | None = None) -> "Watch":
        """Watch for changes at or below `path`, from now on or after version `since`.

        To miss no change, start the watch first and then read the current state.

            with files.watch("/web") as changes:
                for change in changes:
                    ...
        """
        return Watch(self._connect, path, since)

    def lock(self, name: str, *, lease_s: float = LEASE_S, wait_s: float = 0.0) -> "Lock":
        """Hold a cluster-wide exclusive lock: `with files.lock("web") as lock`.

        Waits up to `wait_s` for the lock, then raises Refused ("locked") if another client holds it.

        The lock is renewed in the background until the block ends. If renewal fails for `lease_s` seconds, the lock
        expires and another client may acquire it. Call `lock.check()` before each action that requires mutual
        exclusion.
        """
        return Lock(self._connect, name, lease_s, wait_s)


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

    def __init__(self, connect: Open, path: str, since: int | None) -> None:
        self.version = since
        """The sequence number of the file system change up to which this stream of changes has been read.

        To resume from here later, pass it as `since` to `Files.watch`.
        """
        self._connect = connect
        self._path = path
        self._connection: BlockingConnection | None = None
        self._changes: Subscription[FileChange] | None = None
        self._begin()

    def _begin(self) -> Subscription[FileChange]:
        self._connection = self._connect()
        self._changes = Subscription(self._connection)
        version = self._connection.call(files.watch(self._path, since=self.version), self._changes)
        if self.version is None:
            self.version = version
        return self._changes

    def next_change(self, timeout_s: float | None = None) -> FileChange | None:
        """Return the next change, or None if none arrives within `timeout_s`. By default, wait indefinitely."""
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            left_s = None if deadline is None else max(0.0, deadline - time.monotonic())
            try:
                change = (self._changes or self._begin()).next_event(left_s)
            except (ConnectionLost, CannotConnect):
                self.close()
                if left_s == 0.0:
                    return None
                time.sleep(RETRY_DELAY_S if left_s is None else min(RETRY_DELAY_S, left_s))
                continue
            if change is not None:
                self.version = change.version
            return change

    def __iter__(self) -> Iterator[FileChange]:
        while (change := self.next_change()) is not None:
            yield change

    def close(self) -> None:
        """Stop watching."""
        if self._connection is not None:
            self._connection.close()
        self._connection = self._changes = None


class Lock:
    """A cluster-wide lock that is held for the duration of a `with` block.

    A background thread keeps renewing the lock, which would otherwise expire.
    """

    def __init__(self, connect: Open, name: str, lease_s: float, wait_s: float) -> None:
        self._connect = connect
        self._name = name
        self._lease_s = lease_s
        self._wait_s = wait_s
        self._lease: Lease | None = None
        self._released = threading.Event()

    @property
    def lease(self) -> Lease:
        """This client's time-limited ownership of the cluster lock: its expiry time and its fencing token."""
        assert self._lease is not None, "the lock is held only inside its `with` block"
        return self._lease

    @property
    def token(self) -> int:
        """The fencing token: larger than that of every earlier holder, so a resource can reject stale holders."""
        return self.lease.token

    def check(self) -> None:
        """Raise LockLost unless the lock is guaranteed to be held now."""
        if not self.lease.is_held():
            raise LockLost(f"lock {self._name!r} is lost: {self.lease.lost}")

    def __enter__(self) -> Self:
        store = Files(self._connect, self._lease_s / 4)
        try:
            self._lease = run_plan(_plans.acquire(self._name, self._lease_s, self._wait_s), store.call)
        except BaseException:
            store.close()
            raise
        threading.Thread(
            target=self._renew_lease, args=(store, self._lease), name=f"lock {self._name}", daemon=True
        ).start()
        return self

    def _renew_lease(self, store: Files, lease: Lease) -> None:
        # Leave signals to the application's own threads.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        with suppress(_Ended):
            run_plan(_plans.keep(lease), store.call, self._pause)
        store.close()

    def _pause(self, seconds: float) -> None:
        if self._released.wait(seconds):
            raise _Ended

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._released.set()
        is_held = self.lease.is_held()
        # Use a new connection: the renewal thread may be waiting for a reply on its own.
        with suppress(TotemdClientError), Files(lambda: self._connect(RELEASE_TIMEOUT_S), RELEASE_TIMEOUT_S) as store:
            store.call(files.lock_release(self._name, self.token, timeout_s=RELEASE_TIMEOUT_S))
        if not is_held and error is None:
            self.check()


class _Ended(Exception):
    """An internal exception that stops the background thread renewing a cluster lock, once the lock is released."""
