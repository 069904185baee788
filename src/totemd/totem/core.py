"""The ring's variables and the few primitives that all its states share (protocol/, chapter "Membership").

The state files (gather, commit, recovery, install, token) are functions over one `Core`; `ring.Ring` dispatches to
them. Nothing here reads a clock: `now` is set by `Ring` from its caller at every input.
"""

from collections import deque
from collections.abc import Callable, Collection
from enum import Enum
from math import inf
from typing import Final, TypeAlias

from totemd.config.model import TotemParameters
from totemd.ids import NO_RING, NodeId, RingId
from totemd.limits import MCAST_HEADER_SIZE, SEND_QUEUE_BYTES
from totemd.totem.api import Upper
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.direct_state import Direct
from totemd.totem.effects import Broadcast, LastWill, Log, RingEffect, Unicast
from totemd.totem.hearing import SHOW_S, Hearing
from totemd.totem.recorder import Recorder
from totemd.totem.roll_call import RollCall
from totemd.totem.stats import RingStats
from totemd.totem.suspicion_state import Suspicion
from totemd.totem.window import Window
from totemd.wire.packets import HoldCancel, Mcast, PacketType, encode_hold_cancel, silence_of

Random: TypeAlias = Callable[[], float]
"""A source of numbers in [0, 1); randomness comes from outside like time."""


RING_SEQ_USUAL: Final = 1 << 48
"""No cluster comes this far: four numbers for each membership change."""

RING_SEQ_STRIDE: Final = 1 << 32
"""How far a number beyond that may lie above all that were seen; 2**30 such steps lead to the end of the numbers."""

RING_SEQ_MAX: Final = 1 << 62
"""No honest ring number is near this; one that is would use the numbers up for good."""

RING_SEQ_MARGIN: Final = 1024
"""How far ahead of their use numbers are stored: the disk may take as long as a hundred attempts to form a ring."""

REST_S: Final = 0.3
"""How long the token rests at most where its absence says something."""

LOAN_RETRANSMITS: Final = 10
"""How often a lent token is sent again within the token's retransmit timeout."""
LOAN_ANSWER_S: Final = 0.05
"""How long an answer to it is waited for at most."""

LATE_S: Final = 0.1
LATE_PER_MEMBER_S: Final = 0.001
"""How much longer than it may rest the token stays away before it is late."""

STOOD_STILL_S: Final = 0.1
"""A node whose timer comes so late cannot tell who was silent meanwhile."""

ALONE_SHARE: Final = 0.75
"""Of the consensus timeout: after that a node that gathers looks whether it is alone."""

# How long the token goes round before it is looked for [ORD-34].
LAP_ANSWER_S: Final = 0.025
"""How long the representative waits at least for a token that goes round."""
LAP_PATIENCE: Final = 2
"""And how many times as long as it expects a rotation to take."""
LAP_GROWS: Final = 2
"""That is the last one's time, but at most so much more than before: a node that stood still has made one rotation
long, and says nothing of the next."""
SEARCHES_ALIKE: Final = 4
SEARCHES_DOUBLED: Final = 10
"""After every so many searches twice as long is waited, so many times."""
SEARCH_S: Final = 0.1
"""But no longer where its absence says something: who is back from a short silence needs it to keep quorum."""

Outgoing: TypeAlias = tuple[bytes, bool, bool]
"""A packet to be sent, whether it is SAFE, and whether the next one continues its message."""


def late_after_s(members: int) -> float:
    """How long the token stays away from a member of a ring before it is late."""
    return REST_S + LATE_S + LATE_PER_MEMBER_S * members


def _ignore(nodes: Collection[NodeId] | None) -> None:
    """Nobody relies on this ring."""


class State(Enum):
    """The paper's states, and LEFT: the node has said goodbye and takes no further part."""

    OPERATIONAL = "operational"
    GATHER = "gather"
    COMMIT = "commit"
    RECOVERY = "recovery"
    LEFT = "left"


TRANSITIONS: Final = {
    State.OPERATIONAL: {State.GATHER, State.LEFT},
    State.GATHER: {State.GATHER, State.COMMIT, State.LEFT},
    State.COMMIT: {State.GATHER, State.RECOVERY, State.LEFT},
    State.RECOVERY: {State.GATHER, State.OPERATIONAL, State.LEFT},
    State.LEFT: set[State](),
}


class Core:
    """All state of one node's ring. Groups of attributes follow the specification's list."""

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
        self.me = nodeid
        self.upper = upper
        self.random = random
        self.now = 0.0
        self.emit = emit
        # Own joins and hold cancels take part like everybody's; tokens to oneself never touch the network.
        self.loopback: deque[bytes] = deque()
        self.storing = False
        """Whether the present ring's number is not on the disk yet."""
        self.withheld_token: bytes | None = None
        """What we have sent ourselves meanwhile."""
        self.stats = RingStats()
        self.recorder = Recorder(self.stats)
        self.set_parameters(parameters)

        self.state = State.OPERATIONAL
        # Membership. Sets that travel keep their order of arrival, as dict keys.
        self.proc: dict[NodeId, None] = {}
        self.failed: dict[NodeId, None] = {}
        self.untold: dict[NodeId, float] = {}
        """Members in `failed` that may not know of it, and until when each may count on this node."""
        self.consensus: set[NodeId] = set()
        self.memb: tuple[NodeId, ...] = ()
        self.new_memb: tuple[NodeId, ...] = ()
        self.trans: tuple[NodeId, ...] = ()
        self.largest_part: tuple[NodeId, ...] = ()
        """Of the former rings whose members are in `new_memb`, those of the largest."""
        self.deliver_from: frozenset[NodeId] = frozenset()
        self.leavers: set[NodeId] = set()
        self.crashed: set[NodeId] = set()
        """Those of whom a last will was heard since the last installation."""
        self.wills: dict[NodeId, int] = {}
        """The ring number in each node's last will."""
        self.farewells: dict[NodeId, tuple[int, float]] = {}
        """The ring number in each node's last leave, and until when an older packet of it is a late one."""
        self.installed_seqs: dict[NodeId, tuple[int, float]] = {}
        """The number of another ring that a node has installed, and until when a join of before may come."""
        self.refused_ring_seq = 0
        """The newest proposal that came to us with other members than we agreed on."""
        self.shown_seqs: dict[NodeId, int] = {}
        """The ring number in each node's last join."""
        self.settled = True
        """Whether all members are known to have installed the present ring, as the token's next visit shows."""
        self.barred: frozenset[NodeId] = frozenset()
        """Members of the present ring that may be in no other with this node."""
        self.nodelist = b""
        """What is stated after joins; set by the node around the ring."""
        self.announced = 0
        """What else is announced in joins, besides what the ring itself knows; set likewise."""
        self.hearing = Hearing(nodeid)
        self.roll_call = RollCall(nodeid)
        self.will: LastWill | None = None
        """What was handed over last, to be said should this node's process end."""
        self.newcomers: dict[NodeId, Cause] = {}
        """Whom we heard in other rings before that, with what to say of it."""
        self.look_around_until = 0.0
        """A node that has just begun makes no ring of its own before that: the others may be about to answer."""
        self.cause = Cause(CauseKind.STARTED)
        # Ring ids. The +1 keeps a restarted node apart from its former self.
        self.ring = RingId(nodeid, stored_ring_seq + 1)
        self.old_ring = NO_RING
        self.over: tuple[RingId, float] = NO_RING, 0.0
        """The ring before this one, and until when what was said in it may still be on its way."""
        self.token_ring_seq = self.ring.seq
        self.ring_seq_margin = ring_seq_margin
        """How far ahead of their use numbers are stored."""
        self.durable_ring_seq = stored_ring_seq
        """What the disk holds at least, whatever happens."""
        self.asked_ring_seq = stored_ring_seq
        """What it will hold when it has answered."""
        # Ordering
        self.window = Window()
        self.recovery_window = Window()
        self.aru = 0
        self.high = 0
        self.high_delivered = 0
        self.last_aru = 0
        self.safe_up_to = 0
        self.install_seq = 0
        self.saved = False
        self.old_aru = 0
        self.old_high = 0
        self.old_safe_up_to = 0
        self.miss_counts: dict[int, int] = {}
        self.unserved: dict[int, tuple[float, int]] = {}
        """Since when, and how often in a row, a request for a message that we lack, too, has been in the token."""
        self.resent: set[int] = set()
        """The messages that were sent again at the last visit with requests."""
        self.progress_at = 0.0
        """When the token last showed a new message."""
        self.calm_visits = 0
        """Visits in a row at which neither a new message nor a request was in the token."""
        self.this_seqno = 0
        # Sending
        self.queue: deque[Outgoing] = deque()
        self.transitional_queue: deque[Outgoing] = deque()
        self.started: list[Outgoing] = []
        """What has been sent of a message whose last packet still waits in the queue in use."""
        self.recovery_queue: deque[Mcast] = deque()
        self.recovered: set[int] = set()
        """Old messages that have been sent again on the ring that is being tried."""
        self.waiting_trans_ack = True
        self.trc = 0
        self.pbl = 0
        self.cbl = 0
        # The token
        self.discard_tokens = True
        self.my_token_seq = 0xFFFFFFFF
        self.token_copy: tuple[NodeId, bytes] | None = None
        self.held = False
        self.parked = False
        self.token_warned = False
        self.seq_unchanged = 0
        self.last_seq = 0
        """The token's, as it last came."""
        self.passed_seq = 0
        """The token's, as it last went: own messages are in it."""
        self.aru_count = 0
        self.retrans_flg_count = 0
        self.set_retrans_flg = False
        self.rotation_counter = 0
        self.originated = False
        self.received_flg = True
        self.failed_to_receive = False
        self.failures_to_receive = 0
        self.silent = False
        """Nothing is said to others: they would look for this node, which cannot be in their ring."""
        self.direct = Direct()
        self.wanted = False
        """Whether something here has asked for the token since it was last looked at."""
        self.lap_begun_at = inf
        """When this representative last had the token of its ring go round."""
        self.searches = 0
        """How often it has been sent again since."""
        self.lap_s = LAP_ANSWER_S / LAP_PATIENCE
        """How long the next rotation is expected to take."""
        self.hurried_laps = 0
        """How many are to follow without a rest."""
        self.copied_at = -inf
        """When this member last passed a search on."""
        self.found_at = -inf
        """When the token came back for which this representative had looked, until a copy of it comes, too."""
        self.late_s = inf
        """How long after a visit the token is late; inf in a ring with members that say nothing then."""
        self.late_deadline = inf
        """When it is looked for; in GATHER, for who does not answer."""
        self.commit_answer_s = inf
        """How soon the commit token is sent again if no other token comes; inf: only after its usual time."""
        self.commit_seq = 0
        """Of the complete commit token, as it was passed on."""
        self.attempt_s = inf
        """How long the ring that is being tried waits for its token at most, until all have installed it."""
        self.attempts_lost = 0
        """How many in a row have waited in vain."""
        self.suspecting = False
        """Whether it is late."""
        self.suspicion = Suspicion()
        self.pauses: dict[NodeId, float] = {}
        """Until when members may be silent that have announced it."""
        self.alone_deadline = inf
        """When a node that gathers has to know whether others may go on without it."""
        self.stood_still = self.has_slept = False
        """Since the last token a timer came late; so late, or the token itself, that it gives no quorum back."""
        self.woke_at = -inf
        """When one came late last."""
        self.alone_since = 0.0
        """When the token was here last, or should have been: others that do not hear this node count from then."""
        self.token_passed_at = -inf
        """When it last went on to another member after it had rested here."""
        self.reached: frozenset[NodeId] | None = None
        self.on_reach: Callable[[Collection[NodeId] | None], None] = _ignore
        self.token_seen_at = 0.0
        """When the token was here last, or a commit token; means nothing before the first."""
        # Timers: deadlines, inf when off
        self.token_deadline = inf
        self.retransmit_deadline = inf
        self.hold_deadline = inf
        self.merge_deadline = inf
        self.shown_until = 0.0
        """How long this representative's last merge detect does: the next one comes no sooner."""
        self.join_deadline = inf
        self.consensus_deadline = inf
        self.heartbeat_deadline = inf

    def set_parameters(self, parameters: TotemParameters) -> None:
        """Take (new) timeouts and constants; running timers keep their deadlines."""
        self.parameters = parameters
        self.payload_size = parameters.netmtu_bytes - 2 * MCAST_HEADER_SIZE
        self.queue_max = SEND_QUEUE_BYTES // self.payload_size
        heartbeat = (
            parameters.heartbeat_failures_allowed * parameters.token_retransmit_timeout_s
            + parameters.max_network_delay_s
        )
        # A heartbeat slower than the token timeout could never be the first to notice.
        usable = parameters.heartbeat_failures_allowed > 0 and heartbeat < parameters.token_timeout_s
        self.heartbeat_timeout_s = heartbeat if usable else None
        self._short_rest_s = min(REST_S, parameters.token_hold_timeout_s)

    @property
    def is_representative(self) -> bool:
        """Whether this node made the present ring."""
        return self.ring.rep == self.me

    def is_credible(self, ring_seq: int) -> bool:
        """Whether a peer may mean this ring number. Believing any would let one packet use the numbers up for good."""
        return ring_seq < max(self.token_ring_seq, RING_SEQ_USUAL) + RING_SEQ_STRIDE

    @property
    def shown_seq(self) -> int:
        """The ring number in this node's joins."""
        return max(self.ring.seq, self.refused_ring_seq)

    @property
    def rest_s(self) -> float:
        """How long the token of an idle ring rests."""
        return self.parameters.token_hold_timeout_s if self.late_s == inf else self._short_rest_s

    @property
    def show_s(self) -> float:
        """How long a ring that is idle need not be shown again: as often as the token rests elsewhere is enough."""
        return 0.0 if self.late_s == inf else min(SHOW_S, self.parameters.token_hold_timeout_s)

    @property
    def alone_at(self) -> float:
        """When others that do not hear this node may give it up, if the token stays away."""
        return self.alone_since + self.late_s + self.suspicion.silence_s

    @property
    def has_left(self) -> bool:
        """Whether the node has stopped; a message that the ring delivers may be the order to."""
        return self.state is State.LEFT

    def change_state(self, state: State) -> None:
        """Enter `state`; a transition that the table lacks is a defect of ours."""
        if state not in TRANSITIONS[self.state]:
            raise AssertionError(f"no transition from {self.state.value} to {state.value}")
        self.state = state

    def log(self, level: str, text: str) -> None:
        """Queue a log line."""
        self.emit(Log(level, "TOTEM", text))

    def broadcast(self, data: bytes, *, to_self: bool) -> None:
        """Send to all others and, where the protocol has a node hear itself, to ourselves."""
        if not self.silent:
            self.emit(Broadcast(data))
        if to_self:
            self.loopback.append(data)

    def unicast(self, nodeid: NodeId, data: bytes) -> None:
        """Send a token; to ourselves by the loopback, so that a lone node needs no network. Like what is sent to others
        it waits for the disk: else a lone node would install a ring whose number its next life could use again."""
        if nodeid != self.me:
            self.emit(Unicast(nodeid, data))
        elif self.storing:
            self.withheld_token = data
        else:
            self.loopback.append(data)

    def send_token(self, nodeid: NodeId, data: bytes) -> None:
        """Send a token and keep it, byte for byte, for retransmission."""
        self.token_copy = (nodeid, data)
        self.unicast(nodeid, data)

    def resend_token(self) -> None:
        """Send the stored token again: lost on its way, or parked and released."""
        if self.token_copy is not None:
            self._warn_of_late_token()
            self.unicast(*self.token_copy)
            answer_s = self.parameters.token_retransmit_timeout_s
            if self.direct.loan_out:
                answer_s = self.loan_answer_s
            elif self.commit_answer_s != inf and self.token_copy[1][3] == PacketType.COMMIT_TOKEN:
                self.commit_answer_s *= 2
                answer_s = min(answer_s, self.commit_answer_s)
            elif self.is_representative and self.state is not State.COMMIT:
                self.searches += 1
                answer_s = min(answer_s, self._search_again_s())
            self.retransmit_deadline = self.now + answer_s

    def _search_again_s(self) -> float:
        """A search gets lost as easily as the token did: in a large ring it takes several."""
        again_s: float = self.lap_answer_s * (1 << min(self.searches // SEARCHES_ALIKE, SEARCHES_DOUBLED))
        return again_s if self.late_s == inf else min(again_s, max(SEARCH_S, self.lap_answer_s))

    def begin_lap(self) -> None:
        """The representative sends the token round."""
        self.lap_begun_at = self.now
        self.searches = 0
        self.retransmit_deadline = self.now + self.lap_answer_s

    def end_lap(self) -> None:
        """The token is back."""
        self.found_at = self.now if self.searches else -inf
        # One that was looked for may have got lost, and its time would say nothing of the next.
        if self.lap_begun_at != inf and not self.searches:
            self.lap_s = max(LAP_ANSWER_S / LAP_PATIENCE, min(self.now - self.lap_begun_at, self.lap_s * LAP_GROWS))

    def receive_copy(self) -> None:
        """The token that this representative took last has come once more. If that is soon after it was looked for, it
        was only slow, and more patience is needed; later copies are sent by members that wait for the next one. Further
        ones say nothing new: a member that stood still passes on all that came meanwhile."""
        retransmit_s = self.parameters.token_retransmit_timeout_s
        if self.now - self.found_at < retransmit_s / 2:
            self.found_at = -inf
            self.lap_s = min(self.lap_s * LAP_GROWS, retransmit_s)

    @property
    def lap_answer_s(self) -> float:
        """How long the representative waits for the token before it sends it again."""
        return min(LAP_PATIENCE * self.lap_s, self.parameters.token_retransmit_timeout_s)

    @property
    def loan_answer_s(self) -> float:
        """How long a sign is waited for that a lent token has arrived."""
        return min(self.parameters.token_retransmit_timeout_s / LOAN_RETRANSMITS, LOAN_ANSWER_S)

    def _warn_of_late_token(self) -> None:
        """Say it once when the token has been away for the configured part of its timeout."""
        # The timer that runs, not the one that a new configuration wants.
        timeout_s = self.token_deadline - self.token_seen_at
        away_s = self.now - self.token_seen_at
        percent = self.parameters.token_warning_percent
        if percent and not self.token_warned and away_s >= timeout_s * percent / 100:
            self.token_warned = True
            self.log(
                "warning",
                f"the token has not been seen for {away_s * 1000:.0f} ms; it is lost after {timeout_s * 1000:.0f} ms",
            )

    def reach(self, nodes: Collection[NodeId] | None) -> None:
        """The token is away for so long that others may have a ring without this node, which hears only these `nodes`,
        and they it; None: it is back, or there is a new ring."""
        reached = None if nodes is None else frozenset(nodes)
        if reached is not None and self.reached is not None:
            # Who comes back may have been in another ring meanwhile.
            reached &= self.reached
        if reached != self.reached:
            self.reached = reached
            self.on_reach(reached)

    def note_sleep(self, due: float) -> None:
        """This node should have done something at `due`. What waits to be read may be of then, the next token too; if
        others may have given this node up since, it says nothing of them."""
        if self.now - due > STOOD_STILL_S and self.suspicion.silence_s and self.now >= self.pauses.get(self.me, 0.0):
            self.stood_still, self.woke_at = True, self.now
            if self.now - due > self.suspicion.silence_s:
                self.has_slept = True
                self.reach(())

    def may_have_waited(self, read_at: float) -> bool:
        """Whether what was read then may have come while this node stood still."""
        return self.woke_at <= read_at <= self.woke_at + STOOD_STILL_S

    def start_token_timers(self) -> None:
        """The token was seen: count its absence from now."""
        recorder = self.recorder
        if self.now >= recorder.ends_at:
            recorder.turn(self.now)
        recorder.visits += 1
        if self.now - self.token_seen_at > recorder.longest_s and self.token_seen_at:
            recorder.longest_s = self.now - self.token_seen_at
        # One that was looked for has come later than others can know.
        due_at = self.token_seen_at + REST_S + LAP_ANSWER_S
        self.note_sleep(self.late_deadline)
        self.alone_since = min(self.now, due_at)
        self.late_deadline = self.now + self.late_s
        if self.stood_still:
            self.stood_still = False
            self.alone_since = self.token_seen_at
            self._doubt_token()
        elif self.alone_at < self.late_deadline and self.now > max(self.pauses.values(), default=-inf) + self.late_s:
            self._doubt_token()
        self.token_seen_at = self.now
        self.suspecting = False
        if self.has_slept:
            self.has_slept = False
        elif self.reached is not None and self.state is State.OPERATIONAL:
            self.reach(None)
        self.token_deadline = self.now + self.parameters.token_timeout_s
        if not self.settled or self.state is not State.OPERATIONAL:
            self.token_deadline = min(self.token_deadline, self.now + self.attempt_s)
        self.token_warned = False
        self.retransmit_deadline = self.now + self.parameters.token_retransmit_timeout_s

    def _doubt_token(self) -> None:
        """The others may give this node up before the next token is late, or may have already."""
        alone_at = max(self.alone_at, self.suspicion.counted_on_until)
        self.late_deadline = min(self.late_deadline, max(alone_at, self.now))
        if alone_at <= self.now and self.state is State.OPERATIONAL and self.settled:
            self.has_slept = True

    def silences(self, nodes: Collection[NodeId]) -> list[float]:
        """How long the machine of each may be silent, by its last join; 0: it does not say."""
        return [silence_of(self.direct.features.get(nodeid, 0)) for nodeid in nodes]

    def silence_bound_s(self, nodes: Collection[NodeId]) -> float:
        """How long any of these may be silent together with its machine before it is gone; inf: not all say so."""
        silences = self.silences(nodes)
        return late_after_s(len(silences)) + max(*silences, self.suspicion.silence_s) if all(silences) else inf

    def successor(self, members: tuple[NodeId, ...]) -> NodeId:
        """The member after this node; members ascend and the last is followed by the first."""
        return members[(members.index(self.me) + 1) % len(members)]

    def current_queue(self) -> deque[Outgoing]:
        """The queue that the token sends from and that new packets go to."""
        return self.transitional_queue if self.waiting_trans_ack else self.queue

    def want_token(self) -> None:
        """Something here waits for the token."""
        direct = self.direct
        if self.parameters.direct_token and (self.parked or direct.holding or direct.called):
            # Asked for when the whole input has been handled: there may be more.
            self.wanted = True
        else:
            self.cancel_hold()

    def cancel_hold(self) -> None:
        """Have the token rotate, if it rests."""
        if not self.held:
            return
        self.held = self.direct.called = False
        self.stats.token_hold_cancel_tx += 1
        self.broadcast(encode_hold_cancel(HoldCancel(self.me, self.ring)), to_self=True)
