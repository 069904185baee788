"""Lets a few of a node's services migrate at a time, so that each copy is fast enough to catch up with its guest."""

from collections.abc import Callable
from itertools import islice
from typing import Final

MIGRATIONS_MAX: Final = 2


class MigrationQueue:
    """Admits migrations in the order in which they were asked for. `wake` takes a service whose turn may have come."""

    def __init__(self, wake: Callable[[str], object]) -> None:
        self._wake = wake
        self._is_recorded: dict[str, bool] = {}
        """For each service in the queue, whether the shared files name its target."""

    def admits(self, name: str) -> bool:
        """Join the queue, and return whether the service may choose its target, knowing those chosen before."""
        self._is_recorded.setdefault(name, False)
        for other in islice(self._is_recorded, MIGRATIONS_MAX):
            if not self._is_recorded[other]:
                return other == name
        return False

    def note_recorded(self, name: str) -> None:
        assert name in self._is_recorded
        self._is_recorded[name] = True
        self._wake_first()

    def leave(self, name: str) -> None:
        if self._is_recorded.pop(name, None) is not None:
            self._wake_first()

    def _wake_first(self) -> None:
        for name in islice(self._is_recorded, MIGRATIONS_MAX):
            self._wake(name)
