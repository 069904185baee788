"""Local lease extension: renews the locks of this node's clients without a replicated operation.

This keeps the locks from expiring while the ring is stalled. The rules and the safety argument are in docs/locks.md.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.files.core.leases import Leases
from totemd.files.core.state import State
from totemd.record import record

TIMEOUT_S: Final = 2.0, 60.0
"""Lower and upper bound, in seconds, of the timeout after which the daemon disconnects a frozen totemd-files process.

Within these bounds, the timeout is half the shortest lock lease on the node.
"""

POLLS: Final = 4
"""How many times totemd-files polls its daemon within the timeout after which the daemon would disconnect it."""

AGAIN_S: Final = 0.05
"""The interval, in seconds, at which the daemon is polled while a lock renewal waits for the other nodes."""


@record
class HeldLock:
    """A lock held by a local client, which no other client can get before the time `until`.

    `term` is the daemon's quorum term when the lock was committed: a number that changes after any loss of quorum.
    """

    token: int
    term: int
    until: float


class Extensions:
    """Tracks which locks of local clients can be extended without a replicated operation.

    An instance serves one incarnation of totemd-files (`life`) during one connection to the daemon.
    """

    def __init__(self, life: bytes, state: State, leases: Leases) -> None:
        self._incarnation = life
        self._state = state
        self._leases = leases
        self._held_locks: dict[str, HeldLock] = {}
        self.term = 0
        """The last quorum term that the daemon has reported: a number that changes whenever its quorum lease lapses."""
        self._is_confirmed = False
        self._shortest_s = self._requested_s = inf
        """The shortest lock lease among local clients, and the shortest one requested since the last `review`."""

    @property
    def timeout_s(self) -> float:
        """The watchdog timeout: the daemon disconnects totemd-files if it sends no request for this long."""
        return min(max(TIMEOUT_S[0], min(self._shortest_s, self._requested_s) / 2), TIMEOUT_S[1])

    def expect(self, lease_s: float) -> None:
        """Note a lock lease that is about to be requested, so that the daemon's watchdog timeout can adapt to it."""
        self._requested_s = min(self._requested_s, lease_s)

    def review(self, now: float) -> None:
        """Forget expired local locks, and recompute the watchdog timeout from the shortest remaining lease.

        Call this POLLS times per `timeout_s`.
        """
        self._held_locks = {name: hold for name, hold in self._held_locks.items() if now < hold.until}
        self._shortest_s, self._requested_s = self._requested_s, inf
        for lock in self._state.locks.all().values():
            for session, lease_ms in ((lock.holder, lock.lease_ms), *lock.waiters):
                if session.life == self._incarnation:
                    self._shortest_s = min(self._shortest_s, lease_ms / 1000)

    def confirmed(self, term: int, nodes: Collection[int]) -> None:
        """Record the daemon's reply to a poll, which decides whether locks may be extended locally.

        `term` is a number that changes whenever the daemon has been without a quorum lease from a majority; it is 0 if
        the daemon cannot confirm this process's presence now. `nodes` are the nodes that grant the lease.
        """
        self.term, self._is_confirmed = term or self.term, term != 0
        replicas = self._state.copies.values()
        if term and 2 * sum(replica.nodeid in nodes for replica in replicas) < len(replicas):
            # The other side could commit an expiry if an operator forced its quorum.
            self.term, self._held_locks = 0, {}

    def committed(self, name: str, token: int, term: int, submitted_at: float) -> None:
        """Record that a local client's lock acquisition or renewal was committed, so that the lock can be extended
        locally.

        `term` is the value of `self.term` from before the operation was submitted.
        """
        lock = self._state.locks.get(name)
        if lock is not None and lock.token == token and term:
            self._held_locks[name] = HeldLock(token, term, submitted_at + lock.lease_ms / 1000)

    def drop(self, name: str, token: int) -> None:
        """Stop extending a lock that is being released."""
        if name in self._held_locks and self._held_locks[name].token == token:
            del self._held_locks[name]

    def may_extend(self, name: str, now: float) -> bool:
        """Return whether a lock qualifies for local extension.

        It does if, ever since the lock was committed, the daemon has kept its quorum lease and the lock's own lease has
        not run out.
        """
        hold = self._held_locks.get(name)
        return hold is not None and hold.term == self.term and now < hold.until

    def extend(self, name: str, token: int, asked_at: float, now: float) -> bool:
        """Extend a lock by one lease from `asked_at` without involving other nodes. Return whether that was possible.

        The last call of `confirmed` must carry the daemon's reply to a request that was sent at `asked_at` or later.
        """
        if not self._is_confirmed or not self.may_extend(name, now):
            return False
        hold, lock = self._held_locks[name], self._state.locks.get(name)
        if lock is None or not (hold.token == lock.token == token and lock.holder.life == self._incarnation):
            return False
        self._held_locks[name] = HeldLock(token, hold.term, max(hold.until, asked_at + lock.lease_ms / 1000))
        self._leases.restart(name, lock, now)
        return True
