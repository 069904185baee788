"""Formatting and parsing of timestamps on the command line."""

import time
from argparse import ArgumentTypeError
from typing import Final

from totemd.admin.files.times import format_time as format_time
from totemd.durations import parse_duration

_FORMS: Final = ("%Y-%m-%d %H:%M:%S", "%Y-%m-%d %H:%M", "%Y-%m-%dT%H:%M:%S", "%Y-%m-%dT%H:%M", "%Y-%m-%d")


def parse_time(text: str) -> int:
    """Parse a date, a clock time (`18:00`, today) or an age (`10m`) into nanoseconds since the epoch."""
    now = time.time()
    if (ago_s := parse_duration(text, needs_unit=True)) is not None:
        return int((now - ago_s) * 10**9)
    today = time.strftime("%Y-%m-%d ", time.localtime(now))
    for form in _FORMS:
        for words in (text, today + text):
            try:
                # The result is the start of the given second, in local time.
                found = time.mktime(time.strptime(words, form))
            except ValueError, OverflowError:
                continue
            if found <= now:
                return int(found * 10**9)
            raise ArgumentTypeError(f"the time {text!r} is in the future: expected a time in the past")
    raise ArgumentTypeError(
        f"invalid time {text!r}: expected 2026-12-24 18:00, 18:00 for today, or an age such as 10m, 2h or 3d"
    )
