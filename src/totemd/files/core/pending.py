"""Tracks the file and lock operations that this node has submitted for replication, until their results are known."""

from collections import deque
from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from totemd.files.core.effects import Answer
from totemd.files.core.errors import FileError
from totemd.files.core.operation_bytes import decode_operation
from totemd.files.core.operations import Change, Operation, Renew
from totemd.files.core.state import OUTCOMES_MAX, Outcome, State
from totemd.files.core.writes.portions import CONTINUES, Pace
from totemd.files.core.writes.turns import (
    BATCH_BYTES,
    BATCH_OPERATIONS_MAX,
    BULK_OPERATION_BYTES,
    STEP_COST_BYTES,
    Turns,
)
from totemd.record import record

PENDING_MAX: Final = 10_000
PENDING_BYTES_MAX: Final = 64 * 1024 * 1024

SLOW_S: Final = 1.0
"""How long a write waits for all replicas to apply it. A replica that takes longer is no longer waited for."""

WINDOW_BYTES: Final = 2 * 1024 * 1024
"""No bulk is sent while the unanswered operations cost this much. It bounds the queues at other stores and on disks."""

GATHER_S: Final = 0.02
"""The longest that a small batch waits to grow. A batch costs the cluster as much as several operations in it."""
GATHER_UNANSWERED_MIN: Final = 4
"""With fewer unanswered operations, there are too few writers to wait for."""

BACKLOG_PAUSE_S: Final = 0.5
"""The pause between batches of bulk while this node's disk is backlogged. A broken disk must not stop them for good."""


@record
class Writer:
    """A client, as far as the order of sending depends on it."""

    session: int
    is_urgent: bool = False


ANYONE: Final = Writer(0)


class Pending:
    """A file or lock operation that this node has submitted for replication, and that awaits its result."""

    __slots__ = (
        "cost_bytes",
        "count",
        "deadline",
        "encoded",
        "is_own",
        "is_urgent",
        "number",
        "numbered",
        "offset",
        "operation",
        "outcome",
        "sent_at",
        "session",
        "ticket",
    )

    def __init__(
        self, encoded: bytes, operation: Operation, deadline: float, writer: Writer = ANYONE, *, is_own: bool
    ) -> None:
        self.ticket = 0
        self.number = 0
        """0 until the operation is first sent."""
        self.offset = 0
        """How much has been sent in portions in this round."""
        self.numbered: Callable[[int], None] | None = None
        self.session = writer.session
        self.is_urgent = is_own or writer.is_urgent or isinstance(operation, Renew)
        self.cost_bytes = len(encoded) + STEP_COST_BYTES * (
            len(operation.steps) if isinstance(operation, Change) else 1
        )
        self.encoded = encoded
        self.operation = operation
        self.deadline = deadline
        self.is_own = is_own
        self.outcome: Outcome | None = None
        """The operation's result, once this node has applied it; None until then.

        Having a result does not mean that a majority of the replicas has stored the operation.
        """
        self.sent_at = inf
        self.count = 0
        """The total number of file and lock operations that this node had applied when it last multicast this one.

        Only the results of recent operations are remembered. Before a resend, this number shows whether the operation
        might have been applied so long ago that its result is forgotten.
        """

    @property
    def was_sent(self) -> bool:
        """Whether the operation has left this store, and so may take effect."""
        return self.number != 0


class PendingOperations:
    """The queue of file and lock operations that this node has submitted for replication and that await their results.

    An operation gets a ticket when it arrives, and a number when its turn comes. Replicas see only the numbers, and
    `files_outcome` relies on their being applied in order.
    """

    def __init__(self, answer: Callable[[Answer], None]) -> None:
        self.bytes_max = PENDING_BYTES_MAX
        self.is_backlogged: Callable[[], bool] = lambda: False
        """Tells whether this node's disk asks for less bulk."""
        self.allowance_bytes = inf
        """How much more may be sent before bulk is slowed for a replica that catches up, and has to buffer it."""
        self.turns: Final = Turns()
        self.pace: Final = Pace()
        self._answer = answer
        self._pending: dict[int, Pending] = {}
        """By ticket."""
        self._sent: dict[int, Pending] = {}
        """By number."""
        self._to_repeat: deque[int] = deque()
        self._bytes = 0
        self._sent_cost_bytes = 0
        self._bulk_sent_at = -inf
        self._last_ticket = 0
        self._last_number = 0
        self._internal_count = 0
        self.deadline = inf
        """The time of the next check for timed-out operations and slow replicas."""
        self.gather_until = inf
        """When the batch that waits to grow must be sent."""

    def __iter__(self) -> Iterator[tuple[int, Pending]]:
        return iter(list(self._pending.items()))

    @property
    def has_own(self) -> bool:
        """Whether any pending operation was started by the replica itself, such as a lock expiry, and not by a
        client.
        """
        return self._internal_count > 0

    @property
    def has_unsent(self) -> bool:
        """Whether an operation waits to be sent, or sent again."""
        return len(self._pending) > len(self._sent) or bool(self._to_repeat)

    def add(
        self,
        encoded: bytes,
        operation: Operation,
        deadline: float,
        writer: Writer = ANYONE,
        numbered: Callable[[int], None] | None = None,
        *,
        is_own: bool = False,
    ) -> int:
        """Queue an operation for replication, and return its ticket. Raise FileError if the queue is full.

        `numbered` gets the number just before the operation is sent. Set `is_own` for internal operations, such as a
        lock expiry, which are exempt from the limits.
        """
        pending = Pending(encoded, operation, deadline, writer, is_own=is_own)
        if not is_own and self._exceeds(len(encoded), 1):
            # Those who have filled the queue must not shut out the others.
            is_modest = self.turns.cost_of(writer.session) + pending.cost_bytes <= BULK_OPERATION_BYTES
            if self._exceeds(len(encoded), 3 if pending.is_urgent else 2 if is_modest else 1):
                raise FileError("busy", "too many changes are pending on this node: try again later")
        self._last_ticket += 1
        pending.ticket, pending.numbered = self._last_ticket, numbered
        self._pending[pending.ticket] = pending
        self.turns.add(pending.ticket, pending.cost_bytes, pending.session, pending.is_urgent)
        self._bytes += len(encoded)
        self._internal_count += is_own
        if deadline < self.deadline:
            self.deadline = deadline
        return pending.ticket

    def _exceeds(self, more_bytes: int, times: int) -> bool:
        return len(self._pending) >= times * PENDING_MAX or self._bytes + more_bytes > times * self.bytes_max

    def gathers(self, now: float) -> bool:
        """Return whether the next batch should wait for more operations, or for the answers to the sent ones.

        Many writers then form two batches that take turns, instead of many small ones.
        """
        unanswered = len(self._sent)
        waiting = len(self._pending) - unanswered
        is_small = waiting < unanswered and GATHER_UNANSWERED_MIN <= unanswered <= BATCH_OPERATIONS_MAX
        is_ordinary = self.turns.has_only_ordinary and not self._to_repeat and self._bytes < BULK_OPERATION_BYTES
        if is_small and is_ordinary and now < self.gather_until:
            self.gather_until = min(self.gather_until, now + GATHER_S)
            return True
        self.gather_until = inf
        return False

    def send_portion(self, now: float) -> tuple[int, bytes] | None:
        """If it is the turn of an operation that is too large for the link, return its next offset and portion."""
        if self._to_repeat or not self._is_turn_of_bulk(now):
            return None
        pending, size_bytes = self._pending[self.turns.next_bulk], self.pace.portion_bytes
        offset = pending.offset
        if len(pending.encoded) - offset <= size_bytes:
            return None
        pending.offset += size_bytes
        self.turns.portion_sent()
        self.pace.sent(size_bytes, now)
        return offset, pending.encoded[offset : pending.offset]

    def _is_turn_of_bulk(self, now: float) -> bool:
        if not self.turns.is_turn_of_bulk or self._sent_cost_bytes >= WINDOW_BYTES:
            return False
        if now < self._bulk_sent_at + BACKLOG_PAUSE_S and (self.allowance_bytes < 0 or self.is_backlogged()):
            self.deadline = min(self.deadline, self._bulk_sent_at + BACKLOG_PAUSE_S)
            return False
        return True

    def send(self, now: float, count: int) -> tuple[tuple[int, bytes], ...]:
        """Return the next batch to multicast, as pairs of number and encoded operation, and mark it as sent.

        Pass the total number of operations applied so far as `count`. It is used later to tell whether an operation is
        too old to be resent safely.
        """
        found: list[tuple[int, bytes]] = []
        size_bytes = 0
        for pending in self._take_repeated() or self._take_new(now):
            pending.sent_at, pending.count = now, count
            rest = CONTINUES + pending.encoded[pending.offset :] if pending.offset else pending.encoded
            found.append((pending.number, rest))
            size_bytes += len(rest)
        if found:
            self.pace.sent(size_bytes, now)
        if now + SLOW_S < self.deadline:
            self.deadline = now + SLOW_S
        return tuple(found)

    def _take_repeated(self) -> list[Pending]:
        batch: list[Pending] = []
        cost_bytes = 0
        while self._to_repeat and len(batch) < BATCH_OPERATIONS_MAX and cost_bytes < BATCH_BYTES:
            pending = self._sent.get(self._to_repeat.popleft())
            if pending is not None:
                batch.append(pending)
                cost_bytes += pending.cost_bytes
        return batch

    def _take_new(self, now: float) -> list[Pending]:
        bulk_bytes = 0
        if self._is_turn_of_bulk(now):
            self._bulk_sent_at, bulk_bytes = now, self.pace.portion_bytes
        batch = []
        for ticket in self.turns.take(bulk_bytes):
            pending = self._pending[ticket]
            pending.number = self._last_number = self._last_number + 1
            self._sent[pending.number] = pending
            self._sent_cost_bytes += pending.cost_bytes
            self.allowance_bytes -= pending.cost_bytes
            if pending.numbered is not None:
                pending.numbered(pending.number)
            batch.append(pending)
        return batch

    def decode(self, number: int, encoded: bytes) -> Operation:
        """Decode this node's own operation `number` when the ring delivers it. Raise BadPacket if it is malformed."""
        pending = self._sent.get(number)
        # The sender still has the original, so it can skip decoding, which is slower than encoding.
        return pending.operation if pending is not None and pending.encoded == encoded else decode_operation(encoded)

    def send_again(self, state: State, life: bytes, now: float) -> None:
        """When replication resumes from `state`, queue the sent operations that are not part of it."""
        self._to_repeat.clear()
        forgotten = []
        for number, pending in self._sent.items():
            pending.outcome = state.outcome(life, number)
            if pending.outcome is not None:
                pending.sent_at = now
                self.deadline = min(self.deadline, now + SLOW_S)
            elif state.count - pending.count > OUTCOMES_MAX:
                forgotten.append(pending.ticket)
            else:
                self._to_repeat.append(number)
        for ticket in forgotten:
            text = "the change may or may not have been applied: its outcome is no longer recorded"
            self.end(ticket, Outcome(0, "open", text))

    def done(self, number: int, outcome: Outcome) -> None:
        """Record the result of the file operation `number`, which this node has just applied to its replica.

        The client gets no reply yet. The reply must wait until a majority of the replicas has stored the operation.
        """
        if number in self._sent:
            self._sent[number].outcome = outcome

    def answer_up_to(self, version: int) -> None:
        """Send clients the results of their operations, up to and including file system version `version`.

        Call this only when both conditions hold:

        - A majority of the replicas has that version on disk.
        - All replicas have applied that version, except those that are marked slow or are catching up.
        """
        while self._sent:
            # Operations are applied in order, so the first one has the lowest version.
            pending = next(iter(self._sent.values()))
            if pending.outcome is None or pending.outcome.version > version:
                break
            self.end(pending.ticket, pending.outcome)

    def end(self, ticket: int, outcome: Outcome) -> None:
        """Remove an operation from the queue, and send its result to the client that requested it."""
        pending = self._pending.pop(ticket)
        if pending.number:
            del self._sent[pending.number]
            self._sent_cost_bytes -= pending.cost_bytes
        else:
            self.turns.remove(ticket, pending.cost_bytes, pending.session, pending.is_urgent)
        self._bytes -= len(pending.encoded)
        self._internal_count -= pending.is_own
        assert self._pending or self._bytes == self._sent_cost_bytes == self._internal_count == 0
        if not pending.is_own:
            self._answer(Answer(ticket, outcome, pending.number))

    def abandon(self, session: int) -> None:
        """Drop the unsent changes of a client that is gone. They could otherwise land on top of its successor's."""
        for ticket in self.turns.tickets_of(session):
            if isinstance(self._pending[ticket].operation, Change):
                self.end(ticket, Outcome(0, "busy", "the connection ended before the change was sent"))

    def fail(self, code: str, text: str) -> None:
        """Fail all pending operations with the given error.

        Operations that were already multicast may still take effect, so their clients are told "outcome unknown"
        instead.
        """
        for ticket, pending in self:
            if pending.was_sent:
                self.end(ticket, Outcome(0, "open", f"{text}: the outcome of the change is not known yet"))
            else:
                self.end(ticket, Outcome(0, code, text))

    def round_ended(self) -> None:
        """Drop internal operations, such as lock expiries, when a membership or quorum change interrupts replication.

        Operations that clients requested stay queued.
        """
        # The detection of slow replicas pauses. Dropped operations are submitted again later if still needed.
        self.pace.round_ended()
        for ticket, pending in self:
            pending.sent_at, pending.offset = inf, 0
            if pending.is_own:
                self.end(ticket, Outcome(0))

    def check_timeouts(self, now: float) -> int:
        """Fail the operations that have timed out. Also check whether other replicas are slow to acknowledge writes.

        Return the version number of the newest write that has waited SLOW_S seconds for them, or 0 if there is none.
        """
        # The caller declares a replica slow if the replica has not applied the returned version.
        late = 0
        for ticket, pending in self:
            if pending.deadline <= now:
                self.end(ticket, _timeout_outcome(pending))
            elif pending.outcome is not None and pending.sent_at + SLOW_S <= now:
                pending.sent_at = now
                late = max(late, pending.outcome.version)
        self.deadline = min((min(one.deadline, _late_at(one, now)) for one in self._pending.values()), default=inf)
        return late


def _late_at(pending: Pending, now: float) -> float:
    late_at = pending.sent_at + SLOW_S
    return late_at if late_at > now else now + SLOW_S


def _timeout_outcome(pending: Pending) -> Outcome:
    if pending.was_sent:
        return Outcome(0, "open", "timed out: the outcome of the change is not known yet")
    return Outcome(0, "busy", "timed out before the change was sent: it was not applied")
