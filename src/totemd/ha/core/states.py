"""The states of a service on one node, and the transitions between them (OWN-16)."""

from collections.abc import Mapping
from enum import Enum
from typing import Final

from totemd.ha.core.ports import Condition, Purpose
from totemd.record import record


class State(Enum):
    EXAMINING = "examining"
    """It is not known yet what is active here."""
    STANDBY = "standby"
    """Verified to be stopped, and not owned by this runner."""
    ASSIGNED = "assigned"
    """Verified to be stopped, and owned. It is about to start, or to be released."""
    FOUND = "found"
    """Active since before this runner examined it."""
    ADOPTING = "adopting"
    """FOUND, and reserved for this node, so that it need not stop (OWN-11)."""
    STRAY = "stray"
    """Started behind this runner's back."""
    STARTING = "starting"
    RUNNING = "running"
    PAUSED = "paused"
    FAILED = "failed"
    STOPPING = "stopping"
    HALTED = "halted"
    """Stopped as far as a local restart needs. Its mounts are still there."""
    BLOCKED = "blocked"


STOPPED: Final = frozenset({State.STANDBY, State.ASSIGNED})
FOREIGN: Final = frozenset({State.FOUND, State.ADOPTING, State.STRAY})
"""Active, but not started by this runner."""
SUPERVISED: Final = frozenset({State.STARTING, State.RUNNING, State.PAUSED, State.FAILED})

_OUTCOMES: Final = SUPERVISED - {State.STARTING}

TRANSITIONS: Final[Mapping[State, frozenset[State]]] = {
    State.EXAMINING: STOPPED | {State.FOUND},
    State.STANDBY: frozenset({State.ASSIGNED, State.STRAY, State.EXAMINING}),
    State.ASSIGNED: frozenset({State.STARTING, State.STANDBY, State.STRAY, State.EXAMINING}),
    State.FOUND: STOPPED | {State.ADOPTING, State.STARTING, State.STOPPING},
    State.ADOPTING: STOPPED | {State.STARTING, State.STOPPING},
    State.STRAY: STOPPED | {State.STARTING, State.STOPPING},
    **{state: (_OUTCOMES | {State.STOPPING}) - {state} for state in SUPERVISED},
    State.STOPPING: STOPPED | {State.HALTED, State.BLOCKED, State.STRAY},
    State.HALTED: frozenset({State.STARTING, State.STOPPING}),
    State.BLOCKED: STOPPED | {State.STRAY},
}
"""The states that may follow each one."""


def observed(state: State, condition: Condition, *, is_owner: bool) -> State:
    """Return the state that follows `state` when the host reports `condition`."""
    if condition is Condition.UNKNOWN:
        return State.EXAMINING
    if condition is Condition.STOPPED:
        return State.ASSIGNED if is_owner else State.STANDBY
    if condition is Condition.STRAY and state in FOREIGN:
        return state
    if condition is Condition.STRAY and state is State.EXAMINING:
        return State.FOUND
    return State[condition.name]


@record
class Stop:
    """Why a service stops. Only the purpose decides anything; the reason is for people."""

    purpose: Purpose
    reason: str
    kill_at: float | None = None
    """When what is left is killed, unless the owner's deadline comes first."""
    is_killed: bool = False
