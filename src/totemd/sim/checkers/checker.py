"""The `Checker` type, which describes one protocol guarantee and how to find its violations in a recorded history."""

from collections.abc import Callable, Iterator
from typing import TypeAlias

from totemd.record import record
from totemd.sim.checkers.chronicle import IndexedHistory
from totemd.sim.history import Limits

Finding: TypeAlias = tuple[str, float]
"""The description of a violation, and the time at which it became visible."""


@record
class Checker:
    """A check of one protocol guarantee: its name, its rule tag in the specification, and the
    function that finds violations."""

    name: str
    anchor: str
    find: Callable[[IndexedHistory, Limits], Iterator[Finding]]
