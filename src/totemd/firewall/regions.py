"""Sets of points with natural coordinates, such as the ports and addresses of connections.

A region is True (all points), False (none), or ascending steps along the first coordinate. Each step has its start,
and the region of the remaining coordinates from there on.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

type Region = bool | tuple[tuple[int, Region], ...]
type Span = tuple[int, int]
"""The first and the last number of a range."""

LAST: Final = 2**128 - 1
STEPS_MAX: Final = 500_000


class TooComplex(Exception):
    """Raised when an `Algebra` has used up its steps."""


def box(spans: Mapping[int, Span]) -> Region:
    """Return the points that lie within `spans`, which are given by coordinate."""
    region: Region = True
    for coordinate in range(max(spans, default=-1), -1, -1):
        first, last = spans.get(coordinate, (0, LAST))
        if first > last:
            return False
        steps: dict[int, Region] = {0: False, first: region, last + 1: False}
        region = tuple(step for step in steps.items() if step[0] <= LAST)
    return region


def boxes(region: Region, depth: int) -> Iterator[tuple[Span, ...]]:
    """Yield boxes that cover the region's projection onto its first `depth` coordinates."""
    if region and (region is True or not depth):
        yield ((0, LAST),) * depth
    elif isinstance(region, tuple):
        for (start, inner), (end, _) in zip(region, (*region[1:], (LAST + 1, False)), strict=True):
            yield from (((start, end - 1), *rest) for rest in boxes(inner, depth - 1))


def fold[T](join: Callable[[T, T], T], parts: Sequence[T], empty: T) -> T:
    """Join `parts` in order, by halves: one by one would take quadratic time."""
    if len(parts) < 2:
        return parts[0] if parts else empty
    half = len(parts) // 2
    return join(fold(join, parts[:half], empty), fold(join, parts[half:], empty))


class Algebra:
    """The operations on regions, with a limit on their total work."""

    def __init__(self) -> None:
        self._steps = 0

    def both(self, *regions: Region) -> Region:
        return fold(lambda one, other: self._merge(one, other, False), regions, True)

    def either(self, *regions: Region) -> Region:
        return fold(lambda one, other: self._merge(one, other, True), regions, False)

    def outside(self, region: Region) -> Region:
        if isinstance(region, bool):
            return not region
        return self._made([(start, self.outside(inner)) for start, inner in region])

    def _merge(self, one: Region, other: Region, dominant: bool) -> Region:
        if isinstance(one, bool):
            return one if one is dominant else other
        if isinstance(other, bool):
            return other if other is dominant else one
        lefts, rights, steps = dict(one), dict(other), []
        for start in sorted(lefts | rights):
            one, other = lefts.get(start, one), rights.get(start, other)
            steps.append((start, self._merge(one, other, dominant)))
        return self._made(steps)

    def _made(self, steps: list[tuple[int, Region]]) -> Region:
        self._steps += len(steps)
        if self._steps > STEPS_MAX:
            raise TooComplex
        kept = tuple(step for place, step in enumerate(steps) if not place or step[1] != steps[place - 1][1])
        return kept[0][1] if len(kept) == 1 and isinstance(kept[0][1], bool) else kept
