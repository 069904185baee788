"""Simulated lock holders: a client that behaves like `totemctl lock`, and its store's lock extension logic.

In production, that logic is in `files.store.presence` and `files.store.lock_requests`.
"""

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final

from totemd.files.core.extensions import AGAIN_S, POLLS, Extensions
from totemd.files.core.operations import Acquire, Renew

if TYPE_CHECKING:
    from totemd.ids import NodeId
    from totemd.sim.stores import SimulatedStore
    from totemd.sim.world import World

NAME: Final = "held"
"""The name of the lock that all simulated lock clients compete for."""

LOOK_S: Final = 0.1
"""How often a client without the lock checks whether it is free."""

CLOCK_FAULTS: Final = frozenset({"stall", "jump", "drift"})
"""The schedule actions that disturb clocks and so break the assumptions of the quorum lease.

In a simulation with one of them, stores never extend a lock's lease on their own.
"""


class SimulatedPresence:
    """A simulated file store's check-ins with its daemon, which let it extend its clients' locks without a replicated
    write.

    An instance lasts for one connection to the daemon.
    """

    def __init__(self, world: "World", store: "SimulatedStore") -> None:
        self._world = world
        self._store = store
        replica = store.replica
        self._extensions = Extensions(store.identity.life, replica.state, replica.leases)
        self._trusts_clocks = CLOCK_FAULTS.isdisjoint(action.verb for action in world.schedule.actions)
        self._review_at = inf

    def review(self) -> None:
        """Poll the daemon so that it does not disconnect the store."""
        if self._store.presence is self and (self._review_at == inf or self._review_at <= self._world.now):
            self._review_at = inf
            self._extensions.review(self._world.now)
            self._confirm(lambda: None)

    def _confirm(self, then: Callable[[], None]) -> None:
        store, extensions = self._store, self._extensions

        def answered(answer: tuple[int, tuple[int, ...]]) -> None:
            if store.presence is not self:
                return
            extensions.confirmed(*(answer if self._trusts_clocks else (0, ())))
            review_at = self._world.now + extensions.timeout_s / POLLS
            if review_at < self._review_at:
                self._review_at = review_at
                store.when_running(review_at, self.review)
            then()

        store.confirm(extensions.timeout_s, answered)

    def hold(self, operation: Acquire | Renew, lease_s: float, granted: Callable[[int], None]) -> None:
        """Acquire or renew a lock for a client, and call `granted` with the fencing token at most once.

        A failure is not reported.
        """
        world, store, extensions, asked_at = self._world, self._store, self._extensions, self._world.now
        done = False

        def finish(token: int) -> None:
            nonlocal done
            if not done:
                done = True
                granted(token)

        def extend() -> None:
            if done or not isinstance(operation, Renew) or world.now > asked_at + lease_s / 4:
                return
            if extensions.extend(NAME, operation.token, asked_at, world.now):
                finish(operation.token)
            elif extensions.may_extend(NAME, world.now):
                store.when_running(world.now + AGAIN_S, lambda: self._confirm(extend))

        def confirmed() -> None:
            extend()
            if not done:
                term, submitted_at = extensions.term, world.now

                def committed(token: int) -> None:
                    extensions.committed(NAME, token, term, submitted_at)
                    finish(token)

                store.submit(operation, committed)

        extensions.expect(lease_s)
        self._confirm(confirmed)


class Holder:
    """A simulated client that acquires the test lock whenever it is free and renews it, until it is killed at
    `killed_at`.

    Losing the lock before `survives_until` is reported as a violation.
    """

    def __init__(
        self, world: "World", nodeid: "NodeId", lease_s: float, killed_at: float, survives_until: float
    ) -> None:
        self._world = world
        self._nodeid = nodeid
        self._lease_s = lease_s
        self._killed_at = killed_at
        self._survives_until = survives_until
        self._token = 0
        self._until = 0.0
        self._next_at = 0.0
        """The time at which the client next asks to acquire or renew the lock."""
        self._session = 1000
        self._look()

    def _look(self) -> None:
        world, lease_s = self._world, self._lease_s
        if world.now >= self._killed_at:
            return
        if self._token and world.now >= self._until - lease_s / 4:
            # `totemctl lock` stops its command now.
            if world.now < self._survives_until:
                text = f"the holder on node {self._nodeid} could not renew token {self._token} (lease {lease_s:g} s)"
                world.violated("a holder survives stalls", "FIL-12", text)
            self._token = 0
        if world.now >= self._next_at:
            self._request()
        world.at(world.now + min(LOOK_S, lease_s / 20), self._look)

    def _request(self) -> None:
        world, lease_s = self._world, self._lease_s
        life = world.lives.get(self._nodeid)
        store = None if life is None else life.store
        if store is None or not store.alive:
            return
        operation: Acquire | Renew = Renew(NAME, self._token)
        if not self._token:
            if store.replica.state.locks.get(NAME) is not None:
                return
            self._session += 1
            operation = Acquire(NAME, self._session, round(lease_s * 1000))
        sent_at, had = world.now, self._token
        self._next_at = sent_at + lease_s / 4 + min(0.5, lease_s / 10)

        def granted(token: int) -> None:
            assert world.witness is not None
            if had == self._token and world.now < sent_at + lease_s / 2:
                self._token, self._until, self._next_at = token, sent_at + lease_s, sent_at + lease_s / 4
                world.witness.holds(NAME, token, self._until)

        def arrive() -> None:
            if store.presence is None:
                store.submit(operation, granted)
            else:
                store.presence.hold(operation, lease_s, granted)

        store.when_running(world.now, arrive)


def expect_failover(world: "World", seconds: float) -> None:
    """Check that the lock is taken from its current holder, which has failed, within `seconds`."""

    def tokens() -> list[tuple[int, int]]:
        """Return (version, fencing token of the test lock) for each running replica. The token is 0
        if the lock is free."""
        states = [life.store.replica.state for life in world.living if life.store is not None]
        return [(state.version, lock.token if (lock := state.locks.get(NAME)) else 0) for state in states]

    _, token = max(tokens(), default=(0, 0))

    def check() -> None:
        if token and max(tokens(), default=(0, 0))[1] == token:
            text = f"token {token} still holds the lock {seconds:g} s after its holder failed"
            world.violated("a lock fails over", "FIL-12", text)

    world.at(world.now + seconds, check)
