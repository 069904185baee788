"""Tracks the file and lock operations that this node has submitted for replication, until their results are known."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Final

from totemd.files.core.errors import FileError
from totemd.files.core.operation_bytes import decode_operation
from totemd.files.core.operations import Operation
from totemd.files.core.state import Outcome

PENDING_MAX: Final = 10_000
PENDING_BYTES_MAX: Final = 64 * 1024 * 1024

SLOW_S: Final = 1.0
"""How long a write waits for all replicas to apply it. A replica that takes longer is no longer waited for."""


BATCH_OPERATIONS_MAX: Final = 64
"""Maximum number of file or lock operations that are multicast in one message."""
BATCH_BYTES: Final = 256 * 1024
"""The size in bytes at which a batch of file or lock operations is full and is multicast as one message."""


class Pending:
    """A file or lock operation that this node has submitted for replication, and that awaits its result."""

    __slots__ = ("count", "deadline", "encoded", "is_own", "operation", "outcome", "sent_at", "was_sent")

    def __init__(self, encoded: bytes, operation: Operation, deadline: float, *, is_own: bool) -> None:
        self.encoded = encoded
        self.operation = operation
        self.deadline = deadline
        self.is_own = is_own
        self.outcome: Outcome | None = None
        """The operation's result, once this node has applied it; None until then.

        Having a result does not mean that a majority of the replicas has stored the operation.
        """
        self.sent_at = inf
        self.was_sent = False
        self.count = 0
        """The total number of file and lock operations that this node had applied when it last multicast this one.

        Only the results of recent operations are remembered. Before a resend, this number shows whether the operation
        might have been applied so long ago that its result is forgotten.
        """


class PendingOperations:
    """The queue of file and lock operations that this node has submitted for replication and that await their results.

    Each operation gets a sequence number, and they are multicast in that order. The callback `answer` is called with an
    operation's number and result when it completes.
    """

    def __init__(self, answer: Callable[[int, Outcome], None]) -> None:
        self._answer = answer
        self._pending: dict[int, Pending] = {}
        self._unsent: deque[int] = deque()
        self._bytes = 0
        self._last_number = 0
        self._internal_count = 0
        self.deadline = inf
        """The time of the next check for timed-out operations and slow replicas."""

    def __iter__(self) -> Iterator[tuple[int, Pending]]:
        return iter(list(self._pending.items()))

    @property
    def has_own(self) -> bool:
        """Whether any pending operation was started by the replica itself, such as a lock expiry, and not by a
        client.
        """
        return self._internal_count > 0

    def add(self, encoded: bytes, operation: Operation, deadline: float, *, is_own: bool = False) -> int:
        """Queue an operation for replication, and return its sequence number. Raise FileError if the queue is full.

        Set `is_own` for internal operations, such as a lock expiry. Internal operations are exempt from the queue's
        limit.
        """
        if not is_own and (len(self._pending) >= PENDING_MAX or self._bytes + len(encoded) > PENDING_BYTES_MAX):
            raise FileError("busy", "too many changes are pending on this node: try again later")
        self._last_number += 1
        self._pending[self._last_number] = Pending(encoded, operation, deadline, is_own=is_own)
        self._unsent.append(self._last_number)
        self._bytes += len(encoded)
        self._internal_count += is_own
        self.deadline = min(self.deadline, deadline)
        return self._last_number

    def send(self, now: float, count: int) -> tuple[tuple[int, bytes], ...]:
        """Return the next batch of file operations to multicast, and mark them as sent.

        Each item is a (sequence number, encoded operation) pair. Pass the total number of operations applied so far as
        `count`. It is used later to tell whether an operation is too old to be resent safely.
        """
        found: list[tuple[int, bytes]] = []
        size = 0
        while self._unsent and len(found) < BATCH_OPERATIONS_MAX and size < BATCH_BYTES:
            number = self._unsent.popleft()
            pending = self._pending.get(number)
            if pending is not None:
                pending.sent_at, pending.was_sent, pending.count = now, True, count
                found.append((number, pending.encoded))
                size += len(pending.encoded)
        self.deadline = min(self.deadline, now + SLOW_S)
        return tuple(found)

    def decode(self, number: int, encoded: bytes) -> Operation:
        """Decode this node's own operation `number` when the ring delivers it. Raise BadPacket if it is malformed."""
        pending = self._pending.get(number)
        # The sender still has the original, so it can skip decoding, which is slower than encoding.
        return pending.operation if pending is not None and pending.encoded == encoded else decode_operation(encoded)

    def send_again(self, numbers: Iterable[int]) -> None:
        """Queue the file or lock operations with the sequence numbers `numbers` to be multicast again."""
        # Replication was suspended before they were applied.
        self._unsent = deque(numbers)

    def done(self, number: int, outcome: Outcome) -> None:
        """Record the result of the file operation `number`, which this node has just applied to its replica.

        The client gets no reply yet. The reply must wait until a majority of the replicas has stored the operation.
        """
        if number in self._pending:
            self._pending[number].outcome = outcome

    def answer_up_to(self, version: int) -> None:
        """Send clients the results of their operations, up to and including file system version `version`.

        Call this only when both conditions hold:

        - A majority of the replicas has that version on disk.
        - All replicas have applied that version, except those that are marked slow or are catching up.
        """
        while self._pending:
            # Operations are applied in order, so the first one has the lowest version.
            number, pending = next(iter(self._pending.items()))
            if pending.outcome is None or pending.outcome.version > version:
                break
            self.end(number, pending.outcome)

    def end(self, number: int, outcome: Outcome) -> None:
        """Remove an operation from the queue, and send its result to the client that requested it."""
        pending = self._pending.pop(number)
        self._bytes -= len(pending.encoded)
        self._internal_count -= pending.is_own
        assert self._pending or self._bytes == self._internal_count == 0
        if not pending.is_own:
            self._answer(number, outcome)

    def fail(self, code: str, text: str) -> None:
        """Fail all pending operations with the given error.

        Operations that were already multicast may still take effect, so their clients are told "outcome unknown"
        instead.
        """
        for number, pending in self:
            if pending.was_sent:
                self.end(number, Outcome(0, "open", f"{text}: the outcome of the change is not known yet"))
            else:
                self.end(number, Outcome(0, code, text))

    def round_ended(self) -> None:
        """Drop internal operations, such as lock expiries, when a membership or quorum change interrupts replication.

        Operations that clients requested stay queued.
        """
        # The detection of slow replicas pauses. Dropped operations are submitted again later if still needed.
        for number, pending in self:
            pending.sent_at = inf
            if pending.is_own:
                self.end(number, Outcome(0))

    def check_timeouts(self, now: float) -> int:
        """Fail the operations that have timed out. Also check whether other replicas are slow to acknowledge writes.

        Return the version number of the newest write that has waited SLOW_S seconds for them, or 0 if there is none.
        """
        # The caller declares a replica slow if the replica has not applied the returned version.
        late = 0
        for number, pending in self:
            if pending.deadline <= now:
                self.end(number, _timeout_outcome(pending))
            elif pending.outcome is not None and pending.sent_at + SLOW_S <= now:
                pending.sent_at = now
                late = pending.outcome.version
        self.deadline = min((min(one.deadline, _late_at(one, now)) for one in self._pending.values()), default=inf)
        return late


def _late_at(pending: Pending, now: float) -> float:
    late_at = pending.sent_at + SLOW_S
    return late_at if late_at > now else now + SLOW_S


def _timeout_outcome(pending: Pending) -> Outcome:
    if pending.was_sent:
        return Outcome(0, "open", "timed out: the outcome of the change is not known yet")
    return Outcome(0, "busy", "timed out before the change was sent: it was not applied")
