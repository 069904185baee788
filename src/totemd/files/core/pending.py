"""The operations of local clients, from submission until they are answered."""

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
"""Seconds after which replies to clients stop waiting for a member that has not applied their operation."""


BATCH_OPERATIONS_MAX: Final = 64
BATCH_BYTES: Final = 256 * 1024
"""Batch limits: the most operations in one message, and the size after which no further operation is added."""


class Pending:
    """A submitted operation that awaits its result. `count` is the replica's operation counter when it was sent."""

    __slots__ = ("count", "deadline", "encoded", "is_own", "operation", "outcome", "sent_at", "was_sent")

    def __init__(self, encoded: bytes, operation: Operation, deadline: float, *, is_own: bool) -> None:
        self.encoded = encoded
        self.operation = operation
        self.deadline = deadline
        self.is_own = is_own
        self.outcome: Outcome | None = None
        """The result of applying the operation, which may not be committed yet."""
        self.sent_at = inf
        self.was_sent = False
        self.count = 0


class PendingOperations:
    """The unanswered operations, sent and applied in the order of their numbers. `answer` receives each outcome."""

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
        """Whether an operation is pending that the replica itself submitted, rather than a client."""
        return self._internal_count > 0

    def add(self, encoded: bytes, operation: Operation, deadline: float, *, is_own: bool = False) -> int:
        """Queue an operation and return its number. Raise FileError if the queue is full."""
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
        """Return the next batch of operations to multicast, with their sequence numbers, and mark them as sent.

        `count` is the number of operations that the replica has applied so far.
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
        """Decode one of this replica's own operations on delivery. Raise BadPacket if it is malformed."""
        pending = self._pending.get(number)
        # The sender still has the original, so it can skip decoding, which is slower than encoding.
        return pending.operation if pending is not None and pending.encoded == encoded else decode_operation(encoded)

    def send_again(self, numbers: Iterable[int]) -> None:
        """Queue these operations for resending, because replication was suspended before they were applied."""
        self._unsent = deque(numbers)

    def done(self, number: int, outcome: Outcome) -> None:
        """Record that an operation was applied or rejected. It is answered once that outcome is committed."""
        if number in self._pending:
            self._pending[number].outcome = outcome

    def answer_up_to(self, version: int) -> None:
        """Send the outcomes of the operations up to `version` to their clients.

        That version must be committed, and applied by every member that is neither slow nor catching up.
        """
        while self._pending:
            # Operations are applied in order, so the first one has the lowest version.
            number, pending = next(iter(self._pending.items()))
            if pending.outcome is None or pending.outcome.version > version:
                break
            self.end(number, pending.outcome)

    def end(self, number: int, outcome: Outcome) -> None:
        """Remove an operation and answer its client."""
        pending = self._pending.pop(number)
        self._bytes -= len(pending.encoded)
        self._internal_count -= pending.is_own
        if not pending.is_own:
            self._answer(number, outcome)

    def fail(self, code: str, text: str) -> None:
        """Fail all pending operations with an error. Those already sent get the code `open` (outcome unknown)
        instead."""
        for number, pending in self:
            if pending.was_sent:
                self.end(number, Outcome(0, "open", f"{text}: the outcome of the change is not known yet"))
            else:
                self.end(number, Outcome(0, code, text))

    def round_ended(self) -> None:
        """Stop the timers that detect slow replicas, because replication is suspended.

        Also drop the operations that the replica itself submitted; it submits them again if they are still needed.
        """
        for number, pending in self:
            pending.sent_at = inf
            if pending.is_own:
                self.end(number, Outcome(0))

    def look(self, now: float) -> int:
        """Time out overdue operations. Return the latest version that every member should have applied by now, or 0."""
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
