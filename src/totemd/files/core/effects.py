"""The IO actions that the replication state machine requests. Its caller must perform them in order."""

from typing import TypeAlias

from totemd.files.core.entry import Entry
from totemd.files.core.messages import Member
from totemd.files.core.state import Outcome, Stored
from totemd.record import record


@record
class Send:
    """A request to multicast `data` to the process group of the file replicas."""

    # `round` identifies the period of stable membership and quorum in which the message was created. If that period
    # ends before the message is sent, the message may be dropped. A message with an empty `round` must always be sent.

    data: bytes
    round: bytes = b""


@record
class SendUnicast:
    """A request to send `data` to one other replica as soon as possible, by unicast and outside the total order.

    If unicast is not available, the message is multicast instead.
    """

    # Losing the message is harmless, because any information in it that matters is also multicast later.

    member: Member
    data: bytes
    round: bytes


@record
class ShareCountdowns:
    """Multicast `data`, the remaining lease times of locks, to the process group `totemd.locks`. Loss is harmless."""

    data: bytes


@record
class OperationRecord:
    """One replicated operation as written to the journal: its bytes, sending process, sequence number and timestamp.

    Replaying the record after a restart has the same effect as applying the original operation.
    """

    life: bytes
    number: int
    time_ns: int
    operation: bytes


@record
class Announce:
    """A request to start writing operations to the journal early, before they are applied in memory."""

    # After each operation is applied, a `Store` effect with its result follows.

    causes: tuple[OperationRecord, ...]


@record
class Store:
    """A request to write file system `changes` to disk atomically.

    Call `Replica.stored` with the resulting file system version once they are written.
    """

    changes: Stored
    # The journal records the operation instead of its changes, because the operation is smaller.
    cause: OperationRecord | None = None
    """The file or lock operation that produced the changes to be stored, if any."""


@record
class Promise:
    """A request to record on disk that this replica has accepted a new replication epoch, like a promise in Paxos.

    The replica rejects older epochs from then on. Call `Replica.promised` when the record is durable.
    """

    epoch: int
    store: bytes


@record
class Answer:
    """A request to give a local client the result of the operation that it submitted, identified by `number`.

    The error code `open` means that it is not known yet whether the operation took effect.
    """

    number: int
    outcome: Outcome


@record
class SaveConflictCopies:
    """A request to save backup copies of files whose local changes are about to be overwritten.

    The changes reached only a minority of the replicas, and the majority has continued without them.
    """

    files: tuple[tuple[str, Entry], ...]


@record
class LogMessage:
    """A request to write a line to this process's log."""

    severity: str
    text: str


Effect: TypeAlias = (
    Send | SendUnicast | ShareCountdowns | Announce | Store | Promise | Answer | SaveConflictCopies | LogMessage
)
