"""The IO actions that the replication state machine requests. Its caller must perform them in order."""

from typing import TypeAlias

from totemd.files.core.entry import Entry
from totemd.files.core.messages import Member
from totemd.files.core.state import Outcome, Stored
from totemd.record import record


@record
class Send:
    """Multicast `data` to the replicas' process group.

    `round` identifies the replication period, which ends when membership or quorum changes. After that, the message may
    be dropped (`Replica.counts`). If `round` is empty, the message must always be sent.
    """

    data: bytes
    round: bytes = b""


@record
class SendUnicast:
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
class OperationRecord:
    """A journal record: an encoded operation, with its sender's incarnation, sequence number and timestamp.

    Replaying it on the preceding state (`State.apply`) has the same effect as the original.
    """

    life: bytes
    number: int
    time_ns: int
    operation: bytes


@record
class Announce:
    """Advance notice of the operations about to be applied, so that they can be journaled early. A `Store` follows for
    each."""

    causes: tuple[OperationRecord, ...]


@record
class Store:
    """Write `changes` to disk atomically, then call `Replica.stored` with their version."""

    changes: Stored
    cause: OperationRecord | None = None
    """The operation that produced `changes`, if any. The journal stores it instead, because it is smaller."""


@record
class Promise:
    """Durably record that this replica has accepted `epoch` and rejects older ones, like a promise in Paxos.

    Then call `Replica.promised`.
    """

    epoch: int
    store: bytes


@record
class Answer:
    """Give a local client the result of its operation `number`. The error code `open` means "not known yet"."""

    number: int
    outcome: Outcome


@record
class SaveConflictCopies:
    """Save these files as conflict copies: their last changes reached only a minority, and the majority continued
    without them."""

    files: tuple[tuple[str, Entry], ...]


@record
class LogMessage:
    """A message for the log."""

    severity: str
    text: str


Effect: TypeAlias = (
    Send | SendUnicast | ShareCountdowns | Announce | Store | Promise | Answer | SaveConflictCopies | LogMessage
)
