"""The states of a service, and the transitions between them on one node (OWN-16).

The host, the runner, the owner record and the status all use this one list. Each can tell only some of the states.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class State(StrEnum):
    """The state of a service. The values are stored in owner records and printed as JSON, so they must not change."""

    UNKNOWN = "unknown"
    """What is active has not been examined yet, or cannot be confirmed."""
    STOPPED = "stopped"
    """Verified to have no active unit, process or address."""
    ASSIGNED = "assigned"
    """Stopped, and owned by this runner. It is about to start, or to be released."""
    STRAY = "stray"
    """A unit or address is active, although this runner did not start it."""
    FOUND = "found"
    """Stray since before this runner first examined it."""
    ADOPTING = "adopting"
    """Found, and reserved for this node, so that it need not stop (OWN-11)."""
    STARTING = "starting"
    """Started, but its units are not all up, or its check has yet to pass."""
    RUNNING = "running"
    """All units and addresses are active, and the check passes."""
    PAUSED = "paused"
    """Someone has stopped a unit, or is restarting it. The host times the wait, and reports RUNNING or FAILED."""
    FAILED = "failed"
    """A unit did not start or has exited, or the check fails. The other parts may still be active."""
    STOPPING = "stopping"
    """A stop is under way."""
    HALTED = "halted"
    """A stop for a restart, or a refused move, has left some parts active. Only a start or a stop ends this."""
    BLOCKED = "blocked"
    """The stop has failed. This ends when the remaining units, processes and addresses are gone."""
    WAITING = "waiting"
    """What other nodes see while it is paused, or cannot start yet."""
    LOST = "lost"
    """Only in the status: the owner is gone, and no node may take over by itself."""
    INVALID = "invalid"
    """Only in the status: the definition cannot be used."""


INACTIVE: Final = frozenset({State.STOPPED, State.ASSIGNED})
"""Verified to be stopped, whoever owns it."""
IDLE: Final = INACTIVE | {State.HALTED}
"""It does no work, and nothing happens until the runner acts."""
FOREIGN: Final = frozenset({State.FOUND, State.ADOPTING, State.STRAY})
"""Active, but not started by this runner."""
SUPERVISED: Final = frozenset({State.STARTING, State.RUNNING, State.PAUSED, State.FAILED})
"""Started by this runner, and not told to stop."""
TOLD_TO_STOP: Final = frozenset({State.STOPPING, State.HALTED, State.BLOCKED})
"""Told to stop, but parts are still active."""

REPORTED: Final = SUPERVISED | TOLD_TO_STOP | {State.UNKNOWN, State.STOPPED, State.STRAY}
"""What a host can report. It knows nothing about ownership."""
PUBLISHED: Final = (
    State.STARTING,
    State.RUNNING,
    State.WAITING,
    State.FAILED,
    State.STOPPING,
    State.BLOCKED,
    State.UNKNOWN,
)
"""What an owner tells other nodes. Signals number the states in this order (OWN-10)."""

TRANSITIONS: Final[Mapping[State, frozenset[State]]] = {
    State.UNKNOWN: INACTIVE | {State.FOUND},
    State.STOPPED: frozenset({State.ASSIGNED, State.STRAY, State.UNKNOWN}),
    State.ASSIGNED: frozenset({State.STARTING, State.STOPPED, State.STRAY, State.UNKNOWN}),
    State.FOUND: INACTIVE | {State.ADOPTING, State.STARTING, State.STOPPING},
    State.ADOPTING: INACTIVE | {State.STARTING, State.STOPPING},
    State.STRAY: INACTIVE | {State.STARTING, State.STOPPING},
    State.STARTING: frozenset({State.RUNNING, State.PAUSED, State.FAILED, State.STOPPING}),
    State.RUNNING: frozenset({State.PAUSED, State.FAILED, State.STOPPING}),
    State.PAUSED: frozenset({State.RUNNING, State.FAILED, State.STOPPING}),
    State.FAILED: frozenset({State.RUNNING, State.PAUSED, State.STOPPING}),
    State.STOPPING: INACTIVE | {State.HALTED, State.BLOCKED, State.STRAY},
    State.HALTED: frozenset({State.STARTING, State.STOPPING}),
    State.BLOCKED: INACTIVE | {State.STRAY},
}
"""The states that a service can have on one node, each with those that may follow it."""


def observed(state: State, reported: State, *, is_owner: bool) -> State:
    """Return the state that follows `state`: what the host has reported, refined by what only the runner knows."""
    assert reported in REPORTED
    if reported is State.STOPPED and is_owner:
        return State.ASSIGNED
    if reported is State.STRAY and state in FOREIGN:
        return state
    if reported is State.STRAY and state is State.UNKNOWN:
        return State.FOUND
    return reported


def parse_published(text: str) -> State:
    """Return the state in an owner record. Another release, or a person, may have written any text there."""
    return State(text) if text in PUBLISHED else State.UNKNOWN
