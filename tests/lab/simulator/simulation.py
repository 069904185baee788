"""The simulator's base classes: the virtual clock with its event queue, and the interface of a simulated daemon.

Every event is an entry in one heap, ordered by time and then by insertion, so a schedule always produces the same
history.
"""

import heapq
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from traceback import extract_tb
from typing import Any, Final

from simulator.history import (
    Event,
    History,
    Violation,
)
from simulator.host import Host
from simulator.schedules.schedule import Schedule
from simulator.trace import NETWORK, Trace
from totemd.ids import NodeId
from totemd.node import Node

LOOK_S: Final = 0.05
"""The interval, in virtual time, at which the simulator checks queue sizes and whether it may stop."""

# Packets that would arrive later are dropped, so that they do not disturb the recovery.
CLEAR_S: Final = 0.05
"""Seconds after the end of fault injection at which the simulator discards packets that are still delayed."""

BEGIN_NS: Final = 1_800_000_000 * 10**9


class Simulation(ABC):
    """The virtual clock, event queue and hosts of one simulation, and the events and violations recorded so far."""

    def __init__(self, schedule: Schedule, trace: Trace | None) -> None:
        self.schedule = schedule
        self.trace = trace
        self.now = 0.0
        self.steps = 0
        self.packets = 0
        self.history: History = []
        self.violations: list[Violation] = []
        self.hosts = {nodeid: Host(nodeid, schedule.seed) for nodeid in range(1, schedule.nodes + 1)}
        self.is_calm = False
        """Whether all faults have ended."""
        self._events: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._event_count = 0

    @property
    def wall_ns(self) -> int:
        """The time of day on all hosts. Recoveries number their versions by it."""
        return BEGIN_NS + round(self.now * 1e9)

    def at(self, time: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule `action` to run at `time`."""
        self._event_count += 1
        heapq.heappush(self._events, (time, self._event_count, action, arguments))

    def run_until(self, end: float, until: Callable[[], bool] | None = None) -> bool:
        """Advance virtual time to `end`, or until the condition `until` holds. Return whether it holds."""
        if until is not None and until():
            return True
        events = self._events
        look_at = self.now
        while events and events[0][0] <= end:
            time, _, action, arguments = heapq.heappop(events)
            if time > self.now:
                self.now = time
            action(*arguments)
            if self.now >= look_at:
                look_at = self.now + LOOK_S
                if not self._inspect():
                    return False
                if until is not None and until():
                    return True
        self.now = max(self.now, end)
        return until is not None and until()

    @abstractmethod
    def _inspect(self) -> bool:
        """Run the simulator's periodic checks, such as of queue sizes. Return whether the simulation may continue."""

    def is_too_late(self, sent: float) -> bool:
        """Return whether a datagram sent at time `sent` is so late that the simulator must discard it.

        Datagrams sent during fault injection expire CLEAR_S seconds after the faults end.
        """
        # Such a packet from an old ring would trigger a membership change while the cluster is expected to be stable.
        return self.is_calm and sent < self.schedule.calm_s and self.now > self.schedule.calm_s + CLEAR_S

    def note(self, event: Event) -> None:
        """Append `event` to the simulation's history, and to its trace if there is one."""
        self.history.append(event)
        if self.trace is not None:
            self.trace.event(event)

    def report_exception(self, nodeid: NodeId, error: Exception) -> None:
        """Record an exception in a node's production code as a violation."""
        place = extract_tb(error.__traceback__)[-1]
        where = f"{place.filename.rpartition('/')[2]}:{place.lineno} in {place.name}"
        self.violated("no exception escapes", "MEM-25", f"node {nodeid}: {type(error).__name__}: {error} ({where})")

    def violated(self, promise: str, anchor: str, text: str) -> None:
        """Record that the guarantee named `promise` was violated at the current simulation time.

        `anchor` is the rule's tag in the specification. Only the first violation of each guarantee is kept.
        """
        if not any(known.property == promise for known in self.violations):
            self.violations.append(Violation(promise, anchor, text, self.now))
            if self.trace is not None:
                self.trace.line(self.now, NETWORK, f"VIOLATED {promise}: {text}")


class Daemon(ABC):
    """The interface of a simulated daemon process, as seen by its clients and by the simulator's checks.

    `number` is a unique id of the process; a restarted daemon gets a new one.
    """

    node: Node

    def __init__(self, sim: Simulation, host: Host, number: int) -> None:
        self.sim = sim
        self.began_at = sim.now
        self.host = host
        self.nodeid = host.nodeid
        self.number = number
        self.alive = True
        self.leaving = False
        self.dies_in: tuple[str, int] | None = None
        """A planned crash during ring formation, as (phase, number of steps into that phase); None if none is
        planned.
        """

    @abstractmethod
    def call(self, action: Callable[[], object]) -> None:
        """Immediately run `action`, a function that calls the simulated node.

        A ServiceError is passed on to the caller. Any other exception is reported as a violation and ends the daemon.
        """

    @abstractmethod
    def arrive(self, data: bytes, source: str, *, unicast: bool) -> None:
        """Deliver a datagram from the address `source` to this simulated daemon.

        With `unicast`, the datagram arrives on the token socket, if the daemon has a separate one.
        """

    def note(self, event: Event) -> None:
        """Add `event` to the simulation's event log, unless this daemon has exited."""
        if self.alive:
            self.sim.note(event)


def running[D: Daemon](daemons: Mapping[NodeId, D]) -> list[D]:
    """Return the daemons that have not ended, sorted by node id."""
    return [daemon for _, daemon in sorted(daemons.items()) if daemon.alive]
