"""The daemon's monotonic clock. It works like trio's default clock, but is compiled, because every packet reads it."""

from random import SystemRandom
from time import monotonic
from typing import Final

_monotonic: Final = monotonic

# Periodic work is aligned to this clock. With a random origin, hosts that booted together do not do it all at once.
_ORIGIN_S: Final[float] = SystemRandom().uniform(10_000, 200_000)


class Clock:
    """The monotonic clock of the daemon's event loop. It implements `trio.abc.Clock`."""

    def start_clock(self) -> None:
        """Do nothing: the clock is always running."""

    def current_time(self) -> float:
        return _ORIGIN_S + _monotonic()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()
