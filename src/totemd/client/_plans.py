"""Client operations on the shared files that take several requests, such as listing a large directory.

They do no IO, so both the async and the blocking client can use them. Each is a generator (a plan) that yields a
request to send or a number of seconds to sleep. The client resumes the generator with the reply, or throws the
request's exception into it.
"""

import time
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any, Final, TypeAlias, TypeVar

from totemd.client import files
from totemd.client.errors import CannotConnect, ConnectionLost, Refused, TotemdClientError
from totemd.client.files import FileEntry, FileTree, HeldLock, OldVersion
from totemd.client.requests import Request

T = TypeVar("T")

Plan: TypeAlias = Generator[Request[Any] | float, Any, T]

LEASE_S: Final = 20.0
"""The default lease time of a cluster lock, in seconds. A lock that is not renewed for this long expires."""

RELEASE_TIMEOUT_S: Final = 2.0
"""Timeout for releasing a lock."""

RETRY_DELAY_S: Final = 0.5
"""Seconds to wait before retrying a lock request or a file watch after a transient error."""

TRANSIENT_CODES: Final = frozenset({"locked", "busy", "no_quorum", "open"})
"""The error codes after which acquiring or renewing a lock is retried, because they are transient."""

# totemd-files normally replies within milliseconds.
ANSWER_S: Final = 10.0
"""Extra seconds that the client waits for a reply from totemd-files, beyond the timeout given in the request."""


def reply_timeout_s(request: Request[Any], answer_s: float = ANSWER_S) -> float:
    """Return how many seconds to wait for a reply: the timeouts in `request` itself, plus the margin `answer_s`."""
    for name in ("timeout_s", "wait_s"):
        time_s = request.arguments.get(name)
        if isinstance(time_s, (int, float)) and time_s > 0:
            answer_s += time_s
    return answer_s


def entries(path: str | int, *, whole: bool, consistent: bool = False) -> Plan[tuple[FileEntry, ...]]:
    """List a directory, sending one request per page of results. With `whole`, recurse into subdirectories."""
    found: list[FileEntry] = []
    while True:
        part = yield files.entries(path, whole=whole, after=found[-1].path if found else "", consistent=consistent)
        found += part.entries
        if not part.more:
            return tuple(found)


def read_tree(path: str | int, *, consistent: bool) -> Plan[FileTree]:
    """Read a subtree with its contents, sending one request per page of the store's snapshot."""
    first, cursor = yield files.tree_part(path, consistent=consistent)
    found = list(first.entries)
    while cursor:
        part, cursor = yield files.tree_part(path, cursor=cursor)
        found += part.entries
    return FileTree(first.version, tuple(found))


def old_at(path: str, time_ns: int) -> Plan[tuple[OldVersion, ...]]:
    """List the versions that files had at the time `time_ns`, for the files at or below `path`.

    Only files that have since been changed or removed are included.
    """
    found: list[OldVersion] = []
    after, more = "", True
    while more:
        part = yield files.old_at(path, time_ns, after)
        found += part.versions
        after, more = part.after, part.more
    return tuple(found)


def locks(*, consistent: bool = False) -> Plan[tuple[HeldLock, ...]]:
    """Fetch all locks that are currently held."""
    found: list[HeldLock] = []
    more = True
    while more:
        part = yield files.lock_list(found[-1].name if found else "", consistent=consistent)
        found += part.locks
        more = part.more
    return tuple(found)


# Some Python builds lack the constant. The number is part of the kernel ABI, so it cannot change.
_CLOCK_BOOTTIME = getattr(time, "CLOCK_BOOTTIME", 7)
"""Linux's clock id for CLOCK_BOOTTIME."""


def clock() -> float:
    """Return the monotonic time in seconds, for deciding when a cluster lock expires.

    This clock keeps running while the host is suspended.
    """
    # While this host is suspended, the other nodes keep counting down its leases.
    return time.clock_gettime(_CLOCK_BOOTTIME)


class Lease:
    """A cluster lock that this client holds for a limited time.

    `until` is the earliest time at which the lock can expire. `token` is the fencing token, a number that grows with
    each new holder of the lock.
    """

    # `until` is one lease period after the last successful renewal request was sent.

    def __init__(self, name: str, token: int, lease_s: float, sent_at: float) -> None:
        self.name = name
        self.token = token
        self.lease_s = lease_s
        self.until = sent_at + lease_s
        self.lost = ""
        """The reason why the lock is, or may be, lost. Empty while it is held."""

    @property
    def left_s(self) -> float:
        """Seconds for which the lock is guaranteed to be held without another renewal."""
        return 0.0 if self.lost else max(0.0, self.until - clock())

    def is_held(self) -> bool:
        """Return whether the lock is guaranteed to be held now."""
        if not self.lost and self.until <= clock():
            self.lost = f"the lock could not be renewed for {self.lease_s:g} s"
        return not self.lost


def acquire(name: str, lease_s: float, wait_s: float, now: Callable[[], float] = clock) -> Plan[Lease]:
    """Acquire a lock within `wait_s`, retrying after transient errors."""
    deadline = now() + wait_s
    while True:
        sent_at = now()
        left_s = max(0.0, deadline - sent_at)
        try:
            token = yield files.lock_acquire(name, round(lease_s * 1000), wait_s=left_s)
            if now() - sent_at > lease_s / 4:
                # The lock was granted at an unknown time during the wait, so the remaining lease is unknown.
                sent_at = now()
                yield from _renew_first(name, token, lease_s)
            return Lease(name, token, lease_s, sent_at)
        except (Refused, ConnectionLost, CannotConnect) as error:
            if not left_s or (isinstance(error, Refused) and error.code not in TRANSIENT_CODES):
                raise
        yield min(RETRY_DELAY_S, left_s)


def _renew_first(name: str, token: int, lease_s: float) -> Plan[None]:
    try:
        yield files.lock_renew(name, token, timeout_s=lease_s / 4)
    except TotemdClientError as error:
        with suppress(TotemdClientError):
            yield files.lock_release(name, token)
        raise Refused(
            "locked",
            f"lock {name!r} was not acquired: it was granted after a wait, "
            f"but the check that it had not already expired failed: {error}",
        ) from None


def keep(lease: Lease, now: Callable[[], float] = clock) -> Plan[None]:
    """Renew the cluster lock `lease` periodically so that it does not expire. Return only when it is lost."""
    pause_s = min(RETRY_DELAY_S, lease.lease_s / 10)
    while lease.is_held():
        yield max(0.0, lease.until - lease.lease_s * 3 / 4 - now())
        sent_at = now()
        try:
            yield files.lock_renew(lease.name, lease.token, timeout_s=lease.lease_s / 4)
        except Refused as error:
            if error.code not in TRANSIENT_CODES:
                lease.lost = error.message
                return
            yield pause_s
        except TotemdClientError:
            yield pause_s
        else:
            lease.until = sent_at + lease.lease_s
