"""The rules by which a guest's memory passes to the next run (protocol/, chapter "Live migration").

The note of the guest's run decides whose memory counts. The source invites a receiver there, copies the memory, names
the receiver, and only then ends its own QEMU. To go on instead, it must first take the name out again.
"""

from enum import Enum, StrEnum
from typing import Final

SUPERSEDED_S: Final = 10.0
"""How long a named receiver outlasts its run. A start that fails before the guest has run names it again."""
ABSENCE_S: Final = 5.0
"""How long a start waits for the receiver's node to return to the ring, as it does after a restart of its daemon."""
SILENCE_S: Final = 90.0
"""How long a start waits for the runner of a member. systemd replaces a hung one sooner."""


class Mention(Enum):
    """What the note says about a receiver."""

    UNKNOWN = "unknown"
    """The note cannot be read now."""
    NONE = "none"
    INVITED = "invited"
    """The source may copy into it, but the source's memory counts."""
    NAMED = "named"
    """Its memory is the state of the note's run."""


class Whereabouts(Enum):
    """What a start has learned about the receiver that the note names."""

    HERE = "here"
    ELSEWHERE = "elsewhere"
    GONE = "gone"
    """Its node says that it has ended."""
    ABSENT = "absent"
    """Its node is not in the ring."""
    SILENT = "silent"
    """Its node is in the ring, but gives no answer."""


class Start(Enum):
    """What a start does about a named receiver."""

    ADOPT = "adopt"
    BOOT = "boot"
    WAIT = "wait"
    FAIL = "fail"


class Commitment(StrEnum):
    """How far the source may have gone. It records each step on its host before it takes it."""

    NONE = ""
    COPYING = "copying"
    NAMING = "naming"
    ENDING = "ending"
    """The receiver is named, and QEMU may have been told to end. There is no way back."""


def choose_start(whereabouts: Whereabouts, waited_s: float) -> Start:
    """Decide on a start whose note names a receiver. `waited_s` is how long the whereabouts have been the same."""
    match whereabouts:
        case Whereabouts.HERE:
            return Start.ADOPT
        case Whereabouts.ELSEWHERE:
            # A QEMU that has never run the guest would pass on a wrong clock (MIG-13).
            return Start.FAIL
        case Whereabouts.GONE:
            return Start.BOOT
        case Whereabouts.ABSENT:
            return Start.WAIT if waited_s < ABSENCE_S else Start.BOOT
        case Whereabouts.SILENT:
            return Start.WAIT if waited_s < SILENCE_S else Start.FAIL


def receiver_ends(mention: Mention, *, is_confirmed: bool, is_abandoned: bool, superseded_s: float) -> bool:
    """Decide whether a receiver ends.

    It `is_confirmed` once it has told the source that it has all memory. It `is_abandoned` if the source no longer
    owns the service, or the time for the copy is long over. `superseded_s` is how long the note's run has not been the
    latest run of a service that is started or has an owner, or has been discarded.
    """
    match mention:
        case Mention.NONE:
            return True
        case Mention.INVITED:
            return is_abandoned
        case Mention.NAMED:
            return superseded_s >= SUPERSEDED_S
        case Mention.UNKNOWN:
            return is_abandoned and not is_confirmed


def source_may_continue(commitment: Commitment, *, is_revoked: bool) -> bool:
    """Decide whether the guest may run again at a source that has given up, or whose command was killed.

    The receiver `is_revoked` once a note without it is known to be stored, and the run is still the latest.
    """
    if commitment is Commitment.NAMING:
        return is_revoked
    return commitment is not Commitment.ENDING
