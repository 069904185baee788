"""Named one-shot timers for a node's services. The caller supplies the time, which may be simulated."""

from collections.abc import Callable
from math import inf


class Timers:
    """A set of named one-shot timers. Setting a timer replaces any timer with the same name."""

    def __init__(self) -> None:
        self._timers: dict[str, tuple[float, Callable[[], None]]] = {}
        self.next_deadline = inf
        """The time at which the earliest timer expires; inf if no timer is set."""

    def set(self, name: str, deadline: float, action: Callable[[], None]) -> None:
        """Schedule `action` for `deadline` (seconds on the node's clock), replacing any timer with this name."""
        self._timers[name] = (deadline, action)
        self._update()

    def cancel(self, name: str) -> None:
        """Cancel the timer `name`, if it is set."""
        if self._timers.pop(name, None) is not None:
            self._update()

    def run(self, now: float) -> None:
        """Run expired timers."""
        if self.next_deadline > now:
            return
        due = sorted((deadline, name) for name, (deadline, _) in self._timers.items() if deadline <= now)
        for _, name in due:
            entry = self._timers.get(name)
            if entry is not None and entry[0] <= now:
                del self._timers[name]
                entry[1]()
        self._update()

    def _update(self) -> None:
        self.next_deadline = min((deadline for deadline, _ in self._timers.values()), default=inf)
