"""Members of a ring that goes on show themselves now and then, and say whom they hear so (protocol/, chapter "Partial
connectivity"): a broken link that a ring can live with may keep a node out of the next one."""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.detector.blame import Cut

INTERVAL_PER_MEMBER_S: Final = 10.0
"""So one packet in ten seconds is on the wire, however many members there are."""

UNHEARD_AFTER: Final = 3.5
"""Whoever is not heard for so many intervals is not heard at all: three packets in a row do not get lost by chance."""


class RollCall:
    """What one member knows of its present ring."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.begin((), 0.0)

    def begin(self, members: tuple[NodeId, ...], now: float) -> None:
        """A ring is installed: members speak one after the other."""
        self._members = members
        self._begun_at = now
        self._interval_s = INTERVAL_PER_MEMBER_S * len(members)
        self._heard_at: dict[NodeId, float] = {}
        self._told: dict[NodeId, frozenset[NodeId]] = {}
        """Whom each member hears, by its last word."""
        first_s = INTERVAL_PER_MEMBER_S * (members.index(self._me) + 1) if len(members) > 1 else inf
        self.deadline = now + first_s

    def speak(self, now: float) -> tuple[NodeId, ...] | None:
        """It is this node's turn. Whom it hears; None: it is too early to tell."""
        self.deadline = now + self._interval_s
        return self._heard(now) if self._knows(now) else None

    def note(self, member: NodeId, now: float) -> None:
        """A member's merge detect came here."""
        if member in self._members:
            self._heard_at[member] = now

    def told(self, member: NodeId, heard: tuple[NodeId, ...]) -> None:
        """A member has said whom it hears."""
        if member in self._members:
            self._told[member] = frozenset(heard).intersection(self._members)

    def cuts(self, now: float) -> list[Cut]:
        """Members that speak, with members that do not hear them."""
        heard = dict(self._told)
        if self._knows(now):
            heard[self._me] = frozenset(self._heard(now))
        speakers = sorted(frozenset(self._heard_at).union([self._me], *heard.values()))
        return [(one, other) for other in sorted(heard) for one in speakers if one != other and one not in heard[other]]

    def _knows(self, now: float) -> bool:
        return now - self._begun_at > UNHEARD_AFTER * self._interval_s

    def _heard(self, now: float) -> tuple[NodeId, ...]:
        return tuple(sorted(n for n, at in self._heard_at.items() if now - at <= UNHEARD_AFTER * self._interval_s))
