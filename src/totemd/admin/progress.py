"""Progress reports of long operations."""

import time
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

INTERVAL_S: Final = 1.0


class Progress:
    """A source of progress lines such as "written 10 of 50 entries".

    It reports at most one such line per second, so a fast operation reports none.
    """

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._text = ""
        self._reported_at = time.monotonic()

    def note(self, text: str) -> None:
        """Report `text` as a progress line at once, regardless of the limit of one line per second."""
        self._report(text)
        self._reported_at = time.monotonic()

    def update(self, text: str) -> None:
        """Report `text` if it is new, and a line is due."""
        if text != self._text and time.monotonic() - self._reported_at >= INTERVAL_S:
            self._text = text
            self.note(text)

    def count[T](self, verb: str, entries: Iterable[T], total: int = 0) -> Iterator[T]:
        """Iterate over `entries`, reporting how many are done. Pass `total` if `entries` has no length."""
        total = len(entries) if isinstance(entries, Collection) else total
        for done, entry in enumerate(entries):
            if time.monotonic() - self._reported_at >= INTERVAL_S:
                self.note(f"{verb} {done} of {total} entries")
            yield entry
