"""Renews the cluster locks that local clients hold, without contacting the other nodes.

This keeps the locks from expiring while the ring is stalled. protocol/20-files.md gives the rules and explains why
this is safe.
"""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final

from totemd.files.core.leases import Leases
from totemd.files.core.state import State
from totemd.ids import NodeId
from totemd.record import record

TIMEOUT_S: Final = 2.0, 60.0
"""The (minimum, maximum) seconds that the store may be silent before the daemon disconnects it.

Within these bounds, the timeout is half the shortest lease on the node.
"""

POLLS: Final = 4
"""The number of heartbeats that the store sends to the daemon per `Extensions.timeout_s`."""

AGAIN_S: Final = 0.05
"""Seconds between attempts to renew a client's cluster lock without the other nodes.

Such a local renewal needs the consent of this node's totemd. If it fails, the other nodes are asked instead, and the
local attempts continue while their answer is awaited.
"""


@record
class HeldLock:
    """A cluster lock held by a client on this node. No other client can get the lock before the time `until`."""

    # `term` is the daemon's quorum generation number from when the lock was committed. That number changes after any
    # break in the daemon's quorum lease.

    token: int
    term: int
    until: float


class Extensions:
    """Tracks which cluster locks this node may renew for its clients without asking the other nodes.

    This is safe because the other nodes do not time a lock while its holder's node is still in contact with them.
    """

    # Each connection to the daemon gets a new instance. `life` is the id that this process chose at startup.

    def __init__(self, life: bytes, state: State, leases: Leases) -> None:
        self._incarnation = life
        self._state = state
        self._leases = leases
        self._held_locks: dict[str, HeldLock] = {}
        self.term = 0
        """The number that totemd last reported for this node's current uninterrupted period of quorum.

        It changes whenever a majority of the votes has not been confirmed in time. It is 0 if no number can be relied
        on.
        """
        self._is_confirmed = False
        self._shortest_s = inf
        """The shortest lease, in seconds, among the locks that local clients hold or wait for."""
        self._requested_s = inf
        """The shortest lease, in seconds, that a local client has asked for since the last `review`."""

    @property
    def timeout_s(self) -> float:
        """The number of seconds without a request after which totemd considers totemd-files hung and disconnects it."""
        return min(max(TIMEOUT_S[0], min(self._shortest_s, self._requested_s) / 2), TIMEOUT_S[1])

    def expect(self, lease_s: float) -> None:
        """Record that a local client is about to request a lock with a lease of `lease_s` seconds."""
        # A short lease lowers `timeout_s`, so that a hang of this process does not delay the expiry for long.
        self._requested_s = min(self._requested_s, lease_s)

    def spare(self, paused: Mapping[NodeId, float], now: float) -> None:
        """Keep the locks of the nodes that the daemon reports as paused."""
        self._leases.spare(paused, now)

    def review(self, now: float) -> None:
        """Forget expired locks, and find the shortest time to live among the locks that local clients hold or await.

        Call this each time totemd-files sends a heartbeat to totemd.
        """
        # The shortest lease determines `timeout_s`, after which the daemon disconnects this process if it hangs.
        # Only then do the other nodes start their expiry timers for this node's locks.
        # Heartbeats are sent every `timeout_s / POLLS` seconds.
        self._held_locks = {name: hold for name, hold in self._held_locks.items() if now < hold.until}
        self._shortest_s, self._requested_s = self._requested_s, inf
        for lock in self._state.locks.all().values():
            for session, lease_ms in ((lock.holder, lock.lease_ms), *lock.waiters):
                if session.life == self._incarnation:
                    self._shortest_s = min(self._shortest_s, lease_ms / 1000)

    def confirmed(self, term: int, nodes: Collection[int]) -> None:
        """Record totemd's answer to whether this node is still in contact with a majority of the votes.

        - `term` identifies the current uninterrupted period of such contact. It is 0 if the answer is no.
        - `nodes` are the members that confirm that this node is still in their ring.
        """
        self.term, self._is_confirmed = term or self.term, term != 0
        replicas = self._state.copies.values()
        if term and 2 * sum(replica.nodeid in nodes for replica in replicas) < len(replicas):
            # The other side could commit an expiry if an operator forced its quorum.
            self.term, self._held_locks = 0, {}

    def committed(self, name: str, token: int, term: int, submitted_at: float) -> None:
        """Record that the cluster has granted or renewed the lock `name` for a client on this node.

        The lease starts at `submitted_at`, when the request was sent. This node may renew the lock locally while `term`
        lasts.
        """
        # The caller reads `term` from `self.term` before it sends the request.
        lock = self._state.locks.get(name)
        if lock is not None and lock.token == token and term:
            self._held_locks[name] = HeldLock(token, term, submitted_at + lock.lease_ms / 1000)

    def drop(self, name: str, token: int) -> None:
        """Forget the lock `name`, which a local client is releasing. Do nothing unless `token` is its fencing token."""
        if name in self._held_locks and self._held_locks[name].token == token:
            del self._held_locks[name]

    def may_extend(self, name: str, now: float) -> bool:
        """Return whether this node may renew the lock `name` locally."""
        # The lease must still be running. An unchanged `term` shows that the daemon has kept its quorum lease ever
        # since the cluster last committed an `Acquire` or `Renew` for the lock.
        hold = self._held_locks.get(name)
        return hold is not None and hold.term == self.term and now < hold.until

    def extend(self, name: str, token: int, asked_at: float, now: float) -> bool:
        """Try to renew the lock `name` without asking the other nodes. Return whether the lock was renewed.

        `token` is the lock's fencing token. `asked_at` is when the renewal was requested; the lock's time to live
        restarts then.

        A renewal is safe only if this node still had quorum at `asked_at`. The caller must therefore query totemd after
        that time, and record the reply with the method `confirmed` before this call.
        """
        if not self._is_confirmed or not self.may_extend(name, now):
            return False
        hold, lock = self._held_locks[name], self._state.locks.get(name)
        if lock is None or not (hold.token == lock.token == token and lock.holder.life == self._incarnation):
            return False
        self._held_locks[name] = HeldLock(token, hold.term, max(hold.until, asked_at + lock.lease_ms / 1000))
        self._leases.restart(name, lock, now)
        return True
