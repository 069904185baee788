"""Judges a database from what its clients saw (see client.py)."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby, permutations
from typing import Any

Reports = Sequence[Sequence[Any]]


def violations(roles: Mapping[str, Reports], acknowledged: Collection[str], stored: Collection[str]) -> Iterator[str]:
    """Yield each safety violation. `roles` has the reports of each server's local client."""
    if lost := set(acknowledged) - set(stored):
        yield f"{len(lost)} acknowledged transactions are lost, such as {min(lost)}"
    for one, another in permutations(roles, 2):
        for start, end in _primary_periods(roles[one]):
            if any(start < asked_at and at < end for at, asked_at, is_primary in roles[another] if is_primary):
                yield f"{another} was a primary while {one} was, between {start:.2f} and {end:.2f}"


def _primary_periods(reports: Reports) -> Iterator[tuple[float, float]]:
    for is_primary, group in groupby(reports, lambda report: report[2]):
        if is_primary:
            answers = list(group)
            yield answers[0][0], answers[-1][1]
