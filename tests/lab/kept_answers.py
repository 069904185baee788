"""Check that a newer version's answer keeps an older one's names, types and values. It may add names."""

import difflib
import json
import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from totemd_lab.released import Ended

BY_CHANCE = re.compile(r"gather_cause\.(?!started)")
"""Counters that exist only once their cause has occurred, which depends on the order in which the nodes come up."""
REMOVED = re.compile(r"\.(confirmed_payloads|barring_payloads)$|\.units\b[^ ]*\.(lifts_pin|payloads|dormant)$")
"""The paths of the keys that the changelog lists as removed."""


@dataclass(frozen=True)
class Kept:
    """The permitted differences, by field name."""

    free: Collection[str] = ()
    """Fields whose values, also nested ones, vary between runs. Their types must match.

    "Record.name" selects a field of one record type.
    """
    growing: Collection[str] = ()
    """Lists to which later versions add."""
    optional: Collection[str] = ()
    """Values that depend on timing: they are free, and None as long as there is nothing to report."""
    opaque: Collection[str] = ()
    """Values whose structure depends on what has happened: only the name and the type stay."""

    def missing(self, before: Any, now: Any, at: str = "", *, free: bool = False) -> list[str]:
        """Return one line for each part of `before` that `now` lacks."""
        name = at.rpartition(".")[2]
        if name in self.optional and None in (before, now):
            return []
        free = free or name in self.optional
        if type(before) is not type(now):
            return [f"{at}: {before!r} was a {type(before).__name__}, now {now!r}"]
        if name in self.opaque:
            return []
        if isinstance(before, dict):
            lost = [
                f"{at}.{key}: is gone, it was {before[key]!r}"
                for key in before.keys() - now.keys()
                if not (BY_CHANCE.search(key) or REMOVED.search(f"{at}.{key}"))
            ]
            for key in before.keys() & now.keys():
                is_free = free or key in self.free or f"{before.get('is')}.{key}" in self.free
                lost += self.missing(before[key], now[key], f"{at}.{key}", free=is_free)
            return lost
        if isinstance(before, list) and name in self.growing:
            # A schema lists its required keys.
            kept = (item for item in before if not REMOVED.search(f"{at}.{item}"))
            return [f"{at}: no {item!r}" for item in kept if all(self.missing(item, one, free=free) for one in now)]
        if isinstance(before, list) and (free or len(before) == len(now)):
            return [
                line
                for place, (old, new) in enumerate(zip(before, now, strict=False))
                for line in self.missing(old, new, f"{at}[{place}]", free=free)
            ]
        return [] if free or before == now else [f"{at}: was {before!r}, now {now!r}"]


MEASURED = (
    "hearing",
    "latency_ms",
    "latest_latency_ms",
    "lost_from_percent",
    "lost_to_percent",
    "heard_ago_s",
    "loss_percent",
    "clock_offset_s",
    "clock_error_s",
)
"""Link measurements, for `Kept.optional`."""


def json_lines(text: str) -> list[Any]:
    """Parse each line of `totemctl --json` output. Other lines, such as a child's output, stay strings."""
    return [json.loads(line) if line[:1] in ("[", "{") else line for line in text.splitlines()]


def changed_json(words: str, before: Ended, now: Ended, kept: Kept, *, free: bool = False) -> list[str]:
    """Compare two runs of `totemctl --json WORDS`; one line for each difference that would break a script."""
    if before.status != now.status:
        return [f"totemctl {words}: ended with {before.status}, now with {now.status}: {now.errors}"]
    lost = kept.missing(json_lines(before.out), json_lines(now.out), free=free)
    return [f"totemctl --json {words}: {one}" for one in lost]


def missing_lines(before: str, now: str) -> list[str]:
    """Lines of `before` that are not in `now`, in their order."""
    changes = difflib.unified_diff(before.splitlines(), now.splitlines(), n=0, lineterm="")
    return [line[1:] for line in changes if line.startswith("-") and not BY_CHANCE.search(line)][1:]


def blurred(text: str, patterns: Collection[str]) -> str:
    """Mask the parts that vary between runs: each pattern's group, wherever it matches in a line."""
    for pattern in patterns:
        text = re.sub(pattern, lambda found: found[0].replace(found[1], "..."), text, flags=re.MULTILINE)
    return text
