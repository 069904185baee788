"""Keeps a udp ring running by unicast where multicast fails (protocol/, chapter "Partial connectivity").

A node that misses another's multicasts asks it for unicast copies, and repeats the request for as long as it needs
them. Broadcasts are still multicast too, so the receiver sees when it can stop asking.
"""

from collections.abc import Callable, Collection, Iterator
from math import inf
from typing import Final

from totemd.config.model import TransportKind
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.nodelist.report import RingWarning
from totemd.node.paths.reception import Reception
from totemd.node.reporting.path_report import multicast_warning
from totemd.totem.budget import INQUIRIES, JITTER
from totemd.totem.core import Core
from totemd.totem.detector.timing import INTERVAL_MAX_S
from totemd.totem.membership import gather, last_will, merging
from totemd.totem.membership.state import State
from totemd.wire import heartbeat
from totemd.wire.packets import LEAVE_SENDER, PacketType
from totemd.wire.routes import COPY, UNICAST_ONLY, CopyRequest, Wanted, decode_request, encode_request, mark_of, marked

RENEW_S: Final = 5.0
"""The longest interval between requests."""
RENEW_TIMEOUTS: Final = 5
"""The same in failure timeouts, if that is shorter, so that rings merge in time."""
_HOLD_S: Final = {Wanted.NOTHING: 0.0, Wanted.CONTROL: 1.0, Wanted.EVERYTHING: 16.0, Wanted.BROKEN: 16.0}
"""How long a request is served. Two renewals in a row may be lost."""
# Overloaded nodes are silent too, and copies of all their joins and heartbeats would multiply the load.
SAMPLES: Final = 3
"""The number of copies that a node gets for one request while it cannot tell whether multicast is lost."""

# Offsets in the packet header.
_TYPE: Final = 3
_FLAGS: Final = 4
_SENDER: Final = slice(5, 9)

_TIMER: Final = "unicast fallback"
_ANSWER_TIMER: Final = "overdue answers"


def _is_leave(packet: bytes) -> bool:
    return int.from_bytes(packet[_SENDER], "little") == LEAVE_SENDER


class _Peer:
    def __init__(self) -> None:
        self.reception = Reception()
        # This node's requests
        self.ask_at = inf
        self.wait_s = 0.0
        self.inquired_at = -inf
        # The peer's last request
        self.wanted = Wanted.NOTHING
        self.wanted_until = self.sampled_at = -inf
        self.samples = 0


class UnicastFallback:
    """Requests and sends the unicast copies of broadcasts. Does nothing unless the transport is udp."""

    def __init__(self, context: NodeContext, core: Core) -> None:
        self._context = context
        self._core = core
        self._enabled = context.configuration.transport.kind is TransportKind.UDP
        self._peers: dict[NodeId, _Peer] = {}
        self._samples_to: list[NodeId] = []
        self._everything_to: list[NodeId] = []
        """The nodes that get copies of messages too, if they are members."""
        self._first_question_at = self._last_question_at = self._shown_at = -inf
        self._retransmits = 0
        self._has_formed = self._has_sent_leave = False
        self._deaf: set[NodeId] = set()
        self._broken: tuple[NodeId, ...] = ()
        self.on_copying: Callable[[list[NodeId]], None] = lambda nodes: None
        """Called with the nodes that get copies of everything."""
        core.sends_copies, core.on_broadcast = self._enabled, self._broadcast

    @property
    def _step_s(self) -> float:
        """The time in which a running peer answers a join or a heartbeat."""
        return self._core.detector.timing.interval_s or INTERVAL_MAX_S

    @property
    def _silent_s(self) -> float:
        """The time without a multicast after which a peer that should have answered is asked for copies."""
        return max(2 * self._step_s, self._core.detector.timing.overload_s)

    @property
    def _renew_s(self) -> float:
        return min(RENEW_S, RENEW_TIMEOUTS * self._core.detector.timing.timeout_s or RENEW_S)

    def _spread(self, interval_s: float) -> float:
        """Return a random wait of at most `interval_s`. It is not stretched, because requests expire."""
        return interval_s - self._core.budget.first_s(JITTER * interval_s)

    def _peer(self, nodeid: NodeId) -> _Peer:
        if nodeid not in self._peers:
            self._peers[nodeid] = _Peer()
        return self._peers[nodeid]

    def is_supported_by(self, nodes: Collection[NodeId]) -> bool:
        """Return whether all of `nodes` can do without multicast."""
        others = [nodeid for nodeid in nodes if nodeid != self._context.nodeid]
        return all(self._enabled and self._core.records.seems_to_run_totemd(nodeid) for nodeid in others)

    def needs_copies_from(self, nodeid: NodeId) -> bool:
        """Return whether this node depends on copies of that node's broadcasts."""
        return nodeid in self._peers and self._peers[nodeid].reception.is_lost

    # Sending copies

    def _broadcast(self, packet: bytes) -> None:
        """Send the copies of a packet that was just multicast."""
        core, kind = self._core, packet[_TYPE]
        if kind in (PacketType.MCAST, PacketType.BUNDLE, PacketType.PROGRESS):
            for nodeid in self._everything_to:
                if nodeid in core.membership.new_memb:
                    core.unicast(nodeid, packet)
            return
        receivers = self._everything_to
        if _is_leave(packet):
            if self._has_sent_leave and self._enabled:
                # The first leave went unanswered, and this node will be gone before anyone asks.
                receivers = sorted({*receivers, *last_will.totemd_peers(core)})
            self._has_sent_leave = True
        elif kind in (PacketType.JOIN, PacketType.HEARTBEAT, PacketType.MERGE_DETECT):
            receivers = receivers + self._take_samples()
            if kind == PacketType.JOIN or (kind == PacketType.HEARTBEAT and packet[_FLAGS] & heartbeat.ASKS):
                self._expect_answers()
        for nodeid in receivers:
            core.unicast(nodeid, marked(packet, COPY))

    def _take_samples(self) -> list[NodeId]:
        """Return the nodes that are due one of the few copies that they have asked for."""
        now, due = self._context.now, []
        for nodeid in self._samples_to:
            peer = self._peers[nodeid]
            if peer.samples and now - peer.sampled_at >= self._step_s / 4:
                peer.samples, peer.sampled_at = peer.samples - 1, now
                due.append(nodeid)
        return due

    def _serve(self, peer: _Peer, request: CopyRequest) -> None:
        core, now = self._core, self._context.now
        peer.wanted, peer.wanted_until = request.wanted, now + _HOLD_S[request.wanted]
        peer.samples = SAMPLES
        if not request.reciprocal and request.wanted and self._misses(peer):
            # Multicast usually fails in both directions, and a restarted node has forgotten earlier requests.
            peer.ask_at, peer.wait_s = now, 0.0
        self._update()
        if request.wanted and core.membership.state is State.OPERATIONAL and now - self._shown_at >= self._step_s:
            # The peer needs a broadcast to compare with its copy, and an idle node sends none for seconds.
            self._shown_at = now
            core.broadcast(merging.merge_detect(core), to_self=False)

    # Receiving

    def accepts(self, sender: NodeId, packet: bytes) -> bool:
        """Note a packet of one of the MARKED_TYPES, and return whether the node is to process it."""
        if not self._enabled:
            return True
        kind, mark, peer, now = packet[_TYPE], mark_of(packet), self._peer(sender), self._context.now
        if kind == PacketType.HOLD_CANCEL:
            request = decode_request(packet)
            if request is not None:
                self._serve(peer, request)
            return request is None
        if mark == UNICAST_ONLY or _is_leave(packet):
            return True
        reception = peer.reception
        before = reception.wanted
        if mark == COPY:
            reception.copy_arrived(now, self._step_s / 4)
        else:
            reception.multicast_arrived(now)
        if reception.wanted is not before:
            self._ask(sender, reception.wanted if reception.is_lost else Wanted.NOTHING)
            self._update()
        if mark != COPY and not reception.is_lost:
            peer.ask_at = inf if self._context.in_ring(sender) else now + self._renew_s
        # While multicast arrives, copies would make a lossy link look better to the failure detector than it is.
        return mark != COPY or now - reception.multicast_at > 1.5 * self._step_s

    # Requesting copies

    def _misses(self, peer: _Peer) -> bool:
        return peer.reception.is_lost or self._context.now - peer.reception.multicast_at > self._silent_s

    def _expect_answers(self) -> None:
        """Note a join or heartbeat that the candidates answer with their own, and inquire after the silent ones."""
        now = self._context.now
        if now - self._last_question_at > 2 * max(self._step_s, gather.join_interval_s(self._core)):
            self._first_question_at = now
        self._last_question_at = now
        answer_s = self._step_s * 0.9
        if now - self._first_question_at >= answer_s:
            self._inquire(gather.candidates(self._core), self._silent_s)
        if self._enabled and self._core.detector.timing.backs_off:
            # The lease lasts only five steps now, so the requests must arrive before the peers' next heartbeats.
            self._context.timers.set(_ANSWER_TIMER, now + answer_s, self._check_answers)

    def _check_answers(self) -> None:
        """Inquire after the silent candidates, if this node still waits for them and has quorum to lose."""
        core = self._core
        is_waiting = core.membership.state is State.GATHER or core.detector.active
        if is_waiting and core.detector.voting.claims_quorum():
            self._inquire(gather.candidates(core), self._silent_s)

    def check(self, misses_beats: bool, silent_s: float) -> None:
        """If beats or messages were lost since the last call, inquire after the members silent for over `silent_s`."""
        before, self._retransmits = self._retransmits, self._core.stats.retransmits_requested
        if misses_beats or self._retransmits != before:
            members = self._context.members
            # Each member that is asked answers with a multicast and its copy.
            self._inquire(members, max(RENEW_S, silent_s + 1.0), INQUIRIES.interval_s(len(members), len(members) + 1))

    def ring_formed(self) -> None:
        """Look for the absent nodes, which may be in another ring whose multicasts do not arrive."""
        context = self._context
        for node in context.configuration.nodes if self._enabled else ():
            peer = self._peer(node.nodeid)
            if not context.in_ring(node.nodeid):
                # A node that starts asks at once, so the others can take their time.
                peer.ask_at = min(peer.ask_at, context.now + (self._spread(self._renew_s) if self._has_formed else 0.0))
            elif not peer.reception.is_lost:
                peer.ask_at = inf
        self._has_formed = True
        self._update()

    def _inquire(self, nodes: Collection[NodeId], silent_s: float, pause_s: float = 0.0) -> None:
        """Start to ask those of `nodes` for copies that have been silent for `silent_s`, with growing intervals.

        The first requests to different nodes are about `pause_s` apart.
        """
        now, started = self._context.now, False
        ask_at = now
        for nodeid in nodes if self._enabled else ():
            if nodeid == self._context.nodeid:
                continue
            peer = self._peer(nodeid)
            heard_at = peer.reception.heard_at
            # A single copy without its multicast is no reason to ask later.
            silent_since = heard_at if peer.reception.is_lost else peer.reception.multicast_at
            # Requests to a closed port use up the host's ICMP replies, so one silence starts only one inquiry.
            is_running = peer.ask_at < inf and heard_at < peer.inquired_at
            if now - silent_since >= silent_s and not is_running:
                peer.inquired_at, peer.ask_at, peer.wait_s, started = now, ask_at, 0.0, True
                ask_at += pause_s and self._core.budget.next_s(pause_s, now)
        if started:
            self._update()

    def _ask(self, nodeid: NodeId, wanted: Wanted) -> None:
        context, peer = self._context, self._peers[nodeid]
        peer.wait_s = min(2 * max(peer.wait_s, self._step_s), self._renew_s)
        peer.ask_at = context.now + self._spread(peer.wait_s)
        if self._core.records.runs_totemd.get(nodeid) is False and context.in_ring(nodeid):
            peer.ask_at = inf
        elif not (self._core.membership.silent or self._core.membership.has_left):
            request = CopyRequest(wanted, reciprocal=peer.wanted_until > context.now)
            self._core.unicast(nodeid, encode_request(context.nodeid, request))

    def _update(self) -> None:
        """Send the requests that are due, choose who gets copies, and set the timer."""
        context, core, now = self._context, self._core, self._context.now
        listed = {node.nodeid for node in context.configuration.nodes}.union(core.membership.proc)
        self._peers = peers = {nodeid: peer for nodeid, peer in sorted(self._peers.items()) if nodeid in listed}
        for nodeid, peer in peers.items():
            if peer.ask_at <= now:
                self._ask(nodeid, peer.reception.wanted)
        served = {nodeid: peer for nodeid, peer in peers.items() if peer.wanted_until > now}
        self._report({nodeid for nodeid, peer in served.items() if peer.wanted is Wanted.BROKEN})
        self._samples_to = [nodeid for nodeid, peer in served.items() if peer.wanted is Wanted.CONTROL]
        self._everything_to = [nodeid for nodeid, peer in served.items() if peer.wanted >= Wanted.EVERYTHING]
        core.copies_messages = bool(self._everything_to)
        self.on_copying(self._everything_to)
        due = [*(peer.ask_at for peer in peers.values()), *(peer.wanted_until for peer in served.values())]
        if (at := min(due, default=inf)) < inf:
            context.timers.set(_TIMER, at, self._update)
        else:
            context.timers.cancel(_TIMER)

    # Reporting

    def _report(self, deaf: set[NodeId]) -> None:
        """Log when multicast breaks or returns. `deaf` are the nodes that say that they miss this node's."""
        before, self._deaf = self._broken, deaf
        self._broken = tuple(sorted(deaf.union(self._unheard())))
        if self._broken and not before:
            self._context.log("warning", "TOTEM", next(self.warnings()).text)
        elif before and not self._broken:
            self._context.log("notice", "TOTEM", "no running node needs unicast in place of multicast any more")

    def _unheard(self) -> list[NodeId]:
        """Return the running nodes whose multicasts do not arrive."""
        since = self._context.now - _HOLD_S[Wanted.BROKEN]
        receptions = ((nodeid, peer.reception) for nodeid, peer in self._peers.items())
        return [nodeid for nodeid, each in receptions if each.wanted is Wanted.BROKEN and each.heard_at > since]

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The nodes to or from which multicast is broken."""
        return self._broken

    def warnings(self) -> Iterator[RingWarning]:
        if self._broken:
            yield multicast_warning(self._context.configuration, self._unheard(), sorted(self._deaf))
