"""Lets code without a clock compare times, and learn from those comparisons when it must run again."""

from math import inf


class Timer:
    """Remembers the earliest moment that was asked about and has not come yet."""

    def __init__(self) -> None:
        self.now = self.next_at = -inf

    def begin(self, now: float) -> None:
        """Begin a step at `now`, and forget the moments of earlier steps."""
        self.now, self.next_at = now, inf

    def reached(self, moment: float) -> bool:
        """Return whether `moment` has come. If not, ask for a step at that time."""
        if self.now < moment < self.next_at:
            self.next_at = moment
        return self.now >= moment
