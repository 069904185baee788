"""The CPU time that a daemon needs, and a quota on it like that of a Linux control group (`cpu.max`).

The costs are those of the compiled daemon on a loaded host: about 60 us for a packet, and 300 us if it has to wake up.
"""

from typing import Final

WAKE_S: Final = 240e-6
RECEIVE_S: Final = 60e-6
SEND_S: Final = 20e-6
REQUEST_S: Final = 10e-6
"""The cost of a client's request or a timer, apart from the wake-up and the packets."""
BYTE_S: Final = 4e-9

PERIOD_S: Final = 0.1
SHARE_MIN: Final = 0.001
_AWAKE_S: Final = 10e-6
"""A daemon that gets more work this soon after the last has not gone to sleep."""


class Cpu:
    """One daemon's share of a CPU. When it has used up its share of a period, it stands still until the next."""

    def __init__(self, share: float, now: float, phase: float) -> None:
        """`phase`, from 0 to 1, is how much of the first period has passed: the periods of hosts are not aligned."""
        self.share = min(1.0, max(SHARE_MIN, share))
        self.used_s = 0.0
        self.throttled_s = 0.0
        self.free_at = now
        """The time at which the work so far is done."""
        self._began_at = now
        self._period_ends_at = now + (1.0 - phase) * PERIOD_S
        self._left_s = self.share * PERIOD_S

    def use(self, now: float) -> float:
        """Return the fraction of a CPU that the daemon has used on average under this quota."""
        return self.used_s / (now - self._began_at) if now > self._began_at else 0.0

    def wake(self, now: float) -> None:
        """Charge for a wake-up if the daemon was asleep, and for one small job."""
        self.spend(REQUEST_S + (WAKE_S if now > self.free_at + _AWAKE_S else 0.0), now)

    def receive(self, size: int, now: float) -> None:
        """Charge for reading and handling a datagram of `size` bytes."""
        self.spend(RECEIVE_S + size * BYTE_S, now)

    def send(self, size: int, now: float) -> float:
        """Charge for sending a datagram of `size` bytes, and return the time at which it leaves the daemon."""
        self.spend(SEND_S + size * BYTE_S, now)
        return self.free_at

    def spend(self, cost_s: float, now: float) -> None:
        """Do `cost_s` seconds of work, after all earlier work."""
        self.used_s += cost_s
        at = max(now, self.free_at)
        while True:
            if at >= self._period_ends_at:
                self._period_ends_at += ((at - self._period_ends_at) // PERIOD_S + 1) * PERIOD_S
                self._left_s = self.share * PERIOD_S
            step_s = min(cost_s, self._left_s, self._period_ends_at - at)
            at, cost_s, self._left_s = at + step_s, cost_s - step_s, self._left_s - step_s
            if cost_s <= 0:
                break
            self.throttled_s += max(0.0, self._period_ends_at - at)
            at = self._period_ends_at
        self.free_at = at
