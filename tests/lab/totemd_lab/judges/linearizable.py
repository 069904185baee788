"""A linearizability checker for client histories.

A history consists of calls, each with a start time, an end time and a result. It is linearizable if each call can take
effect at some instant between its start and end such that all results are correct. The search tracks all candidate
linearizations at once, and applies a call only when a result requires it. This keeps the candidates few, however long
the history is.
"""

from collections.abc import Callable, Collection, Hashable, Mapping
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Any


@dataclass(frozen=True)
class Call:
    """A client operation. `ended` is infinite if it is unknown whether it has taken or will take effect."""

    began: float
    ended: float
    action: Any


type Do[State: Hashable] = Callable[[State, Any], State | None]
"""Returns the state after an action, or None if the action's result is impossible in the given state."""


def unexplained[State: Hashable](calls: Collection[Call], first: State, do: Do[State]) -> Call | None:
    """Return the first call that cannot be linearized, or None. `first` is the initial state."""
    by_bit = {1 << number: call for number, call in enumerate(calls)}
    moments = [(call.began, False, bit) for bit, call in by_bit.items()]
    moments += [(call.ended, True, bit) for bit, call in by_bit.items() if call.ended < inf]
    unanswered = sum(bit for bit, call in by_bit.items() if call.ended == inf)
    waiting: dict[int, Call] = {}
    ways = [(first, 0)]
    """The candidates: each is a state and the pending calls that have been applied to it."""
    for _, is_answered, bit in sorted(moments):
        if not is_answered:
            waiting[bit] = by_bit[bit]
            continue
        ways = _ways_with(bit, ways, waiting, do, unanswered)
        if not ways:
            return by_bit[bit]
        del waiting[bit]
    return None


def _ways_with[State: Hashable](
    wanted: int, ways: list[tuple[State, int]], waiting: Mapping[int, Call], do: Do[State], unanswered: int
) -> list[tuple[State, int]]:
    """Return all candidates in which the call `wanted` has taken effect by now."""
    found = []
    choice = _Choice[State](unanswered)
    for state, done in ways:
        choice.add(state, done)
    while (way := choice.take()) is not None:
        state, done = way
        if done & wanted:
            found.append((state, done ^ wanted))
            continue
        for bit, call in waiting.items():
            if not done & bit and (after := do(state, call.action)) is not None:
                choice.add(after, done | bit)
    return found


class _Choice[State: Hashable]:
    """The candidates to explore, without dominated ones.

    A candidate is dominated if another reaches the same state with a subset of its unanswered calls, which may take
    effect at any time or never.
    """

    def __init__(self, unanswered: int) -> None:
        self._unanswered = unanswered
        self._known: dict[tuple[State, int], list[int]] = {}
        self._heap: list[tuple[int, int, State, int]] = []
        self._turns = count()

    def add(self, state: State, done: int) -> None:
        used = done & self._unanswered
        known = self._known.setdefault((state, done ^ used), [])
        if not any(other & used == other for other in known):
            known.append(used)
            heappush(self._heap, (used.bit_count(), next(self._turns), state, done))

    def take(self) -> tuple[State, int] | None:
        """Pop the candidate that has applied the fewest unanswered calls."""
        return heappop(self._heap)[2:] if self._heap else None
