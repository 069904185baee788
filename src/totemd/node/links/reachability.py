"""Measures packet loss and latency between ring members (protocol/, chapter "Partial connectivity", section "How
well").

Each member periodically sends a numbered probe, called a beat. Receivers derive packet loss from gaps in the numbers
and report it in their own probes. Every member thus knows the loss between all pairs, on any transport, with or without
traffic.
"""

from collections.abc import Callable, Collection
from itertools import permutations
from math import inf
from typing import Final

from totemd.elapsed import SKEW_S
from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.measures import Latencies, Losses
from totemd.node.context import NodeContext
from totemd.node.links.clock_offset import DATE_MAX, ClockOffset
from totemd.node.links.envelope import Envelope
from totemd.node.nodelist.report import RingWarning
from totemd.node.reporting.loss_report import Way, loss_warnings
from totemd.node.reporting.slow_members import PathQueue, slow_member_warning, slow_members
from totemd.totem import capabilities
from totemd.totem.api import RingMembership
from totemd.totem.budget import BEATS
from totemd.totem.effects import Unicast
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
from totemd.wire.packets import NOT_KNOWN, Beat, encode_beat
from totemd.wire.routes import UNICAST_ONLY, marked

BEAT_S: Final = 2.0
"""Minimum interval at which each member sends the probe packets that measure loss and latency."""

SAMPLES_MIN: Final = 10
"""Number of link quality probes needed from a peer before its packet loss is estimated."""
# This many probes take a minute, or longer in large rings.
WINDOW: Final = 30
"""Loss and latency are averaged over roughly this many of a member's latest probes."""
SENT_MAX: Final = 8
"""Number of recent link quality probes whose send time is kept for measuring round-trip times."""
REORDER_MAX: Final = 5
"""The limit that tells a reordered link quality probe from one whose sender has restarted its numbering.

Members send each other numbered probes to measure packet loss. A probe whose number is at most this far below the
expected one is merely late. A still lower number means that the sender has restarted.
"""

U32_MAX: Final = 0xFFFFFFFF

MISSED_MAX: Final = 10
"""Maximum number of consecutive missing link quality probes that count as packet loss. A longer gap means that the
link was down, or the sender was in another ring.
"""

OVERDUE_BEATS: Final = 1.5
CUT_BEATS: Final = 4
"""A network path counts as broken if no link quality probe has arrived over it for this many probe intervals."""

MATRIX_NODES_MAX: Final = 64
"""The largest ring for which latency and loss are reported between all pairs of members.

In larger rings, only the pairs that include this node are reported, to limit the reply's size.
"""

LOSS_SCALE: Final = 200
"""The wire value that stands for 100 % packet loss in a link quality report."""


class _Peer:
    """The packet loss and latency measured for one other member."""

    def __init__(self) -> None:
        self.number = 0
        self.heard_at = -inf
        self.asked_again = 0
        self.gap_at = -inf
        self.needed_copies = False
        """Whether unicast copies stood in for this peer's multicasts when its last beat arrived."""
        self.reported_ages_s: dict[NodeId, float] = {}
        """The seconds since this peer last received a link quality probe from each member, as it reported them."""
        self.latencies = Latencies()
        self.queue = PathQueue()
        self.clock = ClockOffset()
        self.clock_ahead_s: float | None = None
        """The peer's wall clock minus this node's monotonic one, so a local step does not change it."""
        self.losses = Losses(WINDOW)
        """The moving average of packet loss from this peer to the local node, measured with link quality probes."""
        self.reported_loss: dict[NodeId, float] = {}
        """The packet loss that this peer has measured: sender's node id -> fraction lost on the way to the peer."""
        self.reported_round_trips_us: dict[NodeId, int] = {}

    def heard(self, number: int, now: float, *, needs_copies: bool) -> bool:
        """Update the loss estimate from the sequence number of a received link quality probe. Return False if the
        probe is late or a duplicate.
        """
        missed = number - self.number - 1
        if self.number and -REORDER_MAX <= missed < 0:
            return False
        if self.number and 0 <= missed <= MISSED_MAX:
            if missed:
                self.gap_at = now
            # A gap that ends when the copies begin shows a lack of multicast, which has its own warning.
            copies_begin = needs_copies and not self.needed_copies
            if not copies_begin:
                for _ in range(missed):
                    self.losses.add(lost=True)
            self.losses.add(lost=False)
        self.needed_copies = needs_copies
        self.number, self.heard_at = number, now
        return True

    @property
    def loss(self) -> float | None:
        """The fraction of packets lost from this peer to this node; None if there are too few samples."""
        return self.losses.share if self.losses.count >= SAMPLES_MIN else None


class LinkQuality:
    """Measures packet loss and latency between ring members by exchanging small numbered probes periodically."""

    def __init__(self, context: NodeContext, ring: Ring, envelope: Envelope) -> None:
        self._context = context
        self._ring = ring
        self._envelope = envelope
        self._members: tuple[NodeId, ...] = ()
        """The ring members with which link quality probes are exchanged. Empty if any member does not support these
        probes.
        """
        # Kept when a node leaves the ring: it will return over the same cabling, so the measurements still apply.
        self._peers: dict[NodeId, _Peer] = {}
        """The packet loss and latency measurements for each other node."""
        self.on_interval: Callable[[bool, float], None] = lambda is_lossy, silent_s: None
        """Runs once per probe interval, with whether probes are being lost, and a healthy member's longest silence."""
        self.needs_copies_from: Callable[[NodeId], bool] = lambda nodeid: False
        """Tells whether a node's broadcasts arrive only as unicast copies."""
        self._formed_at = self._beating_since = -inf
        self._number = 0
        self._sent: dict[int, float] = {}
        self._carried_bytes = 0
        """The size of this ring's messages up to the last beat."""
        self._bytes_per_s = 0.0
        """The ring's recent traffic. It fades, because a starved member lets it pass only in spurts."""

    def ring_formed(self, change: RingMembership) -> None:
        """Start measuring packet loss and latency in a new ring.

        Measuring is turned off if this node is alone, or if any member runs corosync.
        """
        if len(change.members) > 1 and self._ring.records.all_have(capabilities.TOTEMD):
            self._begin(change.members, change.joined)
        else:
            self._members = ()
            self._context.timers.cancel("beat")

    def _begin(self, members: tuple[NodeId, ...], joined: Collection[NodeId]) -> None:
        context = self._context
        self._members = members
        self._formed_at = context.now
        self._carried_bytes = self._ring.core.ordering.window.added_bytes
        self._bytes_per_s = 0.0
        if joined or context.now - self._sent.get(self._number, -inf) > OVERDUE_BEATS * self._every_s:
            self._beating_since = context.now
        listed = {entry.nodeid for entry in context.configuration.nodes}.union(members)
        self._peers = {nodeid: peer for nodeid, peer in self._peers.items() if nodeid in listed}
        for nodeid in members:
            if nodeid != context.nodeid:
                peer = self._peers.setdefault(nodeid, _Peer())
                peer.queue = PathQueue()
                if nodeid in joined:
                    # Beats that the node sent in another ring do not count as lost.
                    peer.number = 0
                    peer.clock = ClockOffset()
                    peer.clock_ahead_s = None
        # Stagger the members' beats.
        place = members.index(context.nodeid) / len(members)
        context.timers.set("beat", context.now + self._every_s * (1 + place), self._beat)

    @property
    def _every_s(self) -> float:
        return max(BEAT_S, BEATS.interval_s(len(self._members), len(self._members) - 1))

    def _beat(self) -> None:
        context = self._context
        context.timers.set("beat", context.now + self._every_s, self._beat)
        # The members' first beats take two intervals.
        silent_s = self._every_s * (2 if context.now - self._formed_at <= 2 * self._every_s else 1)
        self.on_interval(any(self._misses_beats(peer) for _, peer in self._member_peers()), silent_s)
        core = self._ring.core
        if core.membership.state is not State.OPERATIONAL or context.stopping:
            return
        carried_bytes = core.ordering.window.added_bytes
        bytes_per_s = (carried_bytes - self._carried_bytes) / self._every_s
        self._bytes_per_s = max(bytes_per_s, self._bytes_per_s / 2)
        self._carried_bytes = carried_bytes
        self._number += 1
        self._sent[self._number] = context.now
        self._sent.pop(self._number - SENT_MAX, None)
        heard = tuple(self._feedback_for(nodeid) for nodeid in self._members)
        asked_again = core.stats.retransmits_requested & U32_MAX
        measured = self._round_trips_us()
        round_trips_us = tuple(measured.get(nodeid, 0) for nodeid in self._members)
        clock_us = round(self._wall_clock() * 1e6)
        for entries, tail in ((heard, round_trips_us), (heard, ()), ((), ())):
            data = encode_beat(
                Beat(context.nodeid, core.membership.ring, self._number, asked_again, entries, tail, clock_us)
            )
            if len(data) <= core.parameters.netmtu_bytes - IP_UDP_HEADERS[True]:
                break
        if all(entry.nodeid in self._members for entry in context.configuration.nodes):
            core.broadcast(data, to_self=False)
            return
        # Use unicast, because nodes outside the ring may not support beats.
        if core.sends_copies:
            data = marked(data, UNICAST_ONLY)
        for nodeid in self._members:
            if nodeid != context.nodeid:
                context.emit(Unicast(nodeid, data))

    def _misses_beats(self, peer: _Peer) -> bool:
        since = self._context.now - OVERDUE_BEATS * self._every_s
        return peer.gap_at > since or max(peer.heard_at, self._formed_at + self._every_s) < since

    def _member_peers(self) -> list[tuple[NodeId, _Peer]]:
        return [(nodeid, self._peers[nodeid]) for nodeid in self._members if nodeid in self._peers]

    def _round_trips_us(self) -> dict[NodeId, int]:
        return {
            nodeid: min(max(round(peer.latencies.average_s * 1e6), 1), U32_MAX)
            for nodeid, peer in self._member_peers()
            if peer.latencies.count
        }

    def _feedback_for(self, nodeid: NodeId) -> tuple[int, int, int]:
        peer = self._peers.get(nodeid)
        if peer is None:
            return 0, 0, NOT_KNOWN
        lost = NOT_KNOWN if peer.loss is None else round(peer.loss * LOSS_SCALE)
        held_us = min(int((self._context.now - peer.heard_at) * 1e6), U32_MAX) if peer.number else 0
        return peer.number, held_us, lost

    def heard(self, beat: Beat) -> None:
        """Update the loss and latency figures from one of the test packets that each member sends periodically."""
        ring = self._context.membership
        if not self._members and ring is not None and beat.ring == ring.ring and beat.sender in ring.members:
            # All members support beats, but this node has missed the joins in which one of them said so.
            self._begin(ring.members, ring.members)
        peer, now = self._peers.get(beat.sender), self._context.now
        if peer is None or beat.sender not in self._members:
            return
        if peer.number and beat.number == peer.number + 1 and now - peer.heard_at > (CUT_BEATS - 1) * self._every_s:
            # No beat was lost, so one of the two nodes was stalled. The ages that members have reported are outdated.
            self._beating_since = now
        if not peer.heard(beat.number, now, needs_copies=self.needs_copies_from(beat.sender)):
            return
        peer.asked_again = beat.asked_again
        if beat.ring != self._ring.ring or len(beat.heard) != len(self._members):
            return
        peer.reported_loss.clear()
        peer.reported_ages_s.clear()
        peer.reported_round_trips_us = dict(zip(self._members, beat.round_trips_us, strict=False))
        for nodeid, (number, held_us, lost) in zip(self._members, beat.heard, strict=True):
            peer.reported_ages_s[nodeid] = held_us / 1e6 if number else inf
            if lost <= LOSS_SCALE:
                peer.reported_loss[nodeid] = lost / LOSS_SCALE
            if nodeid == self._context.nodeid and number in self._sent:
                round_trip_s = max(now - self._sent[number] - held_us / 1e6, 0.0)
                peer.latencies.add(round_trip_s, WINDOW)
                peer.queue.note(round_trip_s - peer.latencies.smallest_s, now)
                if beat.wall_clock_us and (received := self._wall_clock()):
                    peer.clock.add(beat.wall_clock_us / 1e6, received, round_trip_s)
                    peer.clock_ahead_s = min(beat.wall_clock_us / 1e6, DATE_MAX) - now

    def clock_lag_s(self) -> float:
        """Return by how much this node's wall clock is behind the members' median; 0 within a minute of it."""
        own_s = self._context.clock_ahead_s()
        others_s = [peer.clock_ahead_s for _, peer in self._member_peers() if peer.clock_ahead_s is not None]
        clocks_s = sorted([own_s, *others_s])
        lag_s = clocks_s[len(clocks_s) // 2] - own_s
        return lag_s if abs(lag_s) > SKEW_S else 0.0

    def _wall_clock(self) -> float:
        """Return the current Unix time, or 0 if no real-time clock was supplied, as in a simulation."""
        ahead_s = self._context.clock_ahead_s()
        return self._context.now + ahead_s if ahead_s else 0.0

    # Status reporting

    def report(self, nodeid: NodeId) -> dict[str, object] | None:
        """Return latency and loss to and from another member; None if there are no measurements."""
        peer = self._peers.get(nodeid)
        if peer is None or nodeid not in self._members or not peer.number:
            return None
        return {
            "latency_ms": round(peer.latencies.average_s * 1000, 3) if peer.latencies.count else None,
            "latest_latency_ms": round(peer.latencies.latest_s * 1000, 3) if peer.latencies.count else None,
            "lost_from_percent": _percent(peer.loss),
            "lost_to_percent": _percent(peer.reported_loss.get(self._context.nodeid)),
            "heard_ago_s": round(self._context.now - peer.heard_at, 3),
            "asked_again": peer.asked_again,
            **peer.clock.report(),
        }

    def matrix(self) -> list[dict[str, object]]:
        """Return the round-trip time and loss of each measured (sender, receiver) pair of members."""
        me, members = self._context.nodeid, self._context.members
        rows = self._rows()
        losses = self.losses()
        found: list[dict[str, object]] = []
        for sender, receiver in permutations(members, 2):
            round_trip_us = rows.get(sender, {}).get(receiver) or rows.get(receiver, {}).get(sender)
            loss = _percent(losses.get((sender, receiver)))
            if (round_trip_us or loss is not None) and (len(members) <= MATRIX_NODES_MAX or me in (sender, receiver)):
                latency_ms = round_trip_us / 1000 if round_trip_us else None
                found.append({"sender": sender, "receiver": receiver, "latency_ms": latency_ms, "loss_percent": loss})
        return found

    def cuts(self) -> set[Way]:
        """Return the broken network paths between members, as (sender, receiver) pairs.

        A path is broken if the sender's periodic probes no longer reach the receiver, but still reach another member.
        """
        now, me = self._context.now, self._context.nodeid
        overdue_s, cut_s = OVERDUE_BEATS * self._every_s, CUT_BEATS * self._every_s
        if now - self._beating_since <= cut_s:
            return set()
        ages: dict[Way, float] = {}
        for nodeid, peer in self._member_peers():
            ages[nodeid, me] = now - peer.heard_at
            if now - peer.heard_at <= overdue_s:
                ages |= {(sender, nodeid): age for sender, age in peer.reported_ages_s.items() if sender != nodeid}
        sending = {sender for (sender, _), age in ages.items() if age <= overdue_s}
        return {way for way, age in ages.items() if age > cut_s and way[0] in sending}

    def losses(self) -> dict[Way, float]:
        """Return the fraction of packets lost for each measured (sender, receiver) pair."""
        # If any member runs corosync, the transport's pings are used instead. They cover only
        # this node's own links.
        if not self._members:
            return self._losses_of_links()
        me, found = self._context.nodeid, {}
        for nodeid in self._members:
            peer = self._peers.get(nodeid)
            if peer is not None:
                found.update(
                    {(sender, nodeid): loss for sender, loss in peer.reported_loss.items() if sender in self._members}
                )
                if peer.loss is not None:
                    found[nodeid, me] = peer.loss
        return found

    def _losses_of_links(self) -> dict[Way, float]:
        """Return the fraction of lost pings for each member, keyed by (member's id, this node's id).

        If there are several links to a member, the link with the lowest loss is used.
        """
        found = {}
        links, membership = self._envelope.monitored_links(), self._context.membership
        if links is None or membership is None:
            return {}
        for nodeid in membership.members:
            measured = [link for link in links.links_to(nodeid) if link.up and link.losses.count >= SAMPLES_MIN]
            if measured:
                found[nodeid, self._context.nodeid] = min(link.losses.share for link in measured)
        return found

    def warnings(self) -> list[RingWarning]:
        """Return warnings about nodes with high packet loss, and about members that hold the ring back."""
        warnings = loss_warnings(self.losses())
        queues = {nodeid: peer.queue for nodeid, peer in self._member_peers()}
        slow = slow_members(self._context.nodeid, queues, self._bytes_per_s, self._rows())
        if slow:
            rest = [nodeid for nodeid in self._members if nodeid not in slow]
            is_needed = not self._ring.core.detector.voting.suffice(rest)
            warnings += [slow_member_warning(nodeid, is_needed=is_needed) for nodeid in slow]
        return warnings

    def _rows(self) -> dict[NodeId, dict[NodeId, int]]:
        """Return the average round trips that each member has measured, in microseconds."""
        rows = {nodeid: peer.reported_round_trips_us for nodeid, peer in self._member_peers()}
        rows[self._context.nodeid] = self._round_trips_us()
        return rows


def _percent(share: float | None) -> float | None:
    return None if share is None else round(share * 100, 1)
