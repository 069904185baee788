"""The ring: packets, requests and time in, effects and upcalls out (protocol/, "Ordering" to "Recovery").

Driven by `start`, `receive`, `submit`, `handle_timer` and a few requests. Effects are given to `emit`, to be performed
strictly in that order once the input has been handled; then the driver sleeps until `next_deadline()`. `receive` never
raises on account of a packet's content.
"""

from collections.abc import Callable, Collection, Sequence
from math import inf

from totemd.config.model import TotemParameters
from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.totem.api import Upper
from totemd.totem.causes import Cause
from totemd.totem.core import RING_SEQ_MARGIN, Core, Random, State
from totemd.totem.detector import grants, heartbeats, rings, watch
from totemd.totem.detector.state import Voting
from totemd.totem.effects import RingEffect
from totemd.totem.lending import direct
from totemd.totem.membership import commit, gather, last_will, recovery, showing, stored_number, timeouts
from totemd.totem.membership.farewell import Farewell
from totemd.totem.ordering import circulation, gaps, receiving
from totemd.totem.ordering.plain import visit_plainly
from totemd.totem.ordering.plain_messages import take_in_order
from totemd.totem.ordering.token import handle_token
from totemd.totem.stats import RingStats
from totemd.wire.heartbeat import Heartbeat, Probe
from totemd.wire.packets import (
    ENCAPSULATED,
    CommitToken,
    Gap,
    HoldCancel,
    Join,
    Mcast,
    MergeDetect,
    OrfToken,
    Packet,
    TokenAsk,
    TokenLoan,
    TokenTaken,
    decode_packet,
)

LOOPBACK_STEPS = 4
"""Own packets handled per input; a lone node's token would otherwise keep the caller for its whole idle time."""


class Ring:
    """One node's part in the ring. `stored_ring_seq` is what the last life persisted (0 for a first one)."""

    def __init__(
        self,
        nodeid: NodeId,
        parameters: TotemParameters,
        stored_ring_seq: int,
        upper: Upper,
        random: Random,
        emit: Callable[[RingEffect], bool | None],
        ring_seq_margin: int = RING_SEQ_MARGIN,
    ) -> None:
        self._core = Core(nodeid, parameters, stored_ring_seq, upper, random, emit, ring_seq_margin)
        self._farewell: Farewell | None = None

    # What the layers above may know

    @property
    def nodeid(self) -> NodeId:
        """This node."""
        return self._core.me

    @property
    def state(self) -> State:
        """The paper's state."""
        return self._core.membership.state

    @property
    def ring(self) -> RingId:
        """The ring installed or being tried."""
        return self._core.membership.ring

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Members of the last installed ring, ascending; empty before the first."""
        return self._core.membership.memb

    @property
    def stats(self) -> RingStats:
        """Counters."""
        return self._core.stats

    @property
    def core(self) -> Core:
        """All variables, for invariant checks and status; not to be changed."""
        return self._core

    @property
    def payload_size(self) -> int:
        """Largest packet that `submit` takes, bytes."""
        return self._core.payload_size

    @property
    def send_queue_free(self) -> int:
        """Packets that the current queue still takes."""
        core = self._core
        return 0 if core.membership.state is State.LEFT else max(0, core.queue_max - len(core.ordering.current_queue()))

    @property
    def has_queued(self) -> bool:
        """Whether packets wait to be sent."""
        return bool(self._core.ordering.current_queue())

    # Inputs

    def start(self, now: float) -> None:
        """Begin life: look for others."""
        core = self._core
        core.now = now
        gather.start(core)
        self._run_loopback()

    def receive(self, packet: Packet, now: float) -> None:
        """A packet from another node."""
        self._core.now = now
        self._handle(packet)
        self._run_loopback()

    def receive_plain_messages(
        self,
        datagrams: Sequence[tuple[bytes, NodeId | str]],
        begin: int,
        node_of: Callable[[NodeId | str], NodeId | None],
        now: float,
    ) -> int:
        """Datagrams with their sources from `begin` on, as far as they are new messages of members, next in order;
        gives how many. The first that is left has changed nothing. `node_of` gives the node of a source."""
        core = self._core
        core.now = now
        taken = take_in_order(core, datagrams, begin, node_of)
        if core.loopback:
            self._run_loopback()
        return taken

    def receive_plain_token(self, data: bytes, sender: NodeId, now: float) -> bool:
        """A datagram of the member `sender`, if it is a token that needs no more than to be passed on; False, and
        nothing has changed, if it is anything else."""
        core = self._core
        if core.loopback:
            return False
        core.now = now
        if not visit_plainly(core, data, sender):
            return False
        self._run_loopback()
        return True

    def submit(self, payload: bytes, safe: bool, goes_on: bool = False) -> bool:
        """Queue a packet for the total order; False if the queue is full. The layer above has one packet per
        `payload_size` bytes at most. `goes_on`: the next packet continues its message."""
        core = self._core
        queue = core.ordering.current_queue()
        if len(queue) >= core.queue_max or core.membership.state is State.LEFT:
            return False
        queue.append((payload, safe, goes_on))
        direct.want_token(core)
        return True

    def restart_unfinished(self, preface: bytes) -> None:
        """Send a message that has been sent in part from its first packet on again, after the packet `preface`. For
        the change of rings: the new members have not heard the first part."""
        self._core.ordering.restart_unfinished(preface)

    def request_token(self) -> None:
        """Something waits for the token's next visit: do not leave it parked."""
        direct.want_token(self._core)

    def use_token(self, now: float) -> None:
        """To be called when a batch of inputs has been handled: the token is used, or asked for, if that is needed. A
        driver that does not call it is given a deadline."""
        core = self._core
        if core.lending.wanted:
            core.now = now
            direct.use_token(core)
            self._run_loopback()

    def synchronized(self) -> None:
        """Synchronization is complete: ordinary packets may flow. What the transitional queue still holds goes first,
        rather than to wait for the next membership change."""
        core = self._core
        core.ordering.synchronized()
        if core.ordering.queue:
            direct.want_token(core)

    def leave(self, now: float, gone: Callable[[], None] = lambda: None) -> None:
        """Say goodbye; from here on the ring does nothing else. `gone` is called when the others have heard it, or have
        had the time to."""
        core = self._core
        core.now = now
        if core.membership.state is State.LEFT:
            return
        others = gather.candidates(core) - {core.me}
        self._stop()
        self._farewell = Farewell(core, others, gone)

    @property
    def recovers_with_real_nodes(self) -> bool:
        """Whether members that are no totemd nodes may be in RECOVERY now. What has them gather then also has them end,
        if the token of that ring still gets to them."""
        core = self._core
        forming = core.membership.state in (State.COMMIT, State.RECOVERY) or (
            core.membership.state is State.OPERATIONAL and not core.membership.settled
        )
        return forming and not all(core.membership.features.get(nodeid) for nodeid in core.membership.new_memb)

    def abandon(self) -> None:
        """Stop without a word, as a crash would."""
        core = self._core
        if core.membership.state is not State.LEFT:
            self._stop()

    def gather_again(self, cause: Cause, now: float) -> None:
        """Renew the membership on request (interface up again, operator's wish)."""
        core = self._core
        core.now = now
        if core.membership.state is State.OPERATIONAL:
            gather.enter_gather(core, cause)
            self._run_loopback()

    def renounce_grants(self, now: float) -> None:
        """Give back all grants of this ring, which is about to go on without this node."""
        core = self._core
        core.now = now
        if not core.membership.has_left:
            heartbeats.renounce_all(core)

    def note_release(self, join: Join, now: float) -> None:
        """Take a join or leave of a node that may not be in the ring only as a release of this node's grant."""
        core = self._core
        core.now = now
        if not core.membership.has_left:
            gather.note_release(core, join)

    def set_watchdog_nodes(self, nodes: Collection[NodeId]) -> None:
        """Name the nodes that are fenced by a watchdog. Their crashes are noticed no sooner than by corosync."""
        self._core.detector.set_watchdog_nodes(nodes)
        if not self._core.membership.has_left:
            last_will.renew_will(self._core)

    def hand_will_over(self) -> None:
        """Emit the last will again, so that it is encrypted with the current key."""
        if self._core.membership.will is not None:
            self._core.emit(self._core.membership.will)

    def exclude(self, nodes: Collection[NodeId], now: float) -> None:
        """Form no ring with these nodes from here on; one that is installed goes on."""
        core = self._core
        core.now = now
        gather.exclude(core, nodes)
        self._run_loopback()

    def show(self) -> None:
        """Have nodes in other rings know of this one at once, if this node speaks for it."""
        packet = self.shown()
        if packet is not None:
            self._core.broadcast(packet, to_self=False)

    def shown(self) -> bytes | None:
        """The packet that shows the ring and its nodelist; None if another node speaks for it."""
        core = self._core
        if core.membership.state is not State.OPERATIONAL or not core.membership.is_representative:
            return None
        return showing.merge_detect(core)

    def use_voting(self, voting: Voting) -> None:
        """Connect the quorum service, before `start`."""
        self._core.detector.use_voting(voting)

    @property
    def notices_silence(self) -> bool:
        """Whether the ring has a failure detector and a quorum lease."""
        return self._core.detector.guards

    def check_lease(self, now: float) -> None:
        """Withdraw quorum if the lease has lapsed. To be called before other inputs: the node may have been stalled."""
        core = self._core
        if now >= core.detector.lease_deadline:
            core.now = now
            grants.report(core)

    def assume_previous_grants(self, bound_s: float, now: float) -> None:
        """Honour what the previous incarnation may have granted, for a failure timeout and pause of `bound_s`."""
        self._core.now = now
        grants.assume_previous_grants(self._core, bound_s)

    def needed_bound_s(self, now: float) -> float:
        """Return the failure timeout and pause that a restarted daemon would have to wait for."""
        self._core.now = now
        return grants.needed_bound_s(self._core)

    def bound_stored(self, seconds: float, now: float) -> None:
        """Note that a restarted daemon will wait for a failure timeout and pause of so many seconds."""
        self._core.now = now
        grants.bound_stored(self._core, seconds)

    def expect_silence(self, nodeid: NodeId, seconds: float, now: float) -> None:
        """Wait for a node that says it may be silent for so long."""
        self._core.now = now
        grants.expect_pause(self._core, nodeid, seconds)

    def pause_is_granted(self) -> bool:
        """Whether the leases cover the pause that this node has announced."""
        return grants.pause_is_granted(self._core)

    def is_quarantined(self, nodeid: NodeId) -> bool:
        """Whether a node has to pass a probation before it may join."""
        return nodeid in self._core.detector.quarantine.cases

    def readmit(self, nodeid: NodeId, now: float) -> None:
        """End a node's quarantine wait."""
        self._core.detector.quarantine.readmit(nodeid, now)

    def machine_answered(self, nodeid: NodeId, now: float, *, has_daemon: bool) -> None:
        """The machine of a node is there; one without a daemon says so only when it is given something for it."""
        self._core.detector.hosts.answered(nodeid, has_daemon=has_daemon)

    def effects_performed(self, now: float) -> None:
        """The disk has answered, and nothing waits for it any more."""
        core = self._core
        core.now = now
        stored_number.is_durable(core)
        self._run_loopback()

    def set_parameters(self, parameters: TotemParameters) -> None:
        """Take over reloaded timeouts; they count from the next time each timer starts."""
        core = self._core
        core.set_parameters(parameters)
        core.lending.reconsider()

    def next_deadline(self) -> float:
        """When `handle_timer` wants to be called; -inf for at once, inf for never."""
        core = self._core
        if core.loopback or core.lending.wanted:
            return -inf
        # Two at a time: compiled code compares them in place, and this is asked for after most inputs.
        ring = min(
            min(core.ordering.retransmit_deadline, core.ordering.token_deadline),
            min(core.lending.hold_deadline, core.membership.merge_deadline),
        )
        forming = min(
            min(core.membership.join_deadline, core.membership.consensus_deadline), core.ordering.heartbeat_deadline
        )
        detector = core.detector
        token = min(detector.deadline, core.lending.ask_deadline)
        others = min(detector.hosts.survey_deadline, detector.roll_call.deadline)
        return min(min(ring, forming), min(token, others))

    def handle_timer(self, now: float) -> None:
        """Do what is due at `now`."""
        core = self._core
        membership, ordering, lending, detector = core.membership, core.ordering, core.lending, core.detector
        core.now = now
        if detector.deadline <= now:
            watch.run(core)
        if ordering.token_deadline <= now or ordering.heartbeat_deadline <= now:
            timeouts.token_expired(core)
        if membership.consensus_deadline <= now:
            timeouts.consensus_expired(core)
        if membership.join_deadline <= now:
            if self._farewell is not None:
                self._farewell.handle_timer()
            else:
                gather.send_join(core)
        if lending.hold_deadline <= now:
            direct.rest_ends(core)
        if lending.ask_deadline <= now:
            direct.ask_again(core)
        if ordering.retransmit_deadline <= now:
            circulation.resend_token(core)
        if membership.merge_deadline <= now:
            showing.show_idle_ring(core)
        if detector.hosts.survey_deadline <= now:
            rings.survey_hosts(core)
        if detector.roll_call.deadline <= now:
            showing.answer_roll_call(core)
        if lending.wanted:
            direct.use_token(core)
        self._run_loopback()

    # Packets

    def _run_loopback(self) -> None:
        loopback = self._core.loopback
        for _ in range(LOOPBACK_STEPS):
            if not loopback:
                return
            data = loopback.popleft()
            try:
                packet = decode_packet(data)
            except BadPacket as error:
                raise AssertionError(f"this node made a packet that it does not accept: {error}") from error
            self._handle(packet)

    def _handle(self, packet: Packet) -> None:
        core = self._core
        if core.membership.state is State.LEFT:
            if self._farewell is not None:
                self._farewell.receive(packet)
            return
        if isinstance(packet, OrfToken):
            handle_token(core, packet)
        elif isinstance(packet, Mcast):
            self._mcast(packet)
        elif isinstance(packet, HoldCancel):
            direct.handle_hold_cancel(core, packet)
        elif isinstance(packet, Join):
            gather.handle_join(core, packet)
        elif isinstance(packet, CommitToken):
            self._commit_token(packet)
        elif isinstance(packet, TokenLoan):
            direct.handle_loan(core, packet)
        elif isinstance(packet, TokenAsk):
            direct.handle_ask(core, packet)
        elif isinstance(packet, TokenTaken):
            direct.handle_taken(core, packet)
        elif isinstance(packet, Gap):
            gaps.handle_gap(core, packet)
        elif isinstance(packet, Heartbeat):
            watch.handle_heartbeat(core, packet)
        elif isinstance(packet, Probe):
            heartbeats.receive_probe(core, packet)
        elif isinstance(packet, MergeDetect):
            showing.handle_merge_detect(core, packet)

    def _mcast(self, message: Mcast) -> None:
        core = self._core
        core.stats.mcast_rx += 1
        if message.ring != core.membership.ring:
            installed = message.encapsulated != ENCAPSULATED
            showing.handle_other_ring(core, message.system_from, message.ring, "message", installed=installed)
            return
        receiving.handle_message(core, message)

    def _commit_token(self, token: CommitToken) -> None:
        core = self._core
        core.stats.memb_commit_token_rx += 1
        if core.membership.state is State.GATHER:
            commit.handle_commit_token_in_gather(core, token)
        elif core.membership.state is State.COMMIT:
            if commit.is_complete(core, token):
                recovery.enter_recovery(core, token)
        elif core.membership.state is State.RECOVERY:
            recovery.handle_commit_token_in_recovery(core, token)

    def _stop(self) -> None:
        core = self._core
        core.loopback.clear()
        core.membership.stop()
        core.ordering.suspend()
        core.lending.suspend()
        core.detector.stop()
