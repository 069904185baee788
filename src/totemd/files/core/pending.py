"""What this node's programs want done, from when they say so until they have their answers."""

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
"""Who has not done an operation after so long is not waited for."""


TOGETHER_MAX: Final = 64
TOGETHER_BYTES: Final = 256 * 1024
"""So many operations are sent in one message at most, and behind so many bytes there is no further one."""


class Pending:
    """One operation. `count` is the state's, as it was sent: what was done since comes behind that."""

    __slots__ = ("count", "deadline", "encoded", "is_own", "operation", "outcome", "sent_at", "was_sent")

    def __init__(self, encoded: bytes, operation: Operation, deadline: float, *, is_own: bool) -> None:
        self.encoded = encoded
        self.operation = operation
        self.deadline = deadline
        self.is_own = is_own
        self.outcome: Outcome | None = None
        """What it did; it may not be there to stay yet."""
        self.sent_at = inf
        self.was_sent = False
        self.count = 0


class PendingOperations:
    """By number, in whose order they are sent and done. `answer` is called with what became of each."""

    def __init__(self, answer: Callable[[int, Outcome], None]) -> None:
        self._answer = answer
        self._pending: dict[int, Pending] = {}
        self._unsent: deque[int] = deque()
        self._bytes = 0
        self._last = 0
        self._own = 0
        self.deadline = inf
        """When `look` has something to do, or sooner."""

    def __iter__(self) -> Iterator[tuple[int, Pending]]:
        return iter(list(self._pending.items()))

    @property
    def has_own(self) -> bool:
        """Whether there is one that no program wants, but the replica itself."""
        return self._own > 0

    def add(self, encoded: bytes, operation: Operation, deadline: float, *, is_own: bool = False) -> int:
        """Its number. FileError: too many wait."""
        if not is_own and (len(self._pending) >= PENDING_MAX or self._bytes + len(encoded) > PENDING_BYTES_MAX):
            raise FileError("busy", "too many changes wait for their turn")
        self._last += 1
        self._pending[self._last] = Pending(encoded, operation, deadline, is_own=is_own)
        self._unsent.append(self._last)
        self._bytes += len(encoded)
        self._own += is_own
        self.deadline = min(self.deadline, deadline)
        return self._last

    def send(self, now: float, count: int) -> tuple[tuple[int, bytes], ...]:
        """Those that are sent now, by number; `count` is the state's."""
        found: list[tuple[int, bytes]] = []
        size = 0
        while self._unsent and len(found) < TOGETHER_MAX and size < TOGETHER_BYTES:
            number = self._unsent.popleft()
            pending = self._pending.get(number)
            if pending is not None:
                pending.sent_at, pending.was_sent, pending.count = now, True, count
                found.append((number, pending.encoded))
                size += len(pending.encoded)
        self.deadline = min(self.deadline, now + SLOW_S)
        return tuple(found)

    def decode(self, number: int, encoded: bytes) -> Operation:
        """An operation that has come back. BadPacket: it is none."""
        pending = self._pending.get(number)
        # Whoever has encoded it need not do the opposite, which takes longer.
        return pending.operation if pending is not None and pending.encoded == encoded else decode_operation(encoded)

    def send_again(self, numbers: Iterable[int]) -> None:
        """These are to be sent in this round: what was sent in an earlier one did not count."""
        self._unsent = deque(numbers)

    def done(self, number: int, outcome: Outcome) -> None:
        """It was done, or found to be impossible; it is answered when that is there to stay."""
        if number in self._pending:
            self._pending[number].outcome = outcome

    def answer_up_to(self, version: int) -> None:
        """All up to there is there to stay, and everybody has it."""
        while self._pending:
            # The first was done before all others.
            number, pending = next(iter(self._pending.items()))
            if pending.outcome is None or pending.outcome.version > version:
                break
            self.end(number, pending.outcome)

    def end(self, number: int, outcome: Outcome) -> None:
        """Answer it."""
        pending = self._pending.pop(number)
        self._bytes -= len(pending.encoded)
        self._own -= pending.is_own
        if not pending.is_own:
            self._answer(number, outcome)

    def fail(self, code: str, text: str) -> None:
        """Nothing will come of what waits."""
        for number, pending in self:
            if pending.was_sent:
                self.end(number, Outcome(0, "open", f"{text}: whether it was done will be known later"))
            else:
                self.end(number, Outcome(0, code, text))

    def round_ended(self) -> None:
        """Nobody can say now who is slow. What the replica itself wanted it finds out anew."""
        for number, pending in self:
            pending.sent_at = inf
            if pending.is_own:
                self.end(number, Outcome(0))

    def look(self, now: float) -> int:
        """Give up what takes too long. The latest version that some member should have by now; 0: there is none."""
        late = 0
        for number, pending in self:
            if pending.deadline <= now:
                self.end(number, _given_up(pending))
            elif pending.outcome is not None and pending.sent_at + SLOW_S <= now:
                pending.sent_at = now
                late = pending.outcome.version
        self.deadline = min((min(one.deadline, _late_at(one, now)) for one in self._pending.values()), default=inf)
        return late


def _late_at(pending: Pending, now: float) -> float:
    late_at = pending.sent_at + SLOW_S
    return late_at if late_at > now else now + SLOW_S


def _given_up(pending: Pending) -> Outcome:
    if pending.was_sent:
        return Outcome(0, "open", "no answer in time: whether it was done will be known later")
    return Outcome(0, "busy", "it could not be begun in time, and was not done")
