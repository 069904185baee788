"""Durations as people write them in options, API fields and files: `90`, `500ms`, `1h30m` or `2 weeks`."""

import re
from argparse import ArgumentTypeError
from typing import Final

_MICROSECONDS: Final = {
    name: size
    for size, names in (
        (1, "us usec \N{MICRO SIGN}s"),
        (1000, "ms msec millisecond milliseconds"),
        (10**6, "s sec secs second seconds"),
        (60 * 10**6, "m min mins minute minutes"),
        (3600 * 10**6, "h hr hrs hour hours"),
        (86400 * 10**6, "d day days"),
        (7 * 86400 * 10**6, "w week weeks"),
    )
    for name in names.split()
}
_PART: Final = r"(?=\.?[0-9])([0-9]{0,12})(?:\.([0-9]{0,9}))?\s*([^\W\d]+|$)\s*"


class InvalidDuration(ArgumentTypeError, ValueError):
    """A text is no duration, or is out of range. argparse shows the message."""


def parse_duration(text: str, unit: str = "s", *, needs_unit: bool = False) -> float | None:
    """Return a duration in `unit`, which is also that of a plain number, or None if the text is no duration.

    Ambiguous forms are none: `1h30`, `1,500`, and `1M`, which systemd reads as a month.
    """
    rest, total, previous = text.strip().removeprefix("+"), 0, 0
    while rest:
        part = re.match(_PART, rest)
        if part is None or part[3] == "M" or (not part[3] and (previous or needs_unit)):
            return None
        size = _MICROSECONDS.get(part[3].lower() or unit)
        if size is None or 0 < previous <= size:
            return None
        # Integers, so that 1.1h is exactly 3960 s.
        total += int(part[1] + (part[2] or "").ljust(9, "0")) * size
        rest, previous = rest[part.end() :], size
    return total / (_MICROSECONDS[unit] * 10**9) if previous else None


def unit_of(name: str) -> str:
    """Return the unit of the argument or setting `name`, or "" if it is no duration."""
    return "s" if name == "seconds" or name.endswith("_s") else "ms" if name.endswith("_ms") else ""


class Duration:
    """Converts a text to a number of `unit` from `least` to `most`. It serves as a `type` for argparse."""

    def __init__(self, most: float, least: float = 0, *, unit: str = "s", whole: bool = False) -> None:
        self.most, self.least, self.unit, self.whole = most, least, unit, whole

    def __call__(self, text: str) -> float:
        """Return the number, as an int if it must be whole. Raise InvalidDuration."""
        value = parse_duration(text, self.unit)
        if value is None or not self.least <= value <= self.most or (self.whole and not value.is_integer()):
            unit = "whole " * self.whole + ("seconds" if self.unit == "s" else self.unit)
            forms = ", as a number or with units (ms, s, m, h, d, w), as in 1m30s" if value is None else ""
            raise InvalidDuration(f"invalid duration {text!r}: expected {self.least} to {self.most} {unit}{forms}")
        return int(value) if self.whole else value
