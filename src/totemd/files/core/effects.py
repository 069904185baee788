"""What a replica wants done, in this order."""

from typing import TypeAlias

from totemd.files.core.entry import Entry
from totemd.files.core.messages import Member
from totemd.files.core.state import Outcome, Stored
from totemd.record import record


@record
class Send:
    """Multicast this to the group. `round`: it counts in that round alone, and need not be sent when it is over
    (`Replica.counts`); empty: it always has to be."""

    data: bytes
    round: bytes = b""


@record
class Whisper:
    """Tell this to one member, as soon as possible and at no place of the order (`Replica.whispered`). It may get lost:
    what matters is sent to all later. Where it cannot be done it is a `Send`."""

    member: Member
    data: bytes
    round: bytes


@record
class ShareCountdowns:
    """Multicast this to the group `totemd.locks`, for `Leases.shared`. It may get lost."""

    data: bytes


@record
class Cause:
    """An operation as it was done: done again (`State.apply`) with the state before it, it has the same effect."""

    life: bytes
    number: int
    time_ns: int
    operation: bytes


@record
class Announce:
    """These operations are done next, and a `Store` follows for each. The disk can have them before that."""

    causes: tuple[Cause, ...]


@record
class Store:
    """Put this on the disk as a whole, and call `stored` with its version when it is there."""

    changes: Stored
    cause: Cause | None = None
    """Shorter than the changes, and as good. None: they are no operation's."""


@record
class Promise:
    """Put this on the disk, and call `promised` when it is there."""

    epoch: int
    store: bytes


@record
class Answer:
    """What became of the operation that was submitted under this number; `outcome.code` `open`: it is not known yet."""

    number: int
    outcome: Outcome


@record
class PutAside:
    """These were changed here and on too few other copies, which went on without that: keep them for people."""

    files: tuple[tuple[str, Entry], ...]


@record
class Tell:
    """For the log."""

    severity: str
    text: str


Effect: TypeAlias = Send | Whisper | ShareCountdowns | Announce | Store | Promise | Answer | PutAside | Tell
