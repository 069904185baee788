"""Simulated clients that hold a cluster-wide lock, as `totemctl lock` does.

This module also checks that the lock is freed in time when its holder fails.
"""

from typing import Final

from simulator.simulation import Simulation
from simulator.stores import FileChecker
from totemd.files.core.operations import Acquire, Renew
from totemd.ids import NodeId

NAME: Final = "held"
"""The name of the lock that all simulated lock clients compete for."""

LOOK_S: Final = 0.1
"""How often a client without the lock checks whether it is free."""


class Holder:
    """A simulated client that competes for a cluster lock, and keeps renewing the lock once it has it.

    It dies at `killed_at`. The test fails if it loses the lock before `survives_until`.
    """

    def __init__(
        self,
        sim: Simulation,
        file_checker: FileChecker,
        nodeid: NodeId,
        lease_s: float,
        killed_at: float,
        survives_until: float,
    ) -> None:
        self._sim = sim
        self._file_checker = file_checker
        self._nodeid = nodeid
        self._lease_s = lease_s
        self._killed_at = killed_at
        self._survives_until = survives_until
        self._token = 0
        self._until = 0.0
        self._next_at = 0.0
        """The time at which the client next asks to acquire or renew the lock."""
        self._session = 1000
        self._poll()

    def _poll(self) -> None:
        sim, lease_s = self._sim, self._lease_s
        if sim.now >= self._killed_at:
            return
        if self._token and sim.now >= self._until - lease_s / 4:
            # `totemctl lock` stops its command now.
            if sim.now < self._survives_until:
                text = (
                    f"node {self._nodeid} could not renew its lock during a stall that the lock should have survived "
                    f"(fencing token {self._token}, lease {lease_s:g} s)"
                )
                sim.violated("a holder survives stalls", "FIL-12", text)
            self._token = 0
        if sim.now >= self._next_at:
            self._request()
        sim.at(sim.now + min(LOOK_S, lease_s / 20), self._poll)

    def _request(self) -> None:
        sim, lease_s = self._sim, self._lease_s
        store = self._file_checker.stores.get(self._nodeid)
        if store is None or not store.alive:
            return
        operation: Acquire | Renew = Renew(NAME, self._token)
        if not self._token:
            if store.replica.state.locks.get(NAME) is not None:
                return
            self._session += 1
            operation = Acquire(NAME, self._session, round(lease_s * 1000))
        sent_at, had = sim.now, self._token
        self._next_at = sent_at + lease_s / 4 + min(0.5, lease_s / 10)

        def granted(token: int) -> None:
            if had == self._token and sim.now < sent_at + lease_s / 2:
                self._token, self._until, self._next_at = token, sent_at + lease_s, sent_at + lease_s / 4
                self._file_checker.holds(NAME, token, self._until)

        def arrive() -> None:
            if store.presence is None:
                store.submit(operation, granted)
            else:
                store.presence.hold(operation, lease_s, granted)

        store.when_running(sim.now, arrive)


def _newest_token(file_checker: FileChecker) -> int:
    """Return the lock's fencing token in the most advanced replica, or 0 if it is free."""
    states = [store.replica.state for store in file_checker.current_stores()]
    tokens = [(state.version, lock.token if (lock := state.locks.get(NAME)) else 0) for state in states]
    return max(tokens, default=(0, 0))[1]


def expect_spared(sim: Simulation, file_checker: FileChecker, seconds: float) -> None:
    """Fail the simulation if the current holder loses the cluster lock within `seconds`."""
    token = _newest_token(file_checker)

    def check() -> None:
        if token and _newest_token(file_checker) != token:
            text = f"the lock (fencing token {token}) was taken from its holder during a pause of {seconds:g} s"
            sim.violated("a paused node keeps its locks", "LATE-12", text)

    sim.at(sim.now + seconds, check)


def expect_failover(sim: Simulation, file_checker: FileChecker, seconds: float) -> None:
    """Fail the simulation unless the current holder loses the cluster lock within `seconds`.

    Call this when the holder fails. The lock's state is read from the replicas that `file_checker` observes.
    """
    token = _newest_token(file_checker)

    def check() -> None:
        if token and _newest_token(file_checker) == token:
            text = f"the lock (fencing token {token}) is still held {seconds:g} s after its holder failed"
            sim.violated("a lock fails over", "FIL-12", text)

    sim.at(sim.now + seconds, check)
