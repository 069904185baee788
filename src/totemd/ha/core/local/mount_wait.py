"""Decides what the absence of the shared files' mount means for a service on this host."""

from math import inf
from typing import Final

WAIT_S: Final = 10.0
"""How long the mount may be away before the services that need it leave the node."""
STEADY_S: Final = 5.0
"""A shorter return of the mount does not begin the wait again."""


class Absence:
    """When a host that should have the mount lacks it."""

    def __init__(self) -> None:
        self.is_away = False
        self.overdue_at = inf
        """When the wait for the latest absence ends."""
        self.returned_at = -inf

    def update(self, now: float, *, is_away: bool) -> None:
        if is_away == self.is_away:
            return
        self.is_away = is_away
        if not is_away:
            self.returned_at = now
        elif now >= self.returned_at + STEADY_S:
            self.overdue_at = now + WAIT_S

    def is_overdue(self, now: float) -> bool:
        return self.is_away and now >= self.overdue_at


class MountWait:
    """A service that is known to use the mount waits for it. Any other is tried, because it may not need it."""

    def __init__(self, absence: Absence) -> None:
        self._absence = absence
        self.is_user = False
        """Whether the service's configuration refers to the mount."""
        self.has_started_without = False
        """Whether a unit has come up during an absence, and so may lack a part of its configuration."""
        self._starts: int | None = None
        """The count of the units' starts at the last update; None if the mount was there."""
        self._was_here = False
        """Whether the service was active on this host when the mount went."""
        self._failures = 0
        """The failures during the current absence."""
        self._started_at = inf

    def update(self, starts: int, *, is_active: bool) -> None:
        """Call this at least when the mount goes, and when it returns."""
        if self._starts is None:
            self._was_here = is_active
            self._failures = 0
        elif starts > self._starts:
            self.has_started_without = True
        self.has_started_without &= is_active
        self._starts = starts if self._absence.is_away else None

    def take_search(self, *, is_user: bool) -> None:
        """Take the result of a search of the service's configuration."""
        self.is_user = is_user
        # A reference that is added later is no reason for a restart.
        self.has_started_without &= is_user

    def begin_start(self, now: float) -> None:
        self._started_at = now
        self.has_started_without = False

    def is_obstacle(self, now: float) -> bool:
        """Return whether another node should have the service. Its owner outlasts a restart of the mount."""
        is_patient = self._was_here and not self._absence.is_overdue(now)
        return self.is_user and self._absence.is_away and not is_patient

    def holds_start(self, now: float) -> bool:
        # One failure may be a coincidence.
        seems_user = self._failures > 1 and not self._absence.is_overdue(now)
        return self._absence.is_away and (self.is_user or seems_user)

    def interrupts(self, now: float, *, has_running_workers: bool) -> bool:
        """Return whether to stop a service that has not failed. Workers that run have read their configuration."""
        is_stuck = self._absence.is_overdue(now) and not has_running_workers
        return self.is_user and (self.has_started_without or is_stuck)

    def excuse_failure(self, now: float, *, was_running: bool) -> bool:
        """Take note of a failure, and return whether the mount explains it."""
        absence = self._absence
        if absence.is_away:
            self._failures += 1
            return self.is_user or not absence.is_overdue(now)
        has_recovered = was_running and now >= absence.returned_at + WAIT_S
        return absence.returned_at > self._started_at and not has_recovered
