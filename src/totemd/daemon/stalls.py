"""Detection of event loop stalls: times when the loop was not scheduled, or spent too long on one step."""

from collections.abc import Callable
from typing import Final

import trio

QUIET_S: Final = 10.0
"""Minimum number of seconds between two log lines that report a stalled event loop."""

SAMPLE_INTERVAL_S: Final = 2.0
"""Interval for sampling how long the daemon has waited for CPU, memory and disk."""


class Stalls:
    """A counter and logger of event loop stalls. `bound_s` is the shortest delay that counts as a stall."""

    def __init__(self, log: Callable[[str], None]) -> None:
        self._log = log
        self.on_stall: Callable[[float, str], None] = _ignore
        """A callback for each logged stall. It receives the length in seconds and a sentence that gives the cause."""
        # Called only when the event loop is awake anyway, so sampling never wakes an idle daemon.
        self.on_sample: Callable[[], None] = _do_nothing
        """A periodic callback that samples how long the daemon has waited for CPU, memory and disk."""
        self.sample_at = 0.0
        self.bound_s = 1.0
        self.count = 0
        self.longest_s = 0.0
        self._unlogged = 0
        self._quiet_until = 0.0

    def add(self, length_s: float, what: str) -> None:
        """Count an event loop stall of `length_s` seconds, and log it unless another was logged recently.

        `what` gives the cause for the log, for example "the process was not scheduled".
        """
        self.count += 1
        self.longest_s = max(self.longest_s, length_s)
        now = trio.current_time()
        if now < self._quiet_until:
            self._unlogged += 1
            return
        self._quiet_until = now + QUIET_S
        more = f"; {self._unlogged} other stalls since the last warning were not logged" if self._unlogged else ""
        self._unlogged = 0
        self._log(f"an event loop stall delayed ring traffic for {length_s * 1000:.0f} ms: {what}{more}")
        self.on_stall(length_s, what)

    def sample(self, now: float) -> None:
        """Trigger the periodic sampling of CPU, memory and disk wait times, and schedule the next sample.

        The samples help to explain event loop stalls.
        """
        self.sample_at = now + SAMPLE_INTERVAL_S
        self.on_sample()

    def statistics(self) -> dict[str, object]:
        """Return the number of event loop stalls and the length of the longest, for the `stats` reply."""
        return {"count": self.count, "longest_ms": round(self.longest_s * 1000, 1)}


def _do_nothing() -> None: ...


def _ignore(length_s: float, what: str) -> None: ...
