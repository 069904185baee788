"""The effects that a replica emits. The caller must carry them out in order."""

from typing import TypeAlias

from totemd.files.core.entry import Entry
from totemd.files.core.messages import Member
from totemd.files.core.state import Outcome, Stored
from totemd.record import record


@record
class Send:
    """Multicast `data` to the group.

    If `round` is set, the message is valid only in that round and may be dropped after it (`Replica.counts`). If
    `round` is empty, the message must always be sent.
    """

    data: bytes
    round: bytes = b""


@record
class Whisper:
    """Send `data` to one member as an unordered unicast, as soon as possible (see `Replica.whispered`).

    Loss is harmless: anything that matters is multicast later. If unicast is not available, treat this as a `Send`.
    """

    member: Member
    data: bytes
    round: bytes


@record
class ShareCountdowns:
    """Multicast `data`, the remaining lease times of locks, to the process group `totemd.locks`. Loss is harmless."""

    data: bytes


@record
class Cause:
    """An operation as it was applied. Replaying it on the preceding state (`State.apply`) has the same effect."""

    life: bytes
    number: int
    time_ns: int
    operation: bytes


@record
class Announce:
    """Advance notice of the operations about to be applied, so that they can be journaled early. A `Store` follows for
    each."""

    causes: tuple[Cause, ...]


@record
class Store:
    """Write `changes` to disk atomically, then call `Replica.stored` with their version."""

    changes: Stored
    cause: Cause | None = None
    """The operation that produced `changes`, as a shorter equivalent of them. None if no operation produced them."""


@record
class Promise:
    """Write to disk this replica's promise not to return to an epoch before `epoch`, then call `Replica.promised`."""

    epoch: int
    store: bytes


@record
class Answer:
    """The outcome of the operation submitted under `number`. The code `open` means that it is not known yet."""

    number: int
    outcome: Outcome


@record
class PutAside:
    """Save these files as conflict copies: their last changes reached only a minority, and the majority continued
    without them."""

    files: tuple[tuple[str, Entry], ...]


@record
class Tell:
    """A message for the log."""

    severity: str
    text: str


Effect: TypeAlias = Send | Whisper | ShareCountdowns | Announce | Store | Promise | Answer | PutAside | Tell
