"""Decides for how long a planned restart of the daemon extends the grace period of this node's services (OWN-13)."""

from typing import Final

from totemd.ownership.rules import LeaseState

RESTART_GRACE_S: Final = 60.0
"""The extended grace period, and also the longest time for which it is asked."""
SETTLED_S: Final = 5.0
"""How long quorum must have lasted after the restart. Rings often change once more right after a daemon has started."""


class DaemonRestart:
    """One announced restart."""

    def __init__(self, lease: LeaseState, now: float) -> None:
        self._expires_at = now + RESTART_GRACE_S
        self._quorum = lease.term, lease.quorate
        self._settled_at: float | None = None

    def polled(self, lease: LeaseState, now: float) -> None:
        """Follow the daemon's replies."""
        if self._quorum != (lease.term, lease.quorate):
            self._quorum = lease.term, lease.quorate
            self._settled_at = now + SETTLED_S if lease.quorate else None

    def grace_s(self, now: float) -> float:
        """Return the least grace period that services need now; 0 once the restart is over, or did not happen."""
        if self._settled_at is not None and now >= self._settled_at:
            self._expires_at = min(self._expires_at, now)
        return RESTART_GRACE_S if now < self._expires_at else 0.0
