"""The `Checker` type, which describes one protocol guarantee and how to find its violations in a recorded history."""

from collections.abc import Callable, Iterator

from simulator.checkers.chronicle import IndexedHistory
from simulator.history import Limits
from totemd.record import record

type Finding = tuple[str, float]
"""A violation of a protocol guarantee in a simulation, as (description, simulated time at which it showed)."""


@record
class Checker:
    """A check of one protocol guarantee: its name, its rule tag in the specification, and the
    function that finds violations."""

    name: str
    anchor: str
    find: Callable[[IndexedHistory, Limits], Iterator[Finding]]
