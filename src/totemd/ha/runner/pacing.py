"""Keeps the work for a thousand services from stalling the event loop, which must renew their deadlines.

Also lets periodic work share its wake-ups, which are most of what an idle runner costs.
"""

import gc
from math import floor, inf
from typing import Final

import trio

from totemd.host.clock import clock
from totemd.limits import SERVICES_MAX
from totemd.ownership.rules import POLL_MAX_S

BUSY_S: Final = 0.005
"""How long a loop may keep the runner from its other work."""
SHARED_PAUSE_MIN_S: Final = 5 * POLL_MAX_S
FREEZE_EVERY: Final = 64
FREEZES_MAX: Final = 2 * SERVICES_MAX // FREEZE_EVERY
"""Each service grows twice: with its objects, and with its tasks."""


def with_poll(pause_s: float) -> float:
    """Return the time of the last poll of the daemon within a pause, on trio's clock. A short pause is kept whole."""
    at = trio.current_time() + pause_s
    if not SHARED_PAUSE_MIN_S <= pause_s < inf:
        return at
    # The division may round a multiple down.
    return floor(at / POLL_MAX_S + 1e-6) * POLL_MAX_S


class Pacer:
    """Cuts a long loop into slices."""

    def __init__(self) -> None:
        self._paused_at = 0.0

    async def pause_if_busy(self) -> None:
        """Let other tasks run if this slice is over."""
        if clock() > self._paused_at + BUSY_S:
            await trio.lowlevel.checkpoint()
            self._paused_at = clock()


class Heap:
    """Hides the services' objects from the garbage collector, whose full pass cannot be interrupted.

    Hidden cycles are never freed, so this happens only a limited number of times.
    """

    def __init__(self) -> None:
        self._growths = 0

    def grow(self) -> None:
        """Take note that a service gets many lasting objects."""
        self._growths += 1
        freezes, rest = divmod(self._growths, FREEZE_EVERY)
        if not rest and freezes <= FREEZES_MAX:
            gc.collect()
            gc.freeze()
