"""The acquisitions of locks that this node's clients have under way, and the limits on their lock requests."""

from collections import Counter
from typing import Final

import trio

from totemd.files.core.errors import FileError
from totemd.files.core.locks import WAITING_MAX, Locks
from totemd.files.core.rights import Caller
from totemd.files.core.state import Stored
from totemd.files.store.store import FileStore

USER_REQUESTS_MAX: Final = 2000
"""How many lock requests of one kind a non-root user may have unanswered on a node. Further ones are told "busy"."""

UPKEEP_MAX: Final = 16
"""How many renewals and releases of all non-root users may be in progress at once; further ones wait."""

QUEUEING_MAX: Final = 16
"""How many of root's acquisitions and withdrawals may be in progress at once, and thus ahead of a renewal."""


class Wait:
    """One acquisition, from its request until it is granted or completely withdrawn."""

    def __init__(self, name: str, ticket: int, caller: Caller) -> None:
        self.name = name
        self.ticket = ticket
        self.caller = caller
        self.scope = trio.CancelScope()
        """Cancelling this scope withdraws the acquisition."""
        self.ended = trio.Event()
        self.changed: trio.Event | None = None
        """While the acquisition is queued, an event that is set when it leaves the queue."""


class LockWaits:
    """What the lock requests of all connections share."""

    def __init__(self, store: FileStore) -> None:
        self.upkeep = trio.Semaphore(UPKEEP_MAX)
        self.queueing = trio.Semaphore(QUEUEING_MAX)
        self._store = store
        self._waits: dict[str, dict[int, Wait]] = {}
        self._counts: Counter[tuple[str, str | None]] = Counter()
        store.followers.append(self._follow)

    def admit(self, kind: str, caller: Caller) -> None:
        """Count a request until `dismiss` is called. Raise FileError if there are too many of its kind."""
        for key, limit in _limits(kind, caller):
            if self._counts[key] >= limit:
                raise FileError("busy", f"too many lock requests are unanswered on this node: the limit is {limit}")
        for key, _ in _limits(kind, caller):
            self._counts[key] += 1

    def dismiss(self, kind: str, caller: Caller) -> None:
        """Stop counting a request."""
        for key, _ in _limits(kind, caller):
            self._counts[key] -= 1
            if not self._counts[key]:
                del self._counts[key]

    def add(self, name: str, ticket: int, caller: Caller) -> Wait:
        """Register an acquisition. It counts until it is removed, which may be long after its client has left."""
        if self.get(name, ticket) is not None:
            raise FileError("exists", f"another request for lock {name!r} has the same ticket")
        self.admit("wait", caller)
        wait = self._waits.setdefault(name, {})[ticket] = Wait(name, ticket, caller)
        return wait

    def get(self, name: str, ticket: int) -> Wait | None:
        """Return an acquisition that is under way."""
        return self._waits.get(name, {}).get(ticket)

    def remove(self, wait: Wait) -> None:
        """Forget an acquisition that has ended."""
        del self._waits[wait.name][wait.ticket]
        if not self._waits[wait.name]:
            del self._waits[wait.name]
        self.dismiss("wait", wait.caller)
        wait.ended.set()

    async def granted(self, wait: Wait) -> int:
        """Wait until an acquisition leaves the lock's queue. Return its token, or 0 if it was not granted."""
        while True:
            lock = self._store.state.locks.get(wait.name)
            if lock is not None and lock.holder.number == wait.ticket:
                return lock.token
            if wait.ticket not in self._queued(wait.name):
                return 0
            wait.changed = trio.Event()
            await wait.changed.wait()

    def _queued(self, name: str) -> set[int]:
        lock = self._store.state.locks.get(name)
        return set() if lock is None else {session.number for session, _ in lock.waiters}

    def _follow(self, changes: Stored) -> None:
        # Only those who have left the queue are woken, or each change of a long queue would take quadratic time.
        if self._waits:
            for name in self._waits.keys() & Locks.named(changes.items):
                waits = self._waits[name]
                for ticket in waits.keys() - self._queued(name):
                    if (changed := waits[ticket].changed) is not None:
                        changed.set()


def _limits(kind: str, caller: Caller) -> tuple[tuple[tuple[str, str | None], int], ...]:
    if caller.is_root:
        return (((kind, caller.user), WAITING_MAX),)
    return ((kind, caller.user), USER_REQUESTS_MAX), ((kind, None), WAITING_MAX)
