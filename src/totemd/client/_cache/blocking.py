"""The cache of the blocking client. A thread keeps it current, on a connection of its own."""

import threading
import time
from collections.abc import Iterator
from functools import partial
from math import inf

from totemd.client import files
from totemd.client._blocking_connection import BlockingConnection, Closing, Open, Subscription
from totemd.client._cache.subtree import Snapshot, Subtree
from totemd.client._plans import RELEASE_TIMEOUT_S, RETRY_DELAY_S, Changes, Step, reply_timeout_s, run
from totemd.client.errors import ConnectionLost, TotemdClientError
from totemd.client.files import FileChange
from totemd.client.requests import Request
from totemd.client.sockets import reset_after_fork, this_process


class Cache(Closing):
    """A subtree of the shared files in memory, created by `Files.cache`. Threads may share it, and it survives a fork.

    Iterating over it yields the current snapshot, and then the latest one after each change, until `close`.
    """

    def __init__(self, connect: Open, path: str, stale_after_s: float, *, stale: bool = False) -> None:
        self._connect = connect
        self._subtree = Subtree(path, stale_after_s, stale=stale)
        self._is_closed = False
        self._error: Exception | None = None
        """Why the first read has failed."""
        self._forked()
        reset_after_fork(self)
        try:
            self._start()
            with self._changed:
                self._changed.wait_for(lambda: self._subtree.has_begun or self._error)
            if self._error is not None:
                raise self._error
        except BaseException:
            self.close()
            raise

    def _forked(self) -> None:
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._connection: BlockingConnection | None = None

    def _start(self) -> None:
        """Start the thread, if this process does not have it yet."""
        this_process()
        if self._thread is None:
            with self._changed:
                if self._thread is None and not self._is_closed:
                    thread = threading.Thread(target=self._run, name="totemd cache", daemon=True)
                    thread.start()
                    self._thread = thread

    def snapshot(self) -> Snapshot:
        """Return the latest snapshot at once. Take all values that belong together from the same one."""
        self._start()
        return self._subtree.snapshot()

    def next_snapshot(self, seen: Snapshot | None, timeout_s: float | None = None) -> Snapshot | None:
        """Wait until `version` or `stale` differs from that in `seen`. Return None after `timeout_s` or `close`."""
        self._start()
        deadline = inf if timeout_s is None else time.monotonic() + timeout_s
        with self._changed:
            while not self._is_closed:
                news = self._subtree.news(seen)
                left_s = deadline - time.monotonic()
                if news is not None or left_s <= 0:
                    return news
                self._changed.wait(min(left_s, self._subtree.quiet_s()))
        return None

    def __iter__(self) -> Iterator[Snapshot]:
        seen = None
        while (seen := self.next_snapshot(seen)) is not None:
            yield seen

    def close(self) -> None:
        """Stop following the files. `snapshot` then returns the last one, as stale."""
        this_process()
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        if self._connection is not None:
            self._connection.close()
        if self._thread is not None:
            # A thread that waits for the hello of a frozen store ends by itself.
            self._thread.join(RELEASE_TIMEOUT_S)
        self._subtree.failed(None)

    # The rest runs in the cache's thread.

    def _run(self) -> None:
        while not self._is_closed:
            try:
                self._follow()
            except Exception as error:
                if not self._subtree.has_begun:
                    self._error = error
                    return
                if not isinstance(error, TotemdClientError):
                    raise
                self._subtree.failed(error)
            finally:
                self._notify()
            self._pause(RETRY_DELAY_S)

    def _follow(self) -> None:
        with self._connect() as self._connection:
            if self._is_closed:
                raise ConnectionLost("this cache was closed")
            watch: Subscription[FileChange] = Subscription(self._connection)
            self._connection.call(files.unchecked(files.watch(self._subtree.path)), watch)
            run(self._subtree.follow(), partial(self._perform, self._connection, watch))

    def _perform(self, connection: BlockingConnection, watch: Subscription[FileChange], step: Step) -> object:
        if isinstance(step, Request):
            request = step if step.arguments.get("stale") else files.unchecked(step)
            return connection.call(request, timeout_s=reply_timeout_s(step, connection._timeout_s))
        if not isinstance(step, Changes):
            self._pause(step)
            return None
        self._notify()
        first = watch.next_event(step.wait_s)
        return [] if first is None else [first, *[watch.next_event() for _ in range(len(watch._queue))]]

    def _notify(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _pause(self, time_s: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed, time_s)
