"""Spreads a node's starts over time, so that many at once do not starve the services that it already runs."""

from math import ceil, inf
from typing import Final

STARTS_MAX: Final = 8
"""The number of services that a node starts at once."""
START_SLOT_S: Final = 2.0
"""A start counts for at most this long, so that slow ones do not hold up the rest."""


class StartQueue:
    """Admits starts in the order in which they were asked for."""

    def __init__(self) -> None:
        self._slots: dict[str, float] = {}
        """When each admitted start stops counting."""
        self._waiting: dict[str, None] = {}

    def admits(self, name: str, now: float) -> bool:
        """Return whether a service may start now. If not, it joins the queue."""
        if name in self._slots:
            return True
        if self._waiting or len(self._slots) >= STARTS_MAX:
            self._waiting[name] = None
            return False
        self._slots[name] = now + START_SLOT_S
        return True

    def leave(self, name: str) -> None:
        """Take note that a service's start has ended, or is no longer wanted."""
        self._slots.pop(name, None)
        self._waiting.pop(name, None)

    def step(self, now: float) -> list[str]:
        """Return the waiting services that are admitted now."""
        self._slots = {name: until for name, until in self._slots.items() if now < until}
        admitted = []
        while self._waiting and len(self._slots) < STARTS_MAX:
            name = next(iter(self._waiting))
            del self._waiting[name]
            self._slots[name] = now + START_SLOT_S
            admitted.append(name)
        return admitted

    @property
    def is_busy(self) -> bool:
        """Whether a start counts as under way."""
        return bool(self._slots)

    @property
    def longest_wait_s(self) -> float:
        """After how long all services that wait now will have been admitted."""
        return START_SLOT_S * ceil(len(self._waiting) / STARTS_MAX)

    @property
    def due_at(self) -> float:
        """When `step` is needed again."""
        return min(self._slots.values()) if self._waiting else inf
