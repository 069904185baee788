"""What a member announces about shutdowns, in two entries of its member record (OWN-18)."""

from collections.abc import Mapping
from enum import IntFlag
from typing import Final

STATE_ENTRY: Final = "totemd.going"
"""The daemon keeps this entry, so it outlasts the runner."""
ORDER_ENTRY: Final = "totemd.shutdown"
"""This one ends with the connection of `totemctl cluster shutdown`."""


class Mark(IntFlag):
    GOING = 1
    """The daemon is about to stop."""
    STOPPING = 2
    """The runner starts nothing, and needs quorum to stop what it has."""
    DONE = 4
    """It starts nothing, and has stopped all that it can."""
    WITNESS_READY = 8
    WITNESS_HELD = 16
    STOP_ALL = 32
    OTHERS_OFF = 64
    SELF_OFF = 128


NO_MARK: Final = Mark(0)
OF_RUNNER: Final = Mark.GOING | Mark.STOPPING | Mark.DONE
STAKE_SHIFT: Final = 6
"""A runner's poll has its stake (WIT-14) in the two highest bits."""
STEPS: Final = {
    "stop": Mark.STOP_ALL,
    "others": Mark.STOP_ALL | Mark.OTHERS_OFF,
    "self": Mark.STOP_ALL | Mark.SELF_OFF,
}
"""The orders of a cluster shutdown."""


def marks_in(entries: Mapping[str, bytes]) -> int:
    """Return the marks in a member's record. Further bytes are left to later releases."""
    return (entries.get(STATE_ENTRY) or b"\0")[0] | (entries.get(ORDER_ENTRY) or b"\0")[0]
