"""The FUSE mount's requests to the local totemd-files server. Many threads send them, and every wait has a timeout."""

import errno
import time
from collections.abc import Mapping, Sequence
from math import inf
from threading import Lock
from typing import Final

from totemd.client import Files, files
from totemd.client._files import connector
from totemd.client.errors import CannotConnect, Refused, TotemdClientError
from totemd.client.requests import Request
from totemd.files.core.errors import ERRNOS
from totemd.files.core.mount_terms import PLAIN_WAIT_S
from totemd.files.reserved import MOUNT_ROLE

READ_S: Final = PLAIN_WAIT_S + 5.0
"""Timeout in seconds for a read request to the local totemd-files server, which normally replies within 1 ms."""

CHANGE_S: Final = 10.0
"""Timeout in seconds for committing a write. After that, the writing process is told that the outcome is unknown."""

ANSWER_S: Final = 2.0
"""Extra seconds that the mount waits after a write's timeout, so that totemd-files can report the timeout itself."""

UNREACHABLE_TIMEOUT_S: Final = 5.0
"""Seconds for which the mount keeps trying to reach the local totemd-files server, which may be restarting."""

AGAIN_S: Final = 0.02
"""Seconds between the mount's attempts to reach the local totemd-files server."""

CHANGES_MAX: Final = 400
"""Maximum number of writes that may wait for the cluster at once.

Further writes fail with EAGAIN, so that some FUSE threads stay free for reads.
"""

CONFIRMED_MIN_S: Final = 0.005
"""Minimum seconds after a successful write for which the FUSE mount assumes that the cluster is still writable."""
CONFIRMED_MAX_S: Final = 0.05
"""Maximum seconds after a successful write for which the FUSE mount assumes that the cluster is still writable.

A caller of `StoreCalls.confirm_writable` may ask for longer.
"""

IDLE_MAX: Final = 32
"""Maximum number of idle connections kept for reuse."""


class StoreCalls:
    """A thread-safe pool of connections from the FUSE mount to the local totemd-files server.

    A failed request raises OSError with the errno that the application's system call should return.
    """

    def __init__(self, socket: str) -> None:
        self.socket = socket
        # A connection is used by one thread at a time.
        self._idle: list[Files] = []
        self._unreachable_since: float | None = None
        self._changes = 0
        """The number of write requests from the FUSE mount that the local totemd-files server has not answered yet."""
        self._count_lock = Lock()
        self._confirmed_at = -inf
        """The monotonic time at which the cluster last acknowledged a write from this FUSE mount."""
        self._confirmed_s = 0.0
        """Seconds after a successful write during which the FUSE mount skips testing whether the cluster is writable.

        It is twice the time that the write took, kept between CONFIRMED_MIN_S and CONFIRMED_MAX_S.
        """

    def ask[T](self, request: Request[T]) -> T:
        """Send an idempotent request to totemd-files and return the reply. Retry if totemd-files is restarting."""
        return self._call_with_retries(request, READ_S)

    def _call_with_retries[T](self, request: Request[T], timeout_s: float) -> T:
        while True:
            began = time.monotonic()
            try:
                answer = self._call(request, timeout_s)
            except TotemdClientError as error:
                self._unreachable_since = since = self._unreachable_since or began
                if time.monotonic() - since > UNREACHABLE_TIMEOUT_S:
                    raise OSError(errno.ECONNREFUSED, str(error)) from None
                time.sleep(AGAIN_S)
            else:
                self._unreachable_since = None
                return answer

    def confirm_writable(self, within_s: float = 0.0) -> None:
        """Check that the cluster accepts writes, by committing an empty transaction. Raise OSError (EROFS) if not.

        The check is skipped if any transaction succeeded a moment ago, or within the last `within_s` seconds.
        """
        # A status query would not yet show a network failure that has only just happened.
        if time.monotonic() >= self._confirmed_at + max(within_s, self._confirmed_s):
            self.probe()

    def probe(self) -> None:
        """Send an empty transaction to test whether the cluster accepts writes. Raise OSError (EROFS) if it does
        not.
        """
        began = self._count_change()
        try:
            self._call_with_retries(files.barrier(timeout_s=CHANGE_S), CHANGE_S + ANSWER_S)
        except OSError as error:
            if error.errno == errno.ECONNREFUSED:
                raise
            raise OSError(errno.EROFS, f"the shared files are not writable at the moment: {error.strerror}") from None
        finally:
            self._uncount_change()
        self._confirmed(began)

    def change(self, *steps: Mapping[str, object], caller: Sequence[str] = ()) -> int:
        """Apply the given file operations as one transaction, and return the file system's new version number.

        If `caller` is given, it identifies the user whose permissions are checked.
        """
        request = files.change(steps, timeout_s=CHANGE_S, caller=caller)
        began = self._count_change()
        try:
            version = self._commit(request)
        except CannotConnect as refused:
            raise OSError(errno.ECONNREFUSED, str(refused)) from None
        except TotemdClientError as error:
            raise OSError(
                ERRNOS["open"],
                f"totemd-files did not confirm the write, so the outcome of the change is unknown: {error}",
            ) from None
        finally:
            self._uncount_change()
        self._confirmed(began)
        return version

    def _commit(self, request: Request[int]) -> int:
        """Send a write request to totemd-files, and return the file system's version number after the write.

        The request is retried only if connecting failed, so it is never applied twice.
        """
        # An unreachable server may be restarting, so it gets some time to become writable before the transaction is
        # sent.
        try:
            return self._call(request, CHANGE_S + ANSWER_S)
        except CannotConnect:
            deadline = time.monotonic() + UNREACHABLE_TIMEOUT_S
            while not self.ask(files.status())["writable"] and time.monotonic() < deadline:
                time.sleep(AGAIN_S)
            return self._call(request, CHANGE_S + ANSWER_S)

    def _confirmed(self, began: float) -> None:
        self._confirmed_at = now = time.monotonic()
        # With twice the commit time, a series of writes costs one round trip each, and a failure goes unnoticed for
        # about as long as one commit takes.
        self._confirmed_s = min(max(2 * (now - began), CONFIRMED_MIN_S), CONFIRMED_MAX_S)

    def _count_change(self) -> float:
        """Increment the mount's count of pending writes, and return the new write's start time (monotonic).

        Raise OSError (EAGAIN) if CHANGES_MAX writes are already pending.
        """
        with self._count_lock:
            if self._changes >= CHANGES_MAX:
                raise OSError(
                    errno.EAGAIN,
                    f"too many writes on this mount are waiting to be committed: the limit is {CHANGES_MAX}",
                )
            self._changes += 1
        return time.monotonic()

    def _uncount_change(self) -> None:
        with self._count_lock:
            self._changes -= 1

    def _call[T](self, request: Request[T], timeout_s: float) -> T:
        try:
            store = self._idle.pop()
        except IndexError:
            store = Files(connector(self.socket, "mount", READ_S, MOUNT_ROLE), READ_S)
            store.open()
        try:
            if store.has_ended():
                raise CannotConnect(self.socket, "totemd-files has exited")
            answer = store.call(request, timeout_s=timeout_s)
        except Refused as error:
            self._return_to_pool(store)
            raise OSError(ERRNOS.get(error.code, errno.EIO), error.message) from None
        except BaseException:
            store.close()
            # The other connections have lost their store as well.
            idle, self._idle = self._idle, []
            for other in idle:
                other.close()
            raise
        self._return_to_pool(store)
        return answer

    def _return_to_pool(self, store: Files) -> None:
        if len(self._idle) < IDLE_MAX:
            self._idle.append(store)
        else:
            store.close()
