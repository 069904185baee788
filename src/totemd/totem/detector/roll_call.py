"""The roll call, which finds broken links in a working ring (protocol/, chapter "Partial connectivity").

Members take turns to multicast the list of members that they hear. A broken link that the current ring tolerates may
keep a node out of the next ring.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.detector.blame import Cut

INTERVAL_PER_MEMBER_S: Final = 10.0
"""Interval between reachability reports in the ring. Members take turns, so the rate is independent of its size."""

UNHEARD_AFTER: Final = 3.5
"""Number of its reporting intervals after which a member that was not heard counts as unreachable. Three reports in
a row are not lost by chance.
"""


class RollCall:
    """One member's view of reachability within its current ring."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.begin((), 0.0)

    def begin(self, members: tuple[NodeId, ...], now: float) -> None:
        """Reset the reachability data for a newly installed ring, and schedule this node's first report."""
        self._members = members
        self._begun_at = now
        self._interval_s = INTERVAL_PER_MEMBER_S * len(members)
        self._heard_at: dict[NodeId, float] = {}
        self._reports: dict[NodeId, frozenset[NodeId]] = {}
        """The members that each member hears, according to its last report."""
        first_s = INTERVAL_PER_MEMBER_S * (members.index(self._me) + 1) if len(members) > 1 else inf
        self.deadline = now + first_s

    def speak(self, now: float) -> tuple[NodeId, ...] | None:
        """Return the members that this node hears, for its periodic reachability report, and schedule the next report.

        Return None if the ring is too young to tell.
        """
        self.deadline = now + self._interval_s
        return self._heard(now) if self._knows(now) else None

    def note(self, member: NodeId, now: float) -> None:
        """Record a merge detect received from a member."""
        if member in self._members:
            self._heard_at[member] = now

    def told(self, member: NodeId, heard: tuple[NodeId, ...]) -> None:
        """Record a member's report of the members that it hears."""
        if member in self._members:
            self._reports[member] = frozenset(heard).intersection(self._members)

    def cuts(self, now: float) -> list[Cut]:
        """Return the broken paths, as pairs of a member known to be sending and a member that does not hear it."""
        heard = dict(self._reports)
        if self._knows(now):
            heard[self._me] = frozenset(self._heard(now))
        speakers = sorted(frozenset(self._heard_at).union([self._me], *heard.values()))
        return [(one, other) for other in sorted(heard) for one in speakers if one != other and one not in heard[other]]

    def _knows(self, now: float) -> bool:
        return now - self._begun_at > UNHEARD_AFTER * self._interval_s

    def _heard(self, now: float) -> tuple[NodeId, ...]:
        return tuple(sorted(n for n, at in self._heard_at.items() if now - at <= UNHEARD_AFTER * self._interval_s))
