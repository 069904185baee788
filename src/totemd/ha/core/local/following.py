"""Decides from the results of a followed check whether this node may own the service."""

from math import inf
from typing import Final

from totemd.ha.core.timer import Timer

PENDING: Final = "the followed check has no result yet"
RECOVERIES_MAX: Final = 10
"""This many recoveries in quick succession count at once. After them, one counts every DAMPING_S."""
DAMPING_S: Final = 10.0


class FollowedCheck:
    """The verdict on one service's check. Each change costs writes of the shared files, so flapping is damped.

    A failure always counts at once.
    """

    def __init__(self, timer: Timer) -> None:
        self._timer = timer
        self.problem = ""
        """Why this node may not own the service; empty if it may, or if the service follows no check."""
        self.is_pending = False
        self._changed_at = -inf
        self._rested_at = -inf
        """When all recoveries so far are forgotten, at one per DAMPING_S."""

    @property
    def failure(self) -> str:
        """Why the check has failed; empty if it passes or has no result yet."""
        return "" if self.is_pending else self.problem

    def update(self, result: str | None) -> None:
        """Take the workload's `check_result`."""
        timer = self._timer
        if result is None:
            self.problem = PENDING
        elif result:
            # Causes may alternate, too.
            if result != self.problem and (not self.failure or timer.reached(self._changed_at + DAMPING_S)):
                self.problem, self._changed_at = result, timer.now
        elif not self.failure:
            self.problem = ""
        elif timer.reached(self._rested_at - (RECOVERIES_MAX - 1) * DAMPING_S):
            self.problem, self._rested_at = "", max(self._rested_at, timer.now) + DAMPING_S
        self.is_pending = result is None
