"""Judges the writes that clients report: none that was acknowledged may be lost."""

import json
from bisect import bisect
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any


def read_reports(file: Path, since: float = 0) -> list[list[Any]]:
    """Return the entries after the time `since` from a chronological log of JSON arrays that start with a time."""
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    first = bisect(lines, since, key=lambda line: json.loads(line)[0])
    return list(json.loads(f"[{','.join(lines[first:])}]"))


def lost_writes(node: str, acknowledged: Iterable[str], stored: Iterable[str]) -> Iterator[str]:
    """Yield a violation if `node` has not stored all acknowledged writes."""
    if lost := set(acknowledged) - set(stored):
        yield f"{node} lacks {len(lost)} acknowledged writes: {sorted(lost)[:5]}"


def longest_gap_s(times: Iterable[float], start: float, end: float) -> float:
    """Return the longest time without a success between `start` and `end`. `times` begin after `start`."""
    return max(later - earlier for earlier, later in pairwise([start, *(at for at in times if at < end), end]))
