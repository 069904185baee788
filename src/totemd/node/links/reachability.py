"""How well the members of a ring hear each other (protocol/, chapter "Partial connectivity", section "How well").

Each says now and then that it is there, with a number: who hears it knows what got lost, and says so in its own turn.
So all members know it of all, whatever the transport, and whether there are messages or not.
"""

from math import inf
from typing import TYPE_CHECKING, Final

from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.measures import Latencies, Losses
from totemd.node.nodelist.report import RingWarning
from totemd.node.reporting.loss_report import Way, loss_warnings
from totemd.totem.api import RingMembership
from totemd.totem.core import State
from totemd.totem.effects import Broadcast, Unicast
from totemd.wire.packets import FEATURE_BEATS, NOT_KNOWN, Beat, encode_beat

if TYPE_CHECKING:
    from totemd.node.node import Node

BEAT_S: Final = 2.0
"""Each says it so often at most."""
HEARD_S: Final = 1.0
"""And so seldom that no member hears more than one in this time: each wakes a process that may have nothing to do."""

KNOWN_AFTER: Final = 10
"""So many beats say something of the loss."""
WINDOW: Final = 30
"""Over about so many loss and latency are averaged: a minute, or more with many members."""
SENT_MAX: Final = 8
"""Own beats whose time is remembered: an answer is to one of the last."""
OVERTAKEN: Final = 5
"""A beat that is older than the last one by no more comes late or twice; an older one is of a new life."""

U32_MAX: Final = 0xFFFFFFFF

MISSED_MAX: Final = 10
"""More in a row do not get lost: the way was cut, or the sender elsewhere."""

SHARES: Final = 200
"""A loss is told in so many parts."""


class _Peer:
    """What is known of another member."""

    def __init__(self) -> None:
        self.number = 0
        self.heard_at = -inf
        self.asked_again = 0
        self.latencies = Latencies()
        self.losses = Losses(WINDOW)
        """Of its beats."""
        self.told: dict[NodeId, float] = {}
        """Which part of each member's beats it does not get."""

    def heard(self, number: int, now: float) -> bool:
        """Its beat of that number is here; False: it says nothing new."""
        missed = number - self.number - 1
        if self.number and -OVERTAKEN <= missed < 0:
            return False
        if self.number and 0 <= missed <= MISSED_MAX:
            for _ in range(missed):
                self.losses.add(lost=True)
            self.losses.add(lost=False)
        self.number, self.heard_at = number, now
        return True

    @property
    def loss(self) -> float | None:
        """Which part of its beats gets lost; None: it is too early to tell."""
        return self.losses.share if self.losses.count >= KNOWN_AFTER else None


class Beats:
    """One node's, and what it knows by those of others."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._members: tuple[NodeId, ...] = ()
        """Of the ring, if all of them know of beats."""
        self._peers: dict[NodeId, _Peer] = {}
        """Also those that are away: who comes back has the cable of before."""
        self._number = 0
        self._sent: dict[int, float] = {}
        node.ring.core.membership.announce(FEATURE_BEATS)
        node.gate.on_beat = self.heard

    def ring_formed(self, change: RingMembership) -> None:
        """There are beats if all members know of them."""
        node, members = self._node, change.members
        if len(members) < 2 or not node.ring.core.membership.all_announced(FEATURE_BEATS, members):
            self._members = ()
            node.timers.cancel("beat")
            return
        self._members = members
        listed = {entry.nodeid for entry in node.configuration.nodes}.union(members)
        self._peers = {nodeid: peer for nodeid, peer in self._peers.items() if nodeid in listed}
        for nodeid in members:
            if nodeid != node.nodeid:
                peer = self._peers.setdefault(nodeid, _Peer())
                if nodeid in change.joined:
                    # What it has said to others is not lost.
                    peer.number = 0
        # One after the other.
        place = members.index(node.nodeid) / len(members)
        node.timers.set("beat", node.now + self._every_s * (1 + place), self._beat)

    @property
    def _every_s(self) -> float:
        return max(BEAT_S, HEARD_S * (len(self._members) - 1))

    def _beat(self) -> None:
        node = self._node
        node.timers.set("beat", node.now + self._every_s, self._beat)
        core = node.ring.core
        if core.membership.state is not State.OPERATIONAL or node.stopping:
            return
        self._number += 1
        self._sent[self._number] = node.now
        self._sent.pop(self._number - SENT_MAX, None)
        heard = tuple(self._told_of(nodeid) for nodeid in self._members)
        asked_again = core.stats.retransmits_requested & U32_MAX
        data = encode_beat(Beat(node.nodeid, core.membership.ring, self._number, asked_again, heard))
        if len(data) > node.netmtu_bytes - IP_UDP_HEADERS[True]:
            data = encode_beat(Beat(node.nodeid, core.membership.ring, self._number, asked_again, ()))
        if all(entry.nodeid in self._members for entry in node.configuration.nodes):
            node.emit(Broadcast(data))
            return
        # Somebody outside of the ring may not know of beats.
        for nodeid in self._members:
            if nodeid != node.nodeid:
                node.emit(Unicast(nodeid, data))

    def _told_of(self, nodeid: NodeId) -> tuple[int, int, int]:
        peer = self._peers.get(nodeid)
        if peer is None:
            return 0, 0, NOT_KNOWN
        lost = NOT_KNOWN if peer.loss is None else round(peer.loss * SHARES)
        held_us = min(int((self._node.now - peer.heard_at) * 1e6), U32_MAX) if peer.number else 0
        return peer.number, held_us, lost

    def heard(self, beat: Beat) -> None:
        """A member's beat is here."""
        peer, now = self._peers.get(beat.sender), self._node.now
        if peer is None or beat.sender not in self._members or not peer.heard(beat.number, now):
            return
        peer.asked_again = beat.asked_again
        if beat.ring != self._node.ring.ring or len(beat.heard) != len(self._members):
            return
        peer.told.clear()
        for nodeid, (number, held_us, lost) in zip(self._members, beat.heard, strict=True):
            if lost <= SHARES:
                peer.told[nodeid] = lost / SHARES
            if nodeid == self._node.nodeid and number in self._sent:
                peer.latencies.add(max(now - self._sent[number] - held_us / 1e6, 0.0), WINDOW)

    # What people are told

    def report(self, nodeid: NodeId) -> dict[str, object] | None:
        """How well another member is heard, and hears this one; None: nobody says."""
        peer = self._peers.get(nodeid)
        if peer is None or nodeid not in self._members or not peer.number:
            return None
        return {
            "latency_ms": round(peer.latencies.average_s * 1000, 3) if peer.latencies.count else None,
            "lost_from_percent": _percent(peer.loss),
            "lost_to_percent": _percent(peer.told.get(self._node.nodeid)),
            "heard_ago_s": round(self._node.now - peer.heard_at, 3),
            "asked_again": peer.asked_again,
        }

    def losses(self) -> dict[Way, float]:
        """Which part of what each member sends to each other one gets lost, as far as that is known. Where not all of
        them beat, there are the pings of this node's links."""
        if not self._members:
            return self._losses_of_links()
        me, found = self._node.nodeid, {}
        for nodeid in self._members:
            peer = self._peers.get(nodeid)
            if peer is not None:
                found.update(
                    {(speaker, nodeid): loss for speaker, loss in peer.told.items() if speaker in self._members}
                )
                if peer.loss is not None:
                    found[nodeid, me] = peer.loss
        return found

    def _losses_of_links(self) -> dict[Way, float]:
        """Of the best link to each member."""
        node, found = self._node, {}
        links, membership = node.links, node.membership
        if links is None or membership is None:
            return {}
        for nodeid in membership.members:
            usual = [link for link in links.links_to(nodeid) if link.up and link.losses.count >= KNOWN_AFTER]
            if usual:
                found[nodeid, node.nodeid] = min(link.losses.share for link in usual)
        return found

    def warnings(self) -> list[RingWarning]:
        """Nodes that lose much."""
        return loss_warnings(self.losses())


def _percent(share: float | None) -> float | None:
    return None if share is None else round(share * 100, 1)
