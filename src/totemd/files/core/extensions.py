"""Extends the locks of a store's own clients without a replicated operation, so that a stalled ring does not end them.
The rules and the safety argument are in docs/locks.md."""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.files.core.leases import Leases
from totemd.files.core.state import State
from totemd.record import record

TIMEOUT_S: Final = 2.0, 60.0
"""The daemon disconnects a frozen store after half the shortest lease on its node, but within these bounds."""

POLLS: Final = 4
"""How many times per timeout a store polls its daemon."""

AGAIN_S: Final = 0.05
"""The polling interval while a renewal waits for the other stores."""


@record
class Hold:
    """A lock that was committed to a client of this store in the daemon's `term`. It is safe up to the time `until`."""

    token: int
    term: int
    until: float


class Extensions:
    """The holds of one store, whose incarnation is `life`, during one connection to the daemon."""

    def __init__(self, life: bytes, state: State, leases: Leases) -> None:
        self._life = life
        self._state = state
        self._leases = leases
        self._holds: dict[str, Hold] = {}
        self.term = 0
        """The last term that the daemon has reported."""
        self._is_confirmed = False
        self._shortest_s = self._requested_s = inf
        """The shortest lease of local holders and waiters, and the shortest one requested since the last `review`."""

    @property
    def timeout_s(self) -> float:
        """How long the daemon should wait for this store's next request."""
        return min(max(TIMEOUT_S[0], min(self._shortest_s, self._requested_s) / 2), TIMEOUT_S[1])

    def expect(self, lease_s: float) -> None:
        """Note that a client is about to acquire or renew a lock with this lease."""
        self._requested_s = min(self._requested_s, lease_s)

    def review(self, now: float) -> None:
        """Drop the holds that have expired, and adjust the timeout. Call this POLLS times per timeout."""
        self._holds = {name: hold for name, hold in self._holds.items() if now < hold.until}
        self._shortest_s, self._requested_s = self._requested_s, inf
        for lock in self._state.locks.all().values():
            for session, lease_ms in ((lock.holder, lock.lease_ms), *lock.waiters):
                if session.life == self._life:
                    self._shortest_s = min(self._shortest_s, lease_ms / 1000)

    def confirmed(self, term: int, nodes: Collection[int]) -> None:
        """Record the daemon's reply: the store's term or 0, and the nodes whose grants the daemon holds."""
        self.term, self._is_confirmed = term or self.term, term != 0
        copies = self._state.copies.values()
        if term and 2 * sum(copy.nodeid in nodes for copy in copies) < len(copies):
            # The other side could commit an expiry if an operator forced its quorum.
            self.term, self._holds = 0, {}

    def committed(self, name: str, token: int, term: int, submitted_at: float) -> None:
        """Note that an acquisition or renewal was committed. `term` was read before it was submitted."""
        lock = self._state.locks.get(name)
        if lock is not None and lock.token == token and term:
            self._holds[name] = Hold(token, term, submitted_at + lock.lease_ms / 1000)

    def drop(self, name: str, token: int) -> None:
        """Stop extending a lock that is being released."""
        if name in self._holds and self._holds[name].token == token:
            del self._holds[name]

    def may_extend(self, name: str, now: float) -> bool:
        """Return whether this store has been present, and the lock safe, continuously since the lock's commit."""
        hold = self._holds.get(name)
        return hold is not None and hold.term == self.term and now < hold.until

    def extend(self, name: str, token: int, asked_at: float, now: float) -> bool:
        """Make a lock safe for one lease from `asked_at`, if that is possible without the other stores.

        The last call of `confirmed` must carry the reply to a request that was sent at `asked_at` or later.
        """
        if not self._is_confirmed or not self.may_extend(name, now):
            return False
        hold, lock = self._holds[name], self._state.locks.get(name)
        if lock is None or not (hold.token == lock.token == token and lock.holder.life == self._life):
            return False
        self._holds[name] = Hold(token, hold.term, max(hold.until, asked_at + lock.lease_ms / 1000))
        self._leases.restart(name, lock, now)
        return True
