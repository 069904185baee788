"""Pings other nodes to diagnose network faults (protocol/, chapter "Path probes").

It pings nodes that are missing from the ring, and also members if the ring stalls or loses packets. The pings
("echoes") are UDP packets that the other daemon answers. The results appear in the `status` reply, and the
package `diagnosis` interprets them. A healthy, complete ring sends only the single echoes of `unicast.py`.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from math import inf
from typing import Final
from zlib import crc32

from totemd.config.model import TransportKind
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.effects import SendToSidePort
from totemd.node.links.envelope import Envelope
from totemd.node.nodelist.report import RingWarning
from totemd.node.paths.fallback import UnicastFallback
from totemd.node.paths.peer import STALL_VALID_S, Peer
from totemd.node.paths.rounds import FULL_SIZE, MULTICAST, SIDE_PORT, SLOTS, SMALL
from totemd.node.paths.sightings import Sightings
from totemd.node.paths.unicast import SINGLE_ROUND, UnicastPaths
from totemd.totem import capabilities
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.budget import GREETINGS, PATH_PROBES
from totemd.totem.core import Core
from totemd.totem.detector.blame import Cut
from totemd.totem.detector.heartbeats import U16_MAX
from totemd.totem.effects import Broadcast, ProbeHosts, Unicast
from totemd.totem.membership.state import State
from totemd.wire.echo import ECHO_SIZE, Echo
from totemd.wire.packets import HEADER_SIZE, encode_echo

ROUND_S: Final = 0.5
ROUND_PER_NODE_S: Final = 0.1
"""The interval between diagnostic pings is at least this many seconds times the number of nodes.

This keeps the rate of pings that one node receives from growing with the cluster's size.
"""
TARGETS_MAX: Final = 4
"""The most nodes that get a round of pings within that interval."""
SLOW_ROUND_S: Final = 5.0
SLOW_AFTER_S: Final = 120.0
"""Diagnostic pings are sent less often after this many seconds without a membership change or a reply."""
HOST_PROBE_S: Final = 3.0
"""The usual time between two diagnostic probes of the same host.

The host's kernel rate-limits its ICMP replies. Probing slowly leaves enough of them for failure detection.
"""
REPLIES_PER_S: Final = 4 * SLOTS
REDUCED_MTU_S: Final = 600.0
STALL_MIN_S: Final = 0.5
STALLS_WITHIN_S: Final = 20.0

_NOTABLE: Final = ("rounds", "duplicate", "stall_ms", "dropouts", "reduced_mtu_bytes")
_TIMER: Final = "path probes"
_GREETING_TIMER: Final = "greetings"


class PathProber:
    """Exchanges pings with other daemons to diagnose network faults. It does nothing until `enable` is called."""

    def __init__(
        self, context: NodeContext, core: Core, envelope: Envelope, sightings: Sightings, incarnation: str
    ) -> None:
        self._context = context
        self._core = core
        self._envelope = envelope
        self._sightings = sightings
        self._instance = crc32(incarnation.encode())
        self._enabled = self._running = self._greeting = self._is_lossy = False
        self._side_port = 0
        self._peers: dict[NodeId, Peer] = {}
        self._round = 0
        self._news_at = context.now
        self._replies: Counter[NodeId] = Counter()
        self._replies_since = -inf
        self._stalled_at = -inf
        self._stall_ms = 0
        self.unicast = UnicastPaths(context, core, self._send_single)
        self.fallback = UnicastFallback(context, core)

    def enable(self, side_port: int = 0) -> None:
        """Turn on diagnostic pings. Call this before the node starts.

        `side_port` is a second local UDP port, on which pings can arrive even if the ring's port is blocked.
        """
        self._enabled, self._side_port = True, side_port

    def peer(self, nodeid: NodeId) -> Peer:
        """Return the record of network test results for a node in the nodelist, creating it if needed."""
        if nodeid not in self._peers:
            self._peers[nodeid] = Peer(nodeid, self._sightings, self._context.now)
        return self._peers[nodeid]

    def report(self) -> list[dict[str, object]]:
        """Return each node's network test results for the `status` reply, omitting members with nothing to report."""
        context = self._context
        found = [
            peer.evidence(context.now, is_member=context.in_ring(peer.nodeid))
            | {"reduced_mtu_bytes": self._reduced_mtu(peer)}
            # A late daemon would measure its own delay.
            | ({"round_trip_ms": None} if self._core.detector.timing.is_late else {})
            for peer in self._listed()
        ]
        return [each for each in found if each["absent_s"] is not None or any(each[key] for key in _NOTABLE)]

    def warnings(self, cuts: Collection[Cut]) -> Iterator[RingWarning]:
        """Yield the warnings about paths that lack multicast or unicast. The `cuts` lack both, and have their own."""
        yield from self.fallback.warnings()
        if self._context.configuration.transport.kind is TransportKind.UDP:
            cut = {frozenset(ends) for ends in cuts}
            yield from (warning for warning in self.unicast.warnings() if frozenset(warning.nodes) not in cut)

    def _reduced_mtu(self, peer: Peer) -> int | None:
        # knet fragments packets to fit the path, so that full-size echoes pass an MTU black hole.
        links, since = self._envelope.monitored_links(), self._context.now - REDUCED_MTU_S
        if links is None or not self._envelope.fragments:
            return None
        return min((link.mtu_bytes for link in links.links_to(peer.nodeid) if link.mtu_has_shrunk(since)), default=None)

    def _listed(self) -> list[Peer]:
        nodes = self._context.configuration.nodes if self._enabled else ()
        return [self.peer(node.nodeid) for node in nodes if node.nodeid != self._context.nodeid]

    # Symptoms

    def membership_changed(self, change: RingMembership) -> None:
        """Start pinging the nodes that have left the ring. Greet new members, to learn their side ports."""
        now = self._news_at = self._context.now
        for nodeid, departure in zip(change.left, change.departures, strict=False):
            self.peer(nodeid).left(departure, now)
        if change.kind is MembershipKind.REGULAR:
            for nodeid in change.joined:
                self.peer(nodeid).joined(now, answers_echoes=self._core.records.has(nodeid, capabilities.TOTEMD))
            self._peers = {peer.nodeid: peer for peer in self._listed()}
            self.fallback.ring_formed()
            self.unicast.use_members(
                [nodeid for nodeid, peer in self._peers.items() if nodeid in change.members and peer.answers_echoes]
            )
            self._running = False
            self.check(is_lossy=False)
            self._start_greeting()

    def stalled(self, seconds: float) -> None:
        """Record a stall of this daemon. Repeated stalls are reported to the other nodes."""
        if seconds >= STALL_MIN_S:
            repeated = self._context.now - self._stalled_at <= STALLS_WITHIN_S
            self._stall_ms = min(round(seconds * 1000), U16_MAX) if repeated else 0
            self._stalled_at = self._context.now
            self._tell_of_stalls()

    def _tell_of_stalls(self) -> None:
        """Greet the members while this daemon keeps stalling. That costs far less than probing them."""
        now = self._context.now
        if self._current_stall_ms():
            for peer in self._listed():
                if now - peer.greeted_at >= STALL_VALID_S / 2:
                    peer.greet_again(now)
            self._start_greeting()

    def beat_is_due(self, is_lossy: bool, silent_s: float) -> None:
        """Run the periodic checks. They share the timer of the beats, so that an idle daemon wakes no more often."""
        self.check(is_lossy)
        self.fallback.check(is_lossy, silent_s)
        self.unicast.check()
        self._tell_of_stalls()

    def check(self, is_lossy: bool) -> None:
        """Start diagnostic pings if there is a fault to investigate, such as a missing node or a stalled ring.

        `is_lossy` says whether packets are currently being lost between members.
        """
        self._is_lossy = is_lossy
        if not self._running and (targets := self._targets()):
            # The other nodes have seen the same symptom at the same time.
            self._schedule(ROUND_S / 2 + self._core.budget.first_s(self._pause_s(len(targets), 2 * SLOTS)))

    def _current_stall_ms(self) -> int:
        return self._stall_ms if self._context.now - self._stalled_at <= STALLS_WITHIN_S else 0

    def _is_troubled(self) -> bool:
        core = self._core
        has_stalled = core.membership.state is not State.OPERATIONAL or self._context.now < core.detector.measure_until
        return has_stalled or self._is_lossy

    def _targets(self) -> list[Peer]:
        if self._core.detector.timing.backs_off:
            # A lack of CPU time explains the trouble of members and late nodes. Forming a ring needs all there is.
            if self._core.membership.state is not State.OPERATIONAL:
                return []
            late = self._core.detector.late_peers(self._context.now)
            return [peer for peer in self._listed() if not (peer.nodeid in late or self._context.in_ring(peer.nodeid))]
        troubled = self._is_troubled()
        return [
            peer
            for peer in self._listed()
            if not self._context.in_ring(peer.nodeid)
            or ((troubled or peer.rounds.shows_fault(self._context.now)) and peer.answers_echoes)
        ]

    # Sending

    def _rank(self, peer: Peer) -> tuple[bool, NodeId]:
        """Sort the nodes from this node's successor on, so that the nodes do not all ping the same one."""
        return peer.nodeid < self._context.nodeid, peer.nodeid

    def _start_greeting(self) -> None:
        if not self._greeting:
            self._greet_in(self._core.budget.first_s(self._greeting_s))

    @property
    def _greeting_s(self) -> float:
        return GREETINGS.interval_s(len(self._context.members), 2)

    def _greet_in(self, wait_s: float) -> None:
        self._greeting = True
        self._context.timers.set(_GREETING_TIMER, self._context.now + wait_s, self._greet)

    def _greet(self) -> None:
        """Exchange one echo with a member, which tells each end about the other."""
        context, self._greeting = self._context, False
        due = [
            peer
            for peer in self._listed()
            if peer.needs_greeting and peer.answers_echoes and context.in_ring(peer.nodeid)
        ]
        if due and not context.stopping:
            peer = min(due, key=lambda peer: (peer.greeted_at, self._rank(peer)))
            peer.greeted_at = context.now
            self.unicast.suspect(peer.nodeid)
            self._greet_in(self._core.budget.next_s(self._greeting_s, context.now))

    def _pause_s(self, targets: int, arrivals: int) -> float:
        """Return the time from a round that causes `arrivals` to the round for the next of the `targets`."""
        context, nodes = self._context, len(self._context.configuration.nodes)
        interval_s = SLOW_ROUND_S if context.now - self._news_at > SLOW_AFTER_S else ROUND_S
        interval_s = max(interval_s, ROUND_PER_NODE_S * nodes)
        return max(interval_s / min(targets, TARGETS_MAX), PATH_PROBES.interval_s(nodes, arrivals))

    def _schedule(self, wait_s: float) -> None:
        self._running = True
        self._context.timers.set(_TIMER, self._context.now + wait_s, self._run_round)

    def _run_round(self) -> None:
        context, targets = self._context, self._targets()
        for peer in set(self._peers.values()).difference(targets):
            peer.rounds.clear()
        self._running = False
        if not targets or context.stopping:
            return
        peer = min(targets, key=lambda peer: (peer.probed_at, self._rank(peer)))
        peer.probed_at = context.now
        # While a ring forms, the failure detector may be waiting for replies to its own probes of that host.
        if not context.in_ring(peer.nodeid) and self._core.membership.state is State.OPERATIONAL:
            # This comes first, because echoes to a closed port would take the host's one ICMP reply a second.
            self._probe_host(peer)
        arrivals = self._probe_daemon(peer) if peer.answers_echoes else 0
        self._schedule(self._core.budget.next_s(self._pause_s(len(targets), arrivals), context.now))

    def _slots(self, peer: Peer) -> frozenset[int]:
        if not peer.rounds.last_was_answered:
            return SMALL | SIDE_PORT if peer.side_port and self._side_port else SMALL
        uses_multicast = self._context.configuration.transport.kind is TransportKind.UDP
        if uses_multicast and all(each.answers_echoes is not False for each in self._peers.values()):
            return SMALL | FULL_SIZE | MULTICAST
        return SMALL | FULL_SIZE

    def _probe_daemon(self, peer: Peer) -> int:
        """Send a round, and return how many arrivals it causes if it is answered."""
        slots = self._slots(peer)
        self._round = (self._round + 1) % SINGLE_ROUND
        peer.rounds.begin(self._round, self._context.now, slots)
        for slot in sorted(slots):
            padding = self._full_padding() if slot in FULL_SIZE else 0
            self._send(peer, slot, self._encode(peer, self._round, slot, padding, is_reply=False))
        others = len(self._context.configuration.nodes) - 1
        return 2 * sum(others if slot in MULTICAST else 1 for slot in slots)

    def _send_single(self, nodeid: NodeId) -> None:
        self._context.emit(Unicast(nodeid, self._encode(self.peer(nodeid), SINGLE_ROUND, 0, 0, is_reply=False)))

    def _probe_host(self, peer: Peer) -> None:
        now = self._context.now
        if peer.needs_host_probe(now, HOST_PROBE_S):
            peer.host_probes.append(now)
            # A reply that matches no probe tests the ring's port, and has no effect on a daemon there.
            data = self._encode(peer, 0, SLOTS, 0, is_reply=True) if peer.answers_echoes else b""
            self._context.emit(ProbeHosts((peer.nodeid,), data))

    def _full_padding(self) -> int:
        return max(0, self._core.full_probe_size - HEADER_SIZE - ECHO_SIZE)

    def _encode(self, peer: Peer, number: int, slot: int, padding: int, *, is_reply: bool) -> bytes:
        about_me = self._instance, self._side_port, self._current_stall_ms()
        return encode_echo(Echo(self._context.nodeid, peer.nodeid, number, slot, is_reply, *about_me, padding))

    def _send(self, peer: Peer, slot: int, data: bytes) -> None:
        if slot in SIDE_PORT:
            self._context.emit(SendToSidePort(peer.nodeid, peer.side_port, data))
        else:
            self._context.emit(Broadcast(data) if slot in MULTICAST else Unicast(peer.nodeid, data))

    # Receiving

    def heard(self, echo: Echo) -> None:
        """Handle a diagnostic ping or ping reply from another daemon.

        A ping is answered on the channel on which it arrived: unicast, multicast or the diagnostic UDP port. The reply
        is never larger than the ping.
        """
        context = self._context
        if not self._enabled or echo.target != context.nodeid or echo.slot >= SLOTS or context.stopping:
            return
        peer = self.peer(echo.sender)
        peer.heard(echo, context.now)
        if echo.round == SINGLE_ROUND:
            self.unicast.heard(echo)
        elif peer.heard_in_round(echo, context.now):
            self._news_at = context.now
        if peer.needs_greeting and context.in_ring(peer.nodeid):
            self._start_greeting()
        if context.now - self._replies_since >= 1.0:
            self._replies, self._replies_since = Counter(), context.now
        if not echo.is_reply and self._replies[echo.sender] < REPLIES_PER_S:
            self._replies[echo.sender] += 1
            padding = min(echo.padding, self._full_padding())
            self._send(peer, echo.slot, self._encode(peer, echo.round, echo.slot, padding, is_reply=True))
