"""Chooses which of this node's waiting operations are sent next ([FIL-36]).

Each client has a queue, which keeps its order. The queues stand in three lanes: urgent, ordinary and bulk. Within a
lane they take turns, one operation at a time. Bulk never shares a batch with the others, who would have to wait for it.
"""

from collections import deque
from typing import Final

STEP_COST_BYTES: Final = 1024
"""Added to an operation's size for each step. Applying one takes about as long as sending this much at 100 Mbit/s."""

BATCH_OPERATIONS_MAX: Final = 64
"""Maximum number of file or lock operations that are multicast in one message."""
BATCH_BYTES: Final = 256 * 1024
"""The cost at which a batch is full."""

# A client's work is bulk if its next operation, or its whole queue, costs more.
BULK_OPERATION_BYTES: Final = 32 * 1024
BULK_QUEUE_BYTES: Final = 256 * 1024

URGENT_OPERATIONS_MAX: Final = 48
"""Leaves room in each batch for the ordinary lane."""
PASSED_OVER_MAX: Final = 8
"""How many batches in a row may go ahead of waiting bulk for the sake of urgent operations."""


class _Queue:
    __slots__ = ("cost_bytes", "key", "waiting")

    def __init__(self, key: tuple[int, bool]) -> None:
        self.key = key
        self.waiting: deque[tuple[int, int]] = deque()
        """The ticket and the cost of each operation."""
        self.cost_bytes = 0


class Turns:
    """The tickets of the operations that have never been sent."""

    def __init__(self) -> None:
        self._queues: dict[tuple[int, bool], _Queue] = {}
        self._urgent: deque[_Queue] = deque()
        self._ordinary: deque[_Queue] = deque()
        self._bulk: deque[_Queue] = deque()
        self._passed_over = 0

    def cost_of(self, client: int) -> int:
        """Return the cost of a client's waiting operations, apart from the urgent ones."""
        queue = self._queues.get((client, False))
        return 0 if queue is None else queue.cost_bytes

    def tickets_of(self, client: int) -> list[int]:
        """Return a client's waiting operations."""
        queues = self._queues.get((client, False)), self._queues.get((client, True))
        return [ticket for queue in queues if queue is not None for ticket, _ in queue.waiting]

    def add(self, ticket: int, cost_bytes: int, client: int, is_urgent: bool) -> None:
        """Queue an operation. An urgent one may overtake the same client's other operations."""
        key = client, is_urgent
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = _Queue(key)
        queue.waiting.append((ticket, cost_bytes))
        queue.cost_bytes += cost_bytes
        if len(queue.waiting) == 1:
            self._line_up(queue)

    def remove(self, ticket: int, cost_bytes: int, client: int, is_urgent: bool) -> None:
        """Take back an operation that was added with these arguments."""
        queue = self._queues[client, is_urgent]
        was_next = queue.waiting[0][0] == ticket
        queue.waiting.remove((ticket, cost_bytes))
        queue.cost_bytes -= cost_bytes
        if was_next:
            (self._urgent if is_urgent else self._bulk if queue in self._bulk else self._ordinary).remove(queue)
            self._line_up(queue)

    def _line_up(self, queue: _Queue) -> None:
        if not queue.waiting:
            del self._queues[queue.key]
        elif queue.key[1]:
            self._urgent.append(queue)
        elif queue.waiting[0][1] > BULK_OPERATION_BYTES or queue.cost_bytes > BULK_QUEUE_BYTES:
            self._bulk.append(queue)
        else:
            self._ordinary.append(queue)

    @property
    def is_turn_of_bulk(self) -> bool:
        """Whether the next batch should be bulk."""
        passes = PASSED_OVER_MAX if self._urgent else 1 if self._ordinary else 0
        return bool(self._bulk) and self._passed_over >= passes

    @property
    def has_only_ordinary(self) -> bool:
        """Whether nothing waits in the urgent lane or the bulk lane."""
        return not self._urgent and not self._bulk

    @property
    def next_bulk(self) -> int:
        """The ticket that comes next in the bulk lane."""
        return self._bulk[0].waiting[0][0]

    def portion_sent(self) -> None:
        """Count a part of `next_bulk` as the bulk lane's turn."""
        self._passed_over = 0

    def take(self, bulk_bytes: int) -> list[int]:
        """Return the tickets of a batch from the bulk lane of about this cost, or with 0 from the two others."""
        bulk = bulk_bytes > 0
        batch: list[int] = []
        if bulk:
            self._fill(batch, self._bulk, BATCH_OPERATIONS_MAX, min(bulk_bytes, BATCH_BYTES))
        else:
            if self._urgent:
                self._fill(batch, self._urgent, URGENT_OPERATIONS_MAX)
            self._fill(batch, self._ordinary, BATCH_OPERATIONS_MAX)
        self._passed_over = 0 if bulk or not self._bulk else self._passed_over + bool(batch)
        return batch

    def _fill(self, batch: list[int], lane: deque[_Queue], most: int, room_bytes: int = BATCH_BYTES) -> None:
        while lane and len(batch) < most and room_bytes > 0:
            if batch and lane is self._bulk and lane[0].waiting[0][1] > room_bytes:
                break
            queue = lane.popleft()
            ticket, cost_bytes = queue.waiting.popleft()
            queue.cost_bytes -= cost_bytes
            room_bytes -= cost_bytes
            batch.append(ticket)
            self._line_up(queue)
