"""Judges whether one node's multicasts reach this node, by comparing them with their unicast copies."""

from math import inf
from typing import Final

from totemd.wire.routes import Wanted

# One copy proves nothing, because it may have overtaken its multicast.
LOST_COPIES: Final = 2
"""After this many copies in a row without a multicast, this node needs copies of everything."""
FAILING_COPIES: Final = 3
"""This many restart the probation, which a single lost multicast must not do."""

# Random loss does not hit that many multicasts in a row and spare their copies.
BROKEN_COPIES: Final = 6
BROKEN_S: Final = 2.0

PROBATION_S: Final = 15.0
"""How long broken multicast must work again before the copies end. Each relapse doubles this."""
PROBATION_MAX_S: Final = 240.0
RELAPSE_S: Final = 600.0
"""A failure is a relapse if it comes within this time after the return to multicast."""


class Reception:
    """What this node receives of another node's broadcasts, and which copies it therefore wants."""

    def __init__(self) -> None:
        self.wanted = Wanted.CONTROL
        self.multicast_at = -inf
        self.heard_at = -inf
        """When the last multicast or copy arrived."""
        self._lone_copies = 0
        self._lone_since = inf
        self._counted_at = -inf
        self._works_since = inf
        self._probation_s = PROBATION_S
        self._returned_at = -inf

    @property
    def is_lost(self) -> bool:
        """Whether this node depends on copies."""
        return self.wanted >= Wanted.EVERYTHING

    def multicast_arrived(self, now: float) -> None:
        self.multicast_at = self.heard_at = now
        self._lone_copies, self._lone_since = 0, inf
        self._works_since = min(self._works_since, now)
        if self.wanted is Wanted.BROKEN:
            if now - self._works_since < self._probation_s:
                return
            self._returned_at = now
        self.wanted = Wanted.CONTROL

    def copy_arrived(self, now: float, apart_s: float) -> None:
        """Note a copy. One that follows a multicast or a counted copy within `apart_s` is no evidence of loss."""
        self.heard_at = now
        if now - max(self.multicast_at, self._counted_at) < apart_s:
            return
        self._counted_at = now
        self._lone_copies += 1
        self._lone_since = min(self._lone_since, now)
        if self._lone_copies >= FAILING_COPIES:
            self._works_since = inf
        if self._lone_copies < LOST_COPIES or self.wanted is Wanted.BROKEN:
            return
        self.wanted = Wanted.EVERYTHING
        if self._lone_copies >= BROKEN_COPIES and now - self._lone_since >= BROKEN_S:
            self.wanted = Wanted.BROKEN
            relapsed = now - self._returned_at < RELAPSE_S
            self._probation_s = min(2 * self._probation_s, PROBATION_MAX_S) if relapsed else PROBATION_S
