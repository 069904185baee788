"""The Totem ring protocol as a state machine without IO (protocol/, chapters "Ordering" to "Recovery").

The caller feeds in packets, messages to send and the current time. The ring hands IO requests to the `emit` callback.
After each input, the caller performs them strictly in order, then sleeps until `next_deadline()`. A packet's content
never causes an exception.
"""

from collections.abc import Callable, Collection
from math import inf
from typing import Final

from totemd.config.model import TotemParameters
from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.totem.api import Upper
from totemd.totem.budget import DELAY_MIN_S
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core, Random
from totemd.totem.detector import grants, heartbeats, rings, timeout_change, watch
from totemd.totem.detector.state import Voting
from totemd.totem.effects import RingEffect
from totemd.totem.membership import commit, gather, last_will, merging, recovery, stored_number, timeouts
from totemd.totem.membership.farewell import Farewell
from totemd.totem.membership.state import RING_SEQ_MARGIN, State
from totemd.totem.ordering import circulation, gaps, hold, receiving
from totemd.totem.ordering.fast_messages import take_in_order
from totemd.totem.ordering.state import Outgoing
from totemd.totem.ordering.token import handle_token
from totemd.totem.records import MemberRecords
from totemd.totem.sequencing import events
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
    decode_packet,
)
from totemd.wire.sequencing import Progress, Refusal, Submission

LOOPBACK_STEPS: Final = 4
"""Maximum number of self-addressed packets that the ring processes per call.

Without a limit, a single-node ring that keeps passing the token to itself would block the caller.
"""


class Ring:
    """One node's instance of the Totem ring protocol. `stored_ring_seq` is the ring number found on disk at startup,
    or 0.
    """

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

    # State visible to the upper layers

    @property
    def nodeid(self) -> NodeId:
        """This node's id."""
        return self._core.me

    @property
    def state(self) -> State:
        """The membership state, as named in the Totem paper."""
        return self._core.membership.state

    @property
    def ring(self) -> RingId:
        """The id of the ring that is installed or being formed."""
        return self._core.membership.ring

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Members of the last installed ring, ascending; empty before the first."""
        return self._core.membership.memb

    @property
    def records(self) -> MemberRecords:
        """What the members of the installed ring agree on about each other, and what this node tells the next ring."""
        return self._core.records

    @property
    def stats(self) -> RingStats:
        """The ring's counters."""
        return self._core.stats

    @property
    def core(self) -> Core:
        """The ring's internal state, for invariant checks and status reports. Callers must not modify it."""
        return self._core

    @property
    def payload_size(self) -> int:
        """The largest packet that `submit` accepts, in bytes."""
        return self._core.payload_size

    @property
    def send_queue_free(self) -> int:
        """How many more packets `submit` would accept now; 0 once this node has left the ring."""
        core = self._core
        # Pending submissions return to the queue if their term ends.
        used = len(core.ordering.current_queue()) + len(core.sequencing.term.pending)
        return 0 if core.membership.state is State.LEFT else max(0, core.queue_max - used)

    @property
    def has_queued(self) -> bool:
        """Whether packets wait to be sent."""
        return bool(self._core.ordering.current_queue()) or bool(self._core.sequencing.term.accepted)

    # Inputs

    def start(self, now: float) -> None:
        """Start the protocol by looking for other nodes."""
        core = self._core
        core.now = now
        gather.start(core)
        self._run_loopback()

    def receive(self, packet: Packet, now: float) -> None:
        """Handle a packet from another node."""
        self._core.now = now
        self._handle(packet)
        self._run_loopback()

    def receive_plain_messages(
        self,
        datagrams: list[tuple[bytes, NodeId | str]],
        begin: int,
        senders: dict[NodeId | str, NodeId],
        now: float,
    ) -> int:
        """Handle a run of in-order multicast messages on the fast path. Return how many were handled.

        The run starts at `datagrams[begin]`. It ends before the first datagram that is not a member's next message in
        sequence. The caller must handle the remaining datagrams. `senders` maps source addresses to node ids.
        """
        core = self._core
        core.now = now
        taken = take_in_order(core, datagrams, begin, senders)
        if core.loopback:
            self._run_loopback()
        return taken

    def submit(self, payload: bytes, safe: bool, goes_on: bool = False, needs_confirmation: bool = True) -> bool:
        """Queue a packet for totally ordered delivery. Return False if the queue is full or this node has left.

        `payload` must not exceed `payload_size` bytes. `safe` requests safe delivery instead of agreed delivery.
        `goes_on` means that the next packet continues the same message. With `needs_confirmation`, a sequencer asks a
        majority to acknowledge the packet, and pauses while that is late.
        """
        core = self._core
        queue = core.ordering.current_queue()
        if len(queue) >= core.queue_max or core.membership.state is State.LEFT:
            return False
        queue.append(Outgoing(payload, safe, goes_on, needs_confirmation))
        events.want_to_send(core)
        return True

    def restart_unfinished(self, preface: bytes) -> None:
        """Start over with a fragmented message that was only partly sent, because new members have missed its
        beginning.

        The packet `preface` goes first. It makes the old members discard the fragments that they already have.
        """
        self._core.ordering.restart_unfinished(preface)

    def request_token(self) -> None:
        """Request the token for this node. This also works on an idle ring, where the token has stopped rotating."""
        events.want_to_send(self._core)

    def use_token(self, now: float) -> None:
        """Send queued packets if the ring has a sequencer, so that they need not wait for the token.

        Call this after handling a batch of packets or client requests. If the call is omitted, a timer with zero delay
        does the same work.
        """
        core = self._core
        if core.sequencing.wanted:
            core.now = now
            events.run(core)
            self._run_loopback()

    def synchronized(self) -> None:
        """Resume sending ordinary packets, because service synchronization is complete.

        Any packets still queued from the synchronization are sent first.
        """
        core = self._core
        core.ordering.synchronized()
        if core.ordering.queue or core.sequencing.is_active:
            events.want_to_send(core)

    def leave(self, now: float, gone: Callable[[], None] = lambda: None) -> None:
        """Send a leave message and stop taking part in the ring.

        The callback `gone` runs when the other nodes have acknowledged the message, or after a timeout.
        """
        core = self._core
        core.now = now
        if self._farewell is not None:
            return
        others = gather.candidates(core) - {core.me}
        self.abandon()
        self._farewell = Farewell(core, others, gone)

    @property
    def corosync_may_be_recovering(self) -> bool:
        """Whether a ring that may include corosync nodes is still forming.

        During that time, sending a join or leave message could crash corosync.
        """
        # corosync crashes if a join or leave interrupts its recovery and the abandoned ring's token then reaches it.
        core = self._core
        forming = core.membership.state in (State.COMMIT, State.RECOVERY) or (
            core.membership.state is State.OPERATIONAL and not core.membership.settled
        )
        return forming and not all(core.records.seems_to_run_totemd(nodeid) for nodeid in core.membership.new_memb)

    def abandon(self) -> None:
        """Stop without notifying the other nodes, as in a crash. `leave` can still notify them later."""
        core = self._core
        if core.membership.state is not State.LEFT:
            self._stop()

    def gather_again(self, cause: Cause, now: float) -> None:
        """Force a new ring to form, for example at an operator's request or when an interface comes back up."""
        core = self._core
        core.now = now
        if core.membership.state is State.OPERATIONAL:
            gather.enter_gather(core, cause)

    def renounce_grants(self, now: float) -> None:
        """Tell the other members that this node has stopped counting their votes towards quorum.

        To prevent split brain, they cannot use their votes in a new ring while this node might still count them in the
        old one. Call this before this node is removed from the cluster, to spare them waiting for a timeout.
        """
        # The others can then form their ring without waiting for this node's quorum leases to expire.
        core = self._core
        core.now = now
        if not core.membership.has_left:
            heartbeats.renounce_all(core)

    def note_release(self, join: Join, now: float) -> None:
        """Handle a join or leave message from a node that is not allowed in the ring. Call this instead of `receive`.

        The message matters only if its sender is leaving, or is still a member and lists this node as failed. Such a
        sender no longer counts this node's vote, so the next ring can form without waiting for the sender to time out.
        """
        core = self._core
        core.now = now
        if not core.membership.has_left:
            gather.note_release(core, join)

    def set_watchdog_nodes(self, nodes: Collection[NodeId]) -> None:
        """Tell the failure detector which nodes are fenced by a watchdog."""
        # Fast crash detection is disabled for these nodes, because peers assume that fencing is complete a fixed time
        # after the eviction.
        self._core.detector.set_watchdog_nodes(nodes)
        if not self._core.membership.has_left:
            last_will.renew_will(self._core)

    def set_serves_libcpg(self, serves: bool) -> None:
        """Say whether a libcpg client of this node is in a group, which may make the token order."""
        core = self._core
        core.sequencing.set_serves_libcpg(serves)
        if serves:
            events.want_to_send(core)

    def reissue_last_will(self) -> None:
        """After a key change, re-encrypt the prepared leave message that is sent if this daemon crashes."""
        if self._core.membership.will is not None:
            self._core.emit(self._core.membership.will)

    def exclude(self, nodes: Collection[NodeId], now: float) -> None:
        """Leave `nodes` out of the next ring, without declaring them failed.

        This call does not start a membership change. It applies to the change in progress, or else to the next one.
        """
        core = self._core
        core.now = now
        gather.exclude(core, nodes)

    def show(self) -> None:
        """Send a merge detect message now, so that other rings notice this one. Only the representative does so."""
        packet = self.shown()
        if packet is not None:
            self._core.broadcast(packet, to_self=False)

    def shown(self) -> bytes | None:
        """Build a merge detect message, which announces this ring and its nodelist to other rings.

        Return None unless this node is the representative and the ring is OPERATIONAL.
        """
        core = self._core
        if core.membership.state is not State.OPERATIONAL or not core.membership.is_representative:
            return None
        return merging.merge_detect(core)

    def use_voting(self, voting: Voting) -> None:
        """Set the quorum service from which the failure detector reads the nodes' votes. Call this before `start`."""
        self._core.detector.use_voting(voting)

    @property
    def notices_silence(self) -> bool:
        """Whether this ring detects silent members by heartbeats, and stops counting their votes after a time limit.

        If False, it relies on Totem's timeouts alone, as corosync does.
        """
        return self._core.detector.guards

    def check_lease(self, now: float) -> None:
        """Stop counting the votes of members whose quorum leases have expired.

        A lease lets this node count a member's vote for a limited time, and is renewed by the token or by heartbeats.
        Call this before handling any other input, because a lease may have expired while this process was suspended.
        """
        core = self._core
        if now >= core.detector.lease_deadline:
            core.now = now
            grants.report(core)

    def assume_previous_grants(self, bound_s: float, now: float) -> None:
        """At startup, withhold this node's vote for about `bound_s` seconds from any incomplete ring.

        A configured node that is absent from the ring may not have noticed the restart, and may still count this node's
        vote in the old ring. `bound_s` is the longest time that it could take to notice, as saved on disk before the
        restart.
        """
        self._core.now = now
        grants.assume_previous_grants(self._core, bound_s)

    def needed_bound_s(self, now: float) -> float:
        """Return the time bound to save on disk: about how long peers could count this node's vote after a crash.

        After a restart, pass the saved seconds to `assume_previous_grants`. The node then waits before it votes in
        another partition, so that its vote is never counted twice.
        """
        self._core.now = now
        return grants.needed_bound_s(self._core)

    def bound_stored(self, seconds: float, now: float) -> None:
        """Tell the ring that `seconds`, a new upper bound on the length of quorum leases, has been saved to disk.

        A quorum lease lets a peer count this node's vote for a limited time. A restarted daemon reads the bound to know
        how long to wait for its old leases to expire.

        The bound is the failure timeout plus any planned pause (`totemctl node pause`); it excludes the renewal margin.
        """
        self._core.now = now
        grants.bound_stored(self._core, seconds)

    def expect_silence(self, nodeid: NodeId, seconds: float, now: float, *, hold: bool = True) -> None:
        """Record that a member may be paused for `seconds`. With `hold`, the ring waits even if it could go on."""
        self._core.now = now
        grants.pause_announced(self._core, nodeid, seconds, hold=hold)

    def pause_is_granted(self) -> bool:
        """Return whether the members have agreed to let this node keep quorum during its `totemctl node pause`."""
        return grants.pause_is_granted(self._core)

    def is_quarantined(self, nodeid: NodeId) -> bool:
        """Return whether a node that was declared failed must pass a network test before it may rejoin the ring."""
        return nodeid in self._core.detector.quarantine.cases

    def readmit(self, nodeid: NodeId, now: float) -> None:
        """End the waiting period of an evicted node early. It must still pass a network test before it rejoins the
        ring.
        """
        self._core.detector.quarantine.readmit(nodeid, now)

    def machine_answered(self, nodeid: NodeId, now: float, *, has_daemon: bool) -> None:
        """Record that the host of node `nodeid` is up, because it has sent an ICMP reply to a probe.

        `has_daemon` is False if the reply shows that the daemon's UDP port is closed. True does not prove that the
        daemon is running, because some probes only ping the host.
        """
        self._core.detector.hosts.answered(nodeid, has_daemon=has_daemon)

    def effects_performed(self, now: float) -> None:
        """Resume the protocol, which was waiting for the ring sequence number to be written to disk.

        The caller must first finish that write, then perform the IO requests ("effects") that were queued behind the
        write, and finally call this method.
        """
        core = self._core
        core.now = now
        stored_number.note_durable(core)
        self._run_loopback()

    def set_parameters(self, parameters: TotemParameters) -> None:
        """Apply reloaded timeouts. Each takes effect the next time its timer starts.

        In a ring with a lease, the failure timeout changes only by `timeout_wanted`, or with the next ring.
        """
        self._core.set_parameters(parameters)
        timeout_change.follow_own_timeout(self._core)

    def timeout_wanted(self, sender: NodeId, ring_seq: int, timeout_s: float, now: float) -> None:
        """Take a member's new failure timeout. All members must call this and `timeout_ready` in the same order."""
        self._core.now = now
        timeout_change.wanted(self._core, sender, ring_seq, timeout_s)

    def prepare_timeout(self, now: float) -> bool:
        """Return whether this node may tell the members that it is ready for the ring's next failure timeout."""
        self._core.now = now
        return timeout_change.prepare(self._core)

    def timeout_ready(self, sender: NodeId, ring_seq: int, number: int, now: float) -> None:
        """Record that a member is ready for the failure timeout of round `number`."""
        self._core.now = now
        timeout_change.ready(self._core, sender, ring_seq, number)

    def note_delay(self, delay_s: float, now: float) -> None:
        """Record that the caller has got to a timer `delay_s` after its deadline. If it keeps doing so, back off."""
        if delay_s >= DELAY_MIN_S:
            core = self._core
            core.budget.note_delay(now, delay_s)
            if core.budget.is_late(now):
                core.detector.back_off(now, for_peer=False)

    def next_deadline(self) -> float:
        """Return when `handle_timer` is due: -inf for immediately, inf for never."""
        core = self._core
        if core.loopback:
            return -inf
        # This runs after most inputs, and min() with two arguments compiles to an inline comparison.
        ring = min(
            min(core.ordering.retransmit_deadline, core.ordering.token_deadline),
            min(core.ordering.hold_deadline, core.membership.merge_deadline),
        )
        forming = min(
            min(core.membership.join_deadline, core.membership.consensus_deadline), core.ordering.heartbeat_deadline
        )
        detector = core.detector
        token = min(detector.deadline, core.sequencing.deadline)
        others = min(detector.hosts.survey_deadline, detector.roll_call.deadline)
        return min(min(ring, forming), min(token, others))

    def handle_timer(self, now: float) -> None:
        """Run the timers that are due at `now`."""
        core = self._core
        membership, ordering, detector = core.membership, core.ordering, core.detector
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
        if ordering.hold_deadline <= now:
            hold.release(core)
        if ordering.retransmit_deadline <= now:
            circulation.resend_token(core)
        if membership.merge_deadline <= now:
            merging.announce_idle_ring(core)
        if detector.hosts.survey_deadline <= now:
            rings.survey_hosts(core)
        if detector.roll_call.deadline <= now:
            merging.answer_roll_call(core)
        events.handle_timer(core)
        self._run_loopback()

    # Packets

    def _run_loopback(self) -> None:
        """Handle the packets that this node has sent to itself.

        A method that `Upper` may call must leave them to `handle_timer`, or one delivery would run inside another.
        """
        loopback = self._core.loopback
        for _ in range(LOOPBACK_STEPS):
            if not loopback:
                return
            data = loopback.popleft()
            try:
                packet = decode_packet(data)
            except BadPacket as error:
                raise AssertionError(f"cannot decode a packet that this node sent to itself: {error}") from error
            self._handle(packet)

    def _handle(self, packet: Packet) -> None:
        core = self._core
        if core.membership.state is State.LEFT:
            if self._farewell is not None:
                self._farewell.receive(packet)
            return
        if isinstance(packet, OrfToken):
            handle_token(core, packet)
            # Freeing hundreds of messages takes longer than forwarding the token, so it comes afterwards.
            core.ordering.window.free()
        elif isinstance(packet, Mcast):
            self._mcast(packet)
        elif isinstance(packet, (Submission, Progress, Refusal)):
            events.handle_packet(core, packet)
        elif isinstance(packet, HoldCancel):
            hold.handle_hold_cancel(core, packet)
        elif isinstance(packet, Join):
            gather.handle_join(core, packet)
        elif isinstance(packet, CommitToken):
            self._commit_token(packet)
        elif isinstance(packet, Gap):
            gaps.handle_gap(core, packet)
        elif isinstance(packet, Heartbeat):
            watch.handle_heartbeat(core, packet)
        elif isinstance(packet, Probe):
            heartbeats.receive_probe(core, packet)
        elif isinstance(packet, MergeDetect):
            merging.handle_merge_detect(core, packet)

    def _mcast(self, message: Mcast) -> None:
        core = self._core
        core.stats.mcast_rx += 1
        if message.ring != core.membership.ring:
            installed = message.encapsulated != ENCAPSULATED
            merging.handle_other_ring(core, message.system_from, message.ring, "message", installed=installed)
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
            elif commit.supersedes(core, token):
                gather.enter_gather(core, Cause(CauseKind.RENEWS, (token.ring.rep,)))
                commit.handle_commit_token_in_gather(core, token)
        elif core.membership.state is State.RECOVERY:
            recovery.handle_commit_token_in_recovery(core, token)

    def _stop(self) -> None:
        core = self._core
        core.loopback.clear()
        core.membership.stop()
        core.ordering.suspend()
        core.sequencing.suspend()
        core.detector.stop()
