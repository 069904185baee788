"""Progress output for `totemctl files` commands that process many files."""

import time
from argparse import Namespace
from collections.abc import Collection, Iterable, Iterator
from typing import Final, TypeVar

from totemd.cli.command import progress

T = TypeVar("T")

INTERVAL_S: Final = 1.0


class Progress:
    """A printer of progress lines such as "written 10 of 50 entries".

    It prints at most one such line per second, so a fast command prints none.
    """

    def __init__(self, arguments: Namespace) -> None:
        self._arguments = arguments
        self._printed_at = time.monotonic()

    def note(self, text: str) -> None:
        """Print `text` as a progress line at once, regardless of the limit of one line per second."""
        progress(self._arguments, text)
        self._printed_at = time.monotonic()

    def count(self, verb: str, entries: Iterable[T], total: int = 0) -> Iterator[T]:
        """Iterate over `entries`, reporting how many are done. Pass `total` if `entries` has no length."""
        total = len(entries) if isinstance(entries, Collection) else total
        for done, entry in enumerate(entries):
            if time.monotonic() - self._printed_at >= INTERVAL_S:
                self.note(f"{verb} {done} of {total} entries")
            yield entry
