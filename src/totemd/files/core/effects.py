"""The IO actions that the replication state machine requests. Its caller must perform them in order."""

from totemd.files.core.entry import Entry
from totemd.files.core.messages import Member
from totemd.files.core.rules import FIRST_RULES
from totemd.files.core.state import Outcome, Stored
from totemd.record import record
from totemd.wire.witness import StoreReport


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
    """A request to tell the other nodes how soon locks expire, by multicasting `data` to the cpg group `totemd.locks`.

    It does no harm if the message is lost.
    """

    data: bytes


@record
class OperationRecord:
    """A file or lock operation in the on-disk journal, with everything needed to replay it after a restart.

    `life` is the random id of the totemd-files process that sent the operation. `number` is the operation's sequence
    number within that process. `rules` are those by which it is applied.
    """

    life: bytes
    number: int
    time_ns: int
    operation: bytes
    rules: int = FIRST_RULES


@record
class Announce:
    """A request to start writing file operations to the on-disk journal.

    The write begins before the operations are applied, which reduces latency.
    """

    # After each operation is applied, a `Store` effect with its result follows.

    causes: tuple[OperationRecord, ...]


@record
class Store:
    """An instruction from the file replication state machine to its caller: write `changes` to disk atomically.

    The file system has a version number that grows with each change. When the write completes, pass the version that is
    now on disk to `Replica.stored`.
    """

    changes: Stored
    # The journal records the operation instead of its changes, because the operation is smaller.
    cause: OperationRecord | None = None
    """The file or lock operation that produced the changes to be stored, if any."""


@record
class Committed:
    """Notice that `changes` can no longer be undone, and that the committed view has just begun to show them."""

    changes: Stored


@record
class ReadReady:
    """Notice that a waiting read can be answered from the committed view, or has failed with `code`."""

    number: int
    code: str = ""
    text: str = ""


@record
class Promise:
    """A request to save this replica's promise to reject all ballot numbers below `epoch`, as in Paxos.

    Call `Replica.promised` once the promise is on disk.
    """

    epoch: int
    store: bytes


@record
class Answer:
    """A request to send a local client the result of the file or lock operation with the ticket `number`.

    The error code "open" in `outcome` means that the operation may or may not have taken effect.
    """

    number: int
    outcome: Outcome
    sent_as: int = 0
    """The number by which the replicas know the operation; 0 if it was never sent."""


@record
class SaveConflictCopies:
    """A request to save backup copies of files whose local changes are about to be overwritten.

    The changes reached only a minority of the replicas, and the majority has continued without them.
    """

    files: tuple[tuple[str, Entry], ...]


@record
class LogMessage:
    """A log line that the file replication code, which does no IO, asks its caller to write."""

    severity: str
    text: str


# A `StoreReport` goes to the daemon, whose reply must be passed to `Replica.witness_replied`.
type Effect = (
    Send
    | SendUnicast
    | ShareCountdowns
    | Announce
    | Store
    | Committed
    | ReadReady
    | Promise
    | Answer
    | SaveConflictCopies
    | LogMessage
    | StoreReport
)
