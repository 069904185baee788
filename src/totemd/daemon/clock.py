"""The unslewed clock of `totemd.host.clock` for the event loops of the daemon and the store.

Every packet reads it, so it is compiled and makes one call. It therefore stands still during a host suspend.
"""

from random import SystemRandom
from typing import Final

from totemd.daemon.syscalls import read_clock
from totemd.host.portability import CLOCK_MONOTONIC_RAW

_read: Final = read_clock
_RAW: Final[int] = CLOCK_MONOTONIC_RAW

# Periodic work is aligned to this clock. With a random origin, hosts that booted together do not do it all at once.
_ORIGIN_S: Final[float] = SystemRandom().uniform(10_000, 200_000)


class Clock:
    """The monotonic clock of an event loop. It implements `trio.abc.Clock`."""

    def start_clock(self) -> None:
        """Do nothing: the clock is always running."""

    def current_time(self) -> float:
        return _ORIGIN_S + _read(_RAW)

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()
