"""Keeps the result of a periodic examination for as long as it can be believed (OWN-34)."""

import re
from collections.abc import Callable

import trio

from totemd.ha.core.model.observation import Observation
from totemd.record import replace


class Reading:
    """The latest observation from one source. Without renewal, it gives way to `lapse(observation)`."""

    def __init__(
        self, first: Observation, lapse: Callable[[Observation], Observation], changed: Callable[[], object]
    ) -> None:
        self.observation = first
        self._lapse = lapse
        self._changed = changed
        self._validity = trio.CancelScope()

    def renew(self, seen: Observation, valid_s: float) -> None:
        """Take a new result."""
        if self._validity.cancel_called:
            self._validity = trio.CancelScope()
        self._validity.deadline = trio.current_time() + valid_s
        self._take(seen)

    def _take(self, seen: Observation) -> None:
        # Programs print times and pids, and each change costs a write of the shared files.
        if seen != self.observation and _without_numbers(seen) != _without_numbers(self.observation):
            self.observation = seen
            self._changed()

    async def run(self) -> None:
        """Let results lapse, until cancelled."""
        while True:
            with self._validity as validity:
                await trio.sleep_forever()
            if validity is self._validity:
                self._validity = trio.CancelScope()
                self._take(self._lapse(self.observation))


def _without_numbers(seen: Observation) -> Observation:
    return replace(seen, evidence=re.sub(r"\d{2,}", "", seen.evidence), obstacle=re.sub(r"\d{2,}", "", seen.obstacle))
