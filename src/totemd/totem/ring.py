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
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import RING_SEQ_MARGIN, Core, Random, State
from totemd.totem.detector import apart, missing, suspicion
from totemd.totem.effects import RingEffect
from totemd.totem.lending import direct
from totemd.totem.membership import commit, gather, recovery, stored_number
from totemd.totem.membership.farewell import Farewell
from totemd.totem.ordering import circulation, gaps, receiving
from totemd.totem.ordering.plain import visit_plainly
from totemd.totem.ordering.plain_messages import take_in_order
from totemd.totem.ordering.token import handle_token
from totemd.totem.stats import RingStats
from totemd.wire.packets import (
    ENCAPSULATED,
    Alive,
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
    encode_merge_detect,
)

JUDGED_S = 0.5
"""How long after an announced pause at most it is known that a node is gone."""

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
        core.membership.look_around_until = now + core.parameters.join_timeout_s
        stored_number.begin(core)
        gather.enter_gather(core, Cause(CauseKind.STARTED))
        self._run_loopback()

    def receive(self, packet: Packet, now: float) -> None:
        """A packet from another node."""
        self._wake(now)
        self._handle(packet)
        self._run_loopback()

    def _wake(self, now: float) -> None:
        core = self._core
        core.now = now
        if core.membership.state is not State.OPERATIONAL and core.membership.state is not State.LEFT:
            core.note_sleep(
                min(min(core.membership.join_deadline, core.ordering.retransmit_deadline), core.detector.alone_deadline)
            )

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
        return forming and not all(core.silences(core.membership.new_memb))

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

    def hand_will_over(self) -> None:
        """Once more, for it has to be sealed anew."""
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
        core.stats.memb_merge_detect_tx += 1
        return encode_merge_detect(
            MergeDetect(core.me, core.me, core.membership.ring, core.membership.nodelist, apart.whom_we_hear(core))
        )

    def watch_reach(self, on_reach: Callable[[Collection[NodeId] | None], None]) -> None:
        """Have `on_reach` told while others may go on without this node: with the members that it reaches, and None
        once that is over."""
        self._core.detector.on_reach = on_reach

    @property
    def notices_silence(self) -> bool:
        """Whether its members tell machines that are silent from those that are gone."""
        return self._core.detector.late_s != inf

    def expect_silence(self, nodeid: NodeId, seconds: float, now: float) -> None:
        """Wait for a node that says it may be silent for so long."""
        core = self._core
        core.now = now
        core.detector.pauses[nodeid] = now + seconds

    def machine_answered(self, nodeid: NodeId, now: float, *, has_daemon: bool) -> None:
        """The machine of a node is there; one without a daemon says so only when it is given something for it."""
        self._core.now = now
        suspicion.machine_answered(self._core, nodeid, has_daemon=has_daemon)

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
        token = min(min(core.detector.late_deadline, core.detector.alone_deadline), core.lending.ask_deadline)
        others = min(
            min(core.detector.hearing.show_deadline, core.detector.suspicion.learn_deadline),
            core.detector.roll_call.deadline,
        )
        return min(min(ring, forming), min(token, others))

    def handle_timer(self, now: float) -> None:
        """Do what is due at `now`."""
        core = self._core
        self._wake(now)
        if core.ordering.token_deadline <= now or core.ordering.heartbeat_deadline <= now:
            if (
                core.membership.state is State.OPERATIONAL
                and (until := max(core.detector.pauses.values(), default=0.0)) > now
            ):
                # First it is found out who is gone then.
                core.ordering.token_deadline, core.ordering.heartbeat_deadline = until + JUDGED_S, inf
            else:
                self._token_lost()
        if core.membership.consensus_deadline <= now:
            gather.consensus_expired(core)
        if core.membership.join_deadline <= now:
            core.membership.join_deadline = inf
            if core.membership.state is State.GATHER:
                gather.send_join(core)
            elif self._farewell is not None:
                self._farewell.handle_timer()
        if core.lending.hold_deadline <= now:
            direct.rest_ends(core)
        if core.lending.ask_deadline <= now:
            direct.ask_again(core)
        if core.ordering.retransmit_deadline <= now:
            circulation.resend_token(core)
        if core.membership.merge_deadline <= now:
            self._show_ring()
        if core.detector.hearing.show_deadline <= now:
            apart.show_again(core)
        if core.detector.late_deadline <= now:
            (missing.look if core.membership.state is State.GATHER else suspicion.look)(core)
        if core.detector.alone_deadline <= now:
            suspicion.look_in_gather(core)
        if core.detector.suspicion.learn_deadline <= now:
            suspicion.learn(core)
        if core.detector.roll_call.deadline <= now:
            apart.speak(core)
        if core.lending.wanted:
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
        elif isinstance(packet, Alive):
            suspicion.handle_alive(core, packet)
        elif isinstance(packet, MergeDetect):
            self._merge_detect(packet)

    def _mcast(self, message: Mcast) -> None:
        core = self._core
        core.stats.mcast_rx += 1
        if message.ring != core.membership.ring:
            if message.encapsulated != ENCAPSULATED:
                gather.note_installed(core, message.system_from, message.ring.seq)
            self._foreign(message.system_from, message.ring, "message")
            return
        receiving.handle_message(core, message)

    def _foreign(self, sender: NodeId, ring: RingId, what: str) -> None:
        """Somebody near is in another ring: gather, so that the two become one."""
        core = self._core
        if core.membership.state not in (State.OPERATIONAL, State.GATHER) or sender in core.membership.barred:
            return
        if core.membership.state is State.GATHER:
            core.detector.hearing.note_ring(sender)
        if sender in core.membership.memb and ring.seq < core.membership.ring.seq:
            # A member of this ring was in that one before: an old packet that is late, not another ring.
            return
        if ring == core.membership.over[0] and core.now < core.membership.over[1]:
            # Its sender may have left since. If not, it goes on to speak.
            return
        if gather.is_late(core, sender, ring.seq) or apart.is_kept_apart(core, sender):
            return
        if core.membership.state is State.OPERATIONAL:
            gather.meet(core, sender, Cause(CauseKind.OTHER_RING, (sender,), (what, ring)))
        elif sender not in core.membership.proc:
            core.membership.proc.setdefault(sender)
            gather.enter_gather(core, Cause(CauseKind.NODE_HEARD, (sender,), (what,)))

    def _merge_detect(self, packet: MergeDetect) -> None:
        core = self._core
        core.stats.memb_merge_detect_rx += 1
        apart.note_heard(core, packet)
        if packet.ring != core.membership.ring:
            gather.note_installed(core, packet.system_from, packet.ring.seq)
            self._foreign(packet.system_from, packet.ring, "merge detect")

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

    # Timers

    def _show_ring(self) -> None:
        core = self._core
        core.membership.ring_was_shown(core.now + core.show_s)
        self.show()

    def _token_lost(self) -> None:
        core = self._core
        core.ordering.token_deadline = core.ordering.heartbeat_deadline = inf
        timeout_ms = round(core.parameters.token_timeout_s * 1000)
        if core.membership.state is State.OPERATIONAL:
            core.stats.operational_token_lost += 1
            core.log("warning", f"the token was lost: not seen for {timeout_ms} ms")
            gather.enter_gather(core, Cause(CauseKind.TOKEN_LOST, (), (timeout_ms,)))
        elif core.membership.state is State.GATHER:
            core.stats.gather_token_lost += 1
            gather.consensus_expired(core)
            if core.ordering.token_deadline != inf:
                core.ordering.token_deadline = inf
                gather.enter_gather(core, Cause(CauseKind.NO_PROPOSAL))
        elif core.membership.state is State.COMMIT:
            core.stats.commit_token_lost += 1
            core.membership.attempts_lost += 1
            gather.enter_gather(core, Cause(CauseKind.TOKEN_LOST_IN_COMMIT))
        elif core.membership.state is State.RECOVERY:
            core.stats.recovery_token_lost += 1
            core.membership.attempts_lost += 1
            gather.enter_gather(core, Cause(CauseKind.TOKEN_LOST_IN_RECOVERY))

    def _stop(self) -> None:
        core = self._core
        core.loopback.clear()
        core.membership.stop()
        core.ordering.suspend()
        core.lending.suspend()
        core.detector.hearing.show_deadline = core.detector.late_deadline = core.detector.suspicion.learn_deadline = inf
        core.detector.alone_deadline = core.detector.roll_call.deadline = inf
