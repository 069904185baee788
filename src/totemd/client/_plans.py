"""What takes several requests, for both faces of the client and without any IO.

A plan is a generator: it gives requests, or seconds to wait, and gets their answers, or what they have failed with.
"""

import time
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any, Final, TypeAlias, TypeVar

from totemd.client import files
from totemd.client.errors import CannotConnect, ConnectionLost, Refused, TotemdClientError
from totemd.client.files import FileEntry, HeldLock, OldVersion
from totemd.client.requests import Request

T = TypeVar("T")

Plan: TypeAlias = Generator[Request[Any] | float, Any, T]

LEASE_S: Final = 20.0
"""The default lease of a lock: it passes on this long after its holder has failed."""

GOODBYE_S: Final = 2.0
"""How long giving a lock back may take."""

AGAIN_S: Final = 0.5
"""After so long it is tried again what failed for a reason that passes."""

PASSING: Final = frozenset({"locked", "busy", "no_quorum", "open"})
"""Such reasons."""

ANSWER_S: Final = 10.0
"""What an answer may take besides the time that its request has; a store that lives answers within milliseconds."""


def patience_s(request: Request[Any], answer_s: float = ANSWER_S) -> float:
    """How long to wait for an answer."""
    for name in ("timeout_s", "wait_s"):
        time_s = request.arguments.get(name)
        if isinstance(time_s, (int, float)) and time_s > 0:
            answer_s += time_s
    return answer_s


def entries(path: str | int, *, whole: bool) -> Plan[tuple[FileEntry, ...]]:
    """All that lies in a directory."""
    found: list[FileEntry] = []
    while True:
        part = yield files.entries(path, whole=whole, after=found[-1].path if found else "")
        found += part.entries
        if not part.more:
            return tuple(found)


def old_at(path: str, time_ns: int) -> Plan[tuple[OldVersion, ...]]:
    """All that was there at that time and is not there as it was."""
    found: list[OldVersion] = []
    after, more = "", True
    while more:
        part = yield files.old_at(path, time_ns, after)
        found += part.versions
        after, more = part.after, part.more
    return tuple(found)


def locks() -> Plan[tuple[HeldLock, ...]]:
    """All locks that somebody has."""
    found: list[HeldLock] = []
    more = True
    while more:
        part = yield files.lock_list(found[-1].name if found else "")
        found += part.locks
        more = part.more
    return tuple(found)


_CLOCK_BOOTTIME = getattr(time, "CLOCK_BOOTTIME", 7)
"""Python builds may lack the name; the number is part of the kernel's interface."""


def clock() -> float:
    """Seconds that go on while the machine sleeps, as they do for the others."""
    return time.clock_gettime(_CLOCK_BOOTTIME)


class Lease:
    """A lock, and until when it is surely this program's: counted from the moment before the last renewal was sent that
    was confirmed. `token` is larger than that of everybody who had the lock before."""

    def __init__(self, name: str, token: int, lease_s: float, sent_at: float) -> None:
        self.name = name
        self.token = token
        self.lease_s = lease_s
        self.until = sent_at + lease_s
        self.lost = ""
        """Why it is another's now, or may be."""

    @property
    def left_s(self) -> float:
        """For how long it is surely ours yet, without a further renewal."""
        return 0.0 if self.lost else max(0.0, self.until - clock())

    def is_held(self) -> bool:
        """Whether it surely is."""
        if not self.lost and self.until <= clock():
            self.lost = f"it could not be renewed for {self.lease_s:g} s"
        return not self.lost


def acquire(name: str, lease_s: float, wait_s: float, now: Callable[[], float] = clock) -> Plan[Lease]:
    """Have a lock, within `wait_s`: whatever passes is waited for."""
    deadline = now() + wait_s
    while True:
        sent_at = now()
        left_s = max(0.0, deadline - sent_at)
        try:
            token = yield files.lock_acquire(name, round(lease_s * 1000), wait_s=left_s)
            if now() - sent_at > lease_s / 4:
                # It came somewhere in between, so nobody knows how much of the lease is left.
                sent_at = now()
                yield from _renew_first(name, token, lease_s)
            return Lease(name, token, lease_s, sent_at)
        except (Refused, ConnectionLost, CannotConnect) as error:
            if not left_s or (isinstance(error, Refused) and error.code not in PASSING):
                raise
        yield min(AGAIN_S, left_s)


def _renew_first(name: str, token: int, lease_s: float) -> Plan[None]:
    try:
        yield files.lock_renew(name, token, timeout_s=lease_s / 4)
    except TotemdClientError as error:
        with suppress(TotemdClientError):
            yield files.lock_release(name, token)
        raise Refused("locked", f"lock {name!r} came, and could not be kept: {error}") from None


def keep(lease: Lease, now: Callable[[], float] = clock) -> Plan[None]:
    """Renew a lock in time, until it is lost."""
    pause_s = min(AGAIN_S, lease.lease_s / 10)
    while lease.is_held():
        yield max(0.0, lease.until - lease.lease_s * 3 / 4 - now())
        sent_at = now()
        try:
            yield files.lock_renew(lease.name, lease.token, timeout_s=lease.lease_s / 4)
        except Refused as error:
            if error.code not in PASSING:
                lease.lost = error.message
                return
            yield pause_s
        except TotemdClientError:
            yield pause_s
        else:
            lease.until = sent_at + lease.lease_s
