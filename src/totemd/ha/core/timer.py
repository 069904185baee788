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

    def step_again(self) -> None:
        """Ask for another step at once."""
        self.next_at = -inf

    def elapsed(self, since: float | None, seconds: float) -> bool:
        """Like `reached`, for a moment `seconds` after an event that may not have happened."""
        return since is not None and self.reached(since + seconds)


class Stopwatch:
    """Times how long something has been true without a break."""

    def __init__(self, timer: Timer) -> None:
        self._timer = timer
        self._since: float | None = None

    def run_if(self, holds: object) -> None:
        """Start or keep running if `holds`, and otherwise reset."""
        if not holds:
            self.reset()
        elif self._since is None:
            self._since = self._timer.now

    def reset(self) -> None:
        self._since = None

    def reached(self, seconds: float) -> bool:
        """Return whether it has run for this long. If it will have, ask for a step at that time."""
        return self._timer.elapsed(self._since, seconds)

    def reaches_at(self, seconds: float) -> float:
        """Return when it will have run for this long. One that stands still would begin now."""
        if self._since is None:
            return self._timer.now + seconds
        return self._since + seconds
