"""Remembers which of the administrator's requests a runner has yet to carry out."""

from typing import Final

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.timer import Timer
from totemd.ownership.states import FOREIGN, SUPERVISED, State

RECENT_REQUEST_S: Final = 1.0
"""How long an owner keeps a move open although its target seems absent."""


class Requests:
    """The requests for one service. The definition numbers them."""

    def __init__(self, definition: Definition, timer: Timer) -> None:
        self._timer = timer
        self._restarted = definition.restart
        """The last restart request that needs no further action."""
        self._arrived_at: float | None = None
        """When this runner saw the latest request arrive; None if it was there from the beginning."""

    def note_arrival(self, now: float) -> None:
        self._arrived_at = now

    def note_restarted(self, request: int) -> None:
        """Take note that what is active has started after the request with this number."""
        self._restarted = request

    def wants_restart(self, definition: Definition, state: State) -> bool:
        """Return whether a copy in `state` has yet to be restarted."""
        is_active = state in SUPERVISED or state in FOREIGN
        return is_active and definition.restart > self._restarted

    def is_recent(self) -> bool:
        """Return whether the latest request may be newer than the list of runners, which is up to one poll old."""
        return self._arrived_at is not None and not self._timer.reached(self._arrived_at + RECENT_REQUEST_S)
