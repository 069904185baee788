"""Finds pairs of members that cannot reach each other in a working ring (protocol/, "Partial connectivity").

The token tests only the paths between ring neighbors. A fault on another path could go unnoticed until a membership
change routes the token over that path. To find such faults early, each member in turn multicasts the list of nodes that
it can hear.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.budget import ROLL_CALLS
from totemd.totem.detector.blame import Cut

# Because members take turns, the total packet rate does not grow with the ring.
INTERVAL_PER_MEMBER_S: Final = ROLL_CALLS.interval_s(1, 1)
"""The time between two reachability reports in the ring. Members take turns, so each of N reports every N intervals."""

# Three reports plus a margin: random packet loss is unlikely to hit that many in a row.
UNHEARD_AFTER: Final = 3.5
"""The number of reporting periods without a packet from a member after which it counts as unreachable.

Once per period, each member multicasts a report of which other members it can hear.
"""


class RollCall:
    """Tracks which members of the current ring receive packets from which others."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.begin((), 0.0)

    def begin(self, members: tuple[NodeId, ...], now: float) -> None:
        """Reset the record of which members can hear each other, for a newly installed ring.

        Also schedule this node's first report, which tells the other members whose packets it receives.
        """
        self._members = members
        self._begun_at = now
        self._interval_s = INTERVAL_PER_MEMBER_S * len(members)
        self._heard_at: dict[NodeId, float] = {}
        self._reports: dict[NodeId, frozenset[NodeId]] = {}
        """For each member, the nodes from which it receives packets, according to its last report."""
        first_s = INTERVAL_PER_MEMBER_S * (members.index(self._me) + 1) if len(members) > 1 else inf
        self.deadline = now + first_s

    def speak(self, now: float) -> tuple[NodeId, ...] | None:
        """Return this node's periodic report of the members that it can hear, and schedule the next report.

        Return None if the ring is too new for a reliable report.
        """
        self.deadline = now + self._interval_s
        return self._heard(now) if self._knows(now) else None

    def note(self, member: NodeId, now: float) -> None:
        """Record that packets from `member` reach this node, because one of its merge detect packets has arrived."""
        if member in self._members:
            self._heard_at[member] = now

    def told(self, member: NodeId, heard: tuple[NodeId, ...]) -> None:
        """Record the list of nodes from which `member` says that it receives packets."""
        if member in self._members:
            self._reports[member] = frozenset(heard).intersection(self._members)

    def cuts(self, now: float) -> list[Cut]:
        """Return the broken network paths in the ring, as (sender, receiver) pairs in which the sender's packets do
        not arrive.
        """
        heard = dict(self._reports)
        if self._knows(now):
            heard[self._me] = frozenset(self._heard(now))
        speakers = sorted(frozenset(self._heard_at).union([self._me], *heard.values()))
        return [(one, other) for other in sorted(heard) for one in speakers if one != other and one not in heard[other]]

    def _knows(self, now: float) -> bool:
        return now - self._begun_at > UNHEARD_AFTER * self._interval_s

    def _heard(self, now: float) -> tuple[NodeId, ...]:
        return tuple(sorted(n for n, at in self._heard_at.items() if now - at <= UNHEARD_AFTER * self._interval_s))
