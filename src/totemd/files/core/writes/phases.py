"""The phases through which a replica comes to accept writes, and the transitions between them ([FIL-7])."""

from enum import Enum, auto
from typing import Final


class Phase(Enum):
    APART = auto()
    """Not a member of the stores' group."""
    WAITING = auto()
    """In no round: one is about to begin, or the last one could not continue."""
    COMPARING = auto()
    """Collects the members' hellos."""
    PROMISING = auto()
    """Has decided the round, and waits for the promises of a majority."""
    FETCHING = auto()
    """Receives the newest state, and buffers operations."""
    REJOINING = auto()
    """Applies operations, and waits for the delivery of its `CaughtUp`."""
    CURRENT = auto()
    """Submits, commits and acknowledges operations."""


APART: Final = Phase.APART
WAITING: Final = Phase.WAITING
COMPARING: Final = Phase.COMPARING
PROMISING: Final = Phase.PROMISING
FETCHING: Final = Phase.FETCHING
REJOINING: Final = Phase.REJOINING
CURRENT: Final = Phase.CURRENT

SUCCESSORS: Final = {
    APART: {WAITING},
    WAITING: {WAITING, APART, COMPARING},
    COMPARING: {WAITING, PROMISING},
    PROMISING: {WAITING, FETCHING, CURRENT},
    FETCHING: {WAITING, REJOINING},
    REJOINING: {WAITING, CURRENT},
    CURRENT: {WAITING},
}
