"""A rate limiter that bounds the work that incoming packets can cause, such as handshake replies and logging."""


class Limiter:
    """A token bucket that allows bursts of `burst` events and a sustained rate of `rate_per_s`."""

    __slots__ = ("_burst", "_last_s", "_rate_per_s", "_tokens")

    def __init__(self, rate_per_s: float, burst: float) -> None:
        self._rate_per_s = rate_per_s
        self._burst = burst
        self._tokens = burst
        self._last_s = 0.0

    def allow(self, now: float) -> bool:
        """Return whether an event is allowed now, and count it if so."""
        self._tokens = min(self._burst, self._tokens + max(0.0, now - self._last_s) * self._rate_per_s)
        self._last_s = now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True
