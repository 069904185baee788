"""What a service waits for on a node, and until when (OWN-39). The parts that act on a wait take its deadline here."""

from enum import Enum, auto
from typing import Final

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.timer import Stopwatch
from totemd.ownership.states import State
from totemd.record import record

LOOK_S: Final = 60.0
"""How long an owner says "starting" while its host has yet to look at changed units or addresses."""
START_MAX_S: Final = 86400.0
"""How long a start may outlast the limits that the user has set. A recovery needs hours, and may have no timeout."""
CATCH_UP_S: Final = 2.0
"""How long a host gets to move a stop's deadline that has passed. The whole process may have stood still."""

WAITING: Final = frozenset({State.ASSIGNED, State.HALTED, State.STARTING, State.PAUSED, State.STOPPING})
"""The states in which an owner with quorum must have a `Wait`, except in maintenance. A stop always has one."""


class Awaited(Enum):
    """What a wait is for. Each says what follows if its deadline passes."""

    LOOK = auto()
    """The host's first look. The owner publishes that the state is unknown."""
    OTHER_NODES = auto()
    """Their reports on new units or addresses. The start goes ahead without them."""
    OTHER_SERVICE = auto()
    """A service that must run first. The owner releases this one."""
    TURN = auto()
    """The other starts on this node. They no longer count."""
    INTENT = auto()
    """The end of an intent to fence. The record can be written again."""
    OWN_ACTION = auto()
    """Whatever else keeps the owner from a start or a release. It ends its tenure."""
    ADOPTION = auto()
    """The acknowledgement of the claim. The copy is stopped."""
    START = auto()
    """The units and the check. The service has failed."""
    STOP = auto()
    """The present step of the host's stop. What is left is killed."""


@record
class Wait:
    awaited: Awaited
    until: float


def for_look(context: Context) -> Wait:
    assert context.state is State.UNKNOWN
    return Wait(Awaited.LOOK, context.copy.entered_at + LOOK_S)


def for_start(context: Context) -> Wait:
    """Return the last limit of a start or a pause. The host's own limits are usually much shorter."""
    assert context.state in (State.STARTING, State.PAUSED)
    settings = context.definition.supervision
    limit_s = context.workload.start_timeouts_s + settings.startup_s + START_MAX_S
    if context.state is State.PAUSED:
        limit_s += settings.restart_wait_s
    return Wait(Awaited.START, context.copy.entered_at + limit_s)


class StopWait:
    """Ends a stop with which the host gets nowhere."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._overdue = Stopwatch(context.timer)
        """Runs from the first step that finds the host's own deadline passed."""

    def step(self) -> Wait:
        """Kill the service if it is time, and return the wait."""
        context = self._context
        assert context.state is State.STOPPING
        ends_by = context.workload.stop_ends_by
        self._overdue.run_if(context.timer.reached(ends_by))
        until = max(ends_by + CATCH_UP_S, self._overdue.reaches_at(CATCH_UP_S))
        context.copy.kill_at(until)
        return Wait(Awaited.STOP, until)
