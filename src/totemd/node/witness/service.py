"""Decides when this node requests the witness's tie-breaking vote, and when it gives the vote back.

The event handlers only record what happened. All decisions are made in one method, `review`. This is service 38; see
protocol/, chapter "Witness".
"""

from collections.abc import Callable, Collection
from itertools import count
from math import inf
from typing import Final, Protocol

from totemd.config.model import WitnessSettings
from totemd.errors import BadPacket, printable
from totemd.ids import NodeId
from totemd.managed.witness import ANSWER_TIMEOUT_S, POLL_INTERVAL_S
from totemd.node.context import NodeContext
from totemd.node.effects import AskWitness
from totemd.node.witness import report
from totemd.node.witness.exchange import Exchange
from totemd.node.witness.need import Need
from totemd.node.witness.replica import REPORT_VALID_S, LocalReplica
from totemd.node.witness.retirement import Retirement
from totemd.record import replace
from totemd.services.base import Host, ServiceId
from totemd.services.changes.api import Outcome
from totemd.services.changes.service import ReplicatedConfiguration
from totemd.services.changes.witness import suspends_witness
from totemd.totem.api import RingMembership
from totemd.totem.core import Core
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header
from totemd.wire.witness import Action, PeerState, Reply, Request, Result, Stake, StorageFault, StoreReport, StoreView

STATE_FUNCTION: Final = 0

CLAIM_MARGIN_S: Final = 0.3
"""Seconds allowed for the witness to save its vote to disk.

When the other node goes silent, its vote soon expires. To keep quorum, this node asks the witness ahead of that expiry,
by this margin plus one network round trip.
"""
HEAD_START_S: Final = 0.3
"""A node with services or locks asks for the witness's vote this many seconds earlier than usual.

That normally decides a partition before the witness has to compare stakes.
"""
POLLS_PER_TIMEOUT: Final = 4
"""How often a node with services renews its reservation of the vote within a failure timeout."""

TAKEOVER_VERSIONS: Final = 1000
"""The amount added to config_version when an operator forces the witness to vote for this node.

The jump makes this node's corosync.conf newer than any version that the other node committed alone.
"""

_TIMER: Final = "witness"
INTRODUCTION_S: Final = 15.0
"""How long the other node may take to store the change that gives this node its vote, and to tell the witness."""


class Standing(Protocol):
    """Decides whether this daemon may act for its node."""

    @property
    def daemon(self) -> bytes: ...
    @property
    def has_given_up(self) -> bool: ...
    def witness_answered(self, exchange: Exchange) -> None: ...
    def holder_is_elsewhere(self, holder: tuple[NodeId, bytes] | None) -> None: ...


class WitnessService:
    """Acquires and releases the vote of the witness, a two-node cluster's tie-breaker, if one is configured.

    The callback `count_vote` receives the id of the member that has the witness's vote, or 0 if no member has it.
    """

    def __init__(
        self,
        context: NodeContext,
        host: Host,
        core: Core,
        changes: ReplicatedConfiguration,
        count_vote: Callable[[NodeId], None],
        standing: Standing,
    ) -> None:
        self._standing = standing
        self._former_voters: dict[bytes, None] = {}
        """The public keys of the voting nodes that this daemon has known, to be reported once they are removed."""
        self._context = context
        self._host = host
        self._core = core
        self._changes = changes
        self._count_vote = count_vote
        self._serials = count(1)
        self._states: dict[NodeId, PeerState] = {}
        """The latest announcement from each voting member: its config_version, and whether it has the witness's vote.
        """
        self._announced: PeerState | None = None
        self._counted: NodeId = 0
        self._takeover_done: Callable[[str | None], None] | None = None
        self._logged = ""
        self._introduced_by = -inf
        """When the witness should know this node, if it was without a vote earlier."""
        self._expects_departure = False
        self._need = Need()
        self._runner_stake = Stake.NONE
        self._runner_heard_at = -inf
        self._settings: WitnessSettings | None = None
        self._retirement = Retirement(context)
        self._use_witness(b"")

    def _use_witness(self, ident: bytes) -> None:
        own_key = self._context.configuration.local.public_key or b""
        self.exchange = Exchange(ident, own_key, self._serials, self._standing.daemon)
        self._standing.holder_is_elsewhere(None)
        self._replica = LocalReplica(self.exchange)
        self._states, self._announced = {}, None
        self._end_takeover("the witness was removed from the configuration")

    # Inputs

    def answered(self, reply: Reply) -> None:
        """Handle a reply from the witness."""
        self._retirement.answered(reply)
        before = self.exchange.record
        action = self.exchange.answered(reply, self._context.now)
        if action is not None:
            self._tell_standing()
        if action is Action.TAKEOVER:
            if reply.result is Result.OK:
                self._replica.taken_over()
                self._finish_takeover(0 if before is None else before.config_version)
            elif reply.result.refuses_sender:
                self._end_takeover(self._describe()[1])
            elif reply.result is not Result.CONFLICT:
                self._end_takeover(report.HOLDER_IS_RUNNING if reply.result is Result.HELD else report.UNKNOWN)
        self.review()

    def _tell_standing(self) -> None:
        exchange, record = self.exchange, self.exchange.record
        self._standing.witness_answered(exchange)
        if record is not None and exchange.peer_holds and exchange.reserved and record.daemon != self._peer_daemon:
            self._standing.holder_is_elsewhere((self._peer, exchange.reserved))
        else:
            self._standing.holder_is_elsewhere(None)

    def failed(self, reason: str | StorageFault) -> None:
        """Handle a failed connection to the witness."""
        if isinstance(reason, StorageFault):
            self._mark_unreachable(f"it cannot write its state: {reason.error}", reason)
        else:
            self._mark_unreachable(printable(reason) or "connection failed")
        self.review()

    def _mark_unreachable(self, reason: str, fault: StorageFault | None = None) -> None:
        self.exchange.failed(reason, self._context.now, fault)
        self._tell_standing()
        self._end_takeover(f"the witness is unreachable ({reason}); check `totemctl cluster witness status`")

    def report(self, store_report: StoreReport) -> StoreView:
        """Handle a status report from totemd-files.

        Return the reply, which says whether totemd-files may accept writes without the other node of a two-node
        cluster.
        """
        self._replica.reported(store_report, self._context.now)
        self.review()
        return self._replica.view(self._context.now)

    def expect_departure(self, *, is_expected: bool) -> None:
        """Say whether the other node is about to stop, which is a reason to claim the vote."""
        if is_expected != self._expects_departure:
            self._expects_departure = is_expected
            self.review_soon()

    def runner_polled(self, stake: Stake) -> None:
        """Take note of what this node's services have at stake. The next request tells the witness."""
        self._runner_stake = stake
        self._runner_heard_at = self._context.now

    def take_over(self, done: Callable[[str | None], None]) -> None:
        """Take the witness's vote by force, even if this node lacks the other node's latest writes.

        `done` is called with None on success, or with an error text.
        """
        if not self.exchange.witness:
            done("this cluster has no witness")
        elif self._standing.has_given_up:
            done(self._context.barred)
        elif not self._is_voter or self._is_suspended:
            done(self._describe()[1])
        elif self._context.in_ring(self._peer):
            done(f"node {self._peer} is a member of this node's ring, so no takeover is needed")
        elif self._takeover_done is not None:
            done("`totemctl cluster witness takeover` is already running on this node; wait for it to finish")
        else:
            self._takeover_done = done
            self.review()

    def _finish_takeover(self, recorded_version: int) -> None:
        """Complete `totemctl cluster witness takeover`, which forces this node to continue without the other node.

        The other node may return with its own changes to corosync.conf. To make the local file win, raise its
        config_version well above both its current value and `recorded_version`, the last version known to the witness.
        """
        done, self._takeover_done = self._takeover_done, None
        assert done is not None, "a takeover request is pending only while its client waits"

        def committed(outcome: Outcome) -> None:
            why = "; ".join(filter(None, [outcome.why, *outcome.reasons.values()]))
            error = (
                "the takeover is incomplete: this node got the witness's vote, but could not raise config_version "
                f"({why}); try again, or the other node's corosync.conf may override this node's when that node returns"
            )
            done(None if outcome.accepted else error)

        self._update_vote()
        version = max(recorded_version, self._changes.current().version) + TAKEOVER_VERSIONS
        self._changes.recommit(version, f"node {self._context.nodeid} took over the witness's vote", committed)

    def _end_takeover(self, error: str | None) -> None:
        done, self._takeover_done = self._takeover_done, None
        if done is not None:
            done(error)

    def seek_vote(self, candidates: Collection[NodeId]) -> float:
        """Request the witness's vote if a new ring of `candidates` would need that vote for quorum.

        The new ring should wait for the witness's reply. Return the deadline for that wait, or -inf if the ring should
        not wait.
        """
        exchange = self.exchange
        if self._peer in candidates or exchange.holds or not exchange.is_usable or exchange.claim_was_refused:
            return -inf
        self.review_soon()
        return -inf if self._is_suspended else self._lease_ends_at

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Handle a multicast in which a member announces its config_version and whether it has the witness's vote.

        Raise BadPacket if the message is invalid.
        """
        if function != STATE_FUNCTION:
            raise BadPacket("witness function unknown", f"node {sender} sent unknown witness message type {function}")
        state = PeerState.decode(message[SERVICE_HEADER_SIZE:])
        if state.ring_seq == self._ring_seq:
            self._states[sender] = state
            self.review_soon()

    def membership_changed(self, change: RingMembership) -> None:
        """Discard what the members have announced about the witness, because it applies only to the previous ring."""
        self._states, self._announced = {}, None
        self.review_soon()

    def retry_pending(self) -> None:
        """Schedule another attempt to tell the members whether this node has the witness's vote.

        Called when synchronization has ended, or when the send queue has room again.
        """
        self.review_soon()

    def status(self) -> dict[str, object] | None:
        """Return the `witness` field of the reply to `status`."""
        if not self.exchange.witness:
            return None
        return report.status(self._context.configuration, self.exchange, *self._describe())

    # Facts

    @property
    def state(self) -> str:
        """The state that `status` reports, such as "ready"."""
        return self._describe()[0]

    @property
    def has_recorded_voters(self) -> bool:
        """Whether the witness's record lists today's voting nodes, or the witness knows that it has been removed."""
        configuration, record = self._context.configuration, self.exchange.record
        if configuration.quorum.witness is None:
            return self._settings is None and not self._retirement.is_pending
        return record is None or set(record.nodes) == set(configuration.voter_keys.values())

    @property
    def _is_voter(self) -> bool:
        return self._context.configuration.local.quorum_votes > 0

    @property
    def _peer(self) -> NodeId:
        """The id of the other node of this two-node cluster, ignoring nodes without votes; 0 if there is none."""
        # There is no other voter while a node is being replaced.
        return next((each for each in self._context.configuration.voter_keys if each != self._context.nodeid), 0)

    @property
    def _peer_daemon(self) -> bytes:
        return self._states[self._peer].daemon if self._peer in self._states else b""

    @property
    def _ring_seq(self) -> int:
        return 0 if self._context.membership is None else self._context.membership.ring.seq

    @property
    def _is_suspended(self) -> bool:
        return suspends_witness(self._changes.accepted, self._peer)

    @property
    def _lease_ends_at(self) -> float:
        return self._core.detector.lease.held_until().get(self._peer, -inf)

    @property
    def _timeout_s(self) -> float:
        return self._core.detector.timing.timeout_s

    @property
    def _lead_s(self) -> float:
        # In a healthy ring, more than the failure timeout is always left of the lease.
        return min(self.exchange.round_trip_s + CLAIM_MARGIN_S, 0.7 * self._timeout_s)

    def _stake(self) -> Stake:
        """Return what this node has at stake; nothing if it could not use the vote."""
        now = self._context.now
        if self._context.barred or self._is_suspended or self._witness_has_newer_config():
            return Stake.NONE
        runner_is_alive = now < self._runner_heard_at + max(REPORT_VALID_S, self._timeout_s)
        if runner_is_alive and self._runner_stake is not Stake.NONE:
            return self._runner_stake
        return Stake.LOCKS if self._replica.has_locks(now) else Stake.NONE

    def _poll_interval_s(self) -> float:
        # The holder has nothing to reserve, and each of its polls can cost the witness a disk write.
        if self._stake() >= Stake.OWNER and not self.exchange.holds:
            return min(POLL_INTERVAL_S, self._timeout_s / POLLS_PER_TIMEOUT)
        return POLL_INTERVAL_S

    def _with_preference(self, request: Request) -> Request:
        """Add what the witness needs to choose between two running nodes (WIT-14)."""
        stake = self._stake()
        # If this node dies now, the reservation has ended by the time that the other one must claim.
        reserve_s = self._timeout_s - self._lead_s
        if stake >= Stake.OWNER:
            # With a distant witness, that would not last until the next poll.
            reserve_s = max(reserve_s, self._poll_interval_s() + self._lead_s)
        yields = self._need.may_yield(self._context.now, self._timeout_s) and not self._expects_departure
        return replace(request, stake=stake.value, reserve_ms=int(1000 * reserve_s), yields=yields)

    def _claim_at(self) -> float:
        """Return when this node must request the witness's vote in order to keep quorum without the other node."""
        if self._peer in self._core.membership.failed:
            return -inf
        lead_s = self._lead_s
        if self._stake() is not Stake.NONE:
            lead_s += min(HEAD_START_S, 0.3 * self._timeout_s)
        return self._lease_ends_at - lead_s

    def _shared_version(self) -> int:
        """Return the config_version that both nodes of a two-node cluster have on disk.

        Return 0 if their versions differ or a change is in progress.
        """
        state, own = self._states.get(self._peer), self._changes.stored_version
        return own if state is not None and state.stored_version == own and not self._host.between_rings else 0

    def _describe(self) -> tuple[str, str]:
        if self._standing.has_given_up:
            return "refused", self._context.barred
        version = self._changes.current().version
        is_new_voter = self._context.now < self._introduced_by
        return report.describe(
            self._context, self.exchange, self._peer, version, suspended=self._is_suspended, is_new_voter=is_new_voter
        )

    # Decisions

    def review_soon(self) -> None:
        """Schedule a call to `review`, which decides whether to request or release the witness's vote.

        The call runs after the current event has been handled. Use this from ring and service code, which a direct call
        to `review` could re-enter.
        """
        if self.exchange.witness:
            self._context.timers.set(_TIMER, self._context.now, self.review)

    def review(self) -> None:
        """Request the witness's vote if this node needs it, or release the vote if it is no longer needed.

        Also update the quorum calculation, and announce any change to the other members.
        """
        context, settings = self._context, self._context.configuration.quorum.witness
        ident = b"" if settings is None else settings.ident
        if ident != self.exchange.witness:
            version = context.configuration.config_version
            notice = self._with_removal(Request(self.exchange.witness, 0, Action.RETIRE, 0, (), version))
            self._use_witness(ident)
            self._former_voters = {}
            if self._settings is not None:
                notice = replace(notice, serial=next(self._serials), daemon=self._standing.daemon)
                self._retirement.begin(self._settings, notice)
        self._settings = settings
        self._introduced_by = min(self._introduced_by, context.now + INTRODUCTION_S) if self._is_voter else inf
        if self._standing.has_given_up:
            self.exchange.holds = False
            self._end_takeover(context.barred)
        if settings is None or not self._is_voter or context.stopping or self._standing.has_given_up:
            self._update_vote()
            return
        exchange = self.exchange
        if self._peer in self._states:
            exchange.revoked(self._states[self._peer].revoked_at)
        if exchange.pending is not None and context.now >= exchange.deadline:
            self._mark_unreachable(f"no reply within {ANSWER_TIMEOUT_S:g} s")
        claim_at = self._claim_at()
        is_cut_off = context.now >= claim_at
        store_wants_vote = self._replica.wants_vote(context.now)
        self._need.update(context.now, self._lease_ends_at, store_wants_vote=store_wants_vote, is_cut_off=is_cut_off)
        exchange.poll_interval_s = self._poll_interval_s()
        wanted = replace(self._request(self._next_action()), peer_daemon=self._peer_daemon)
        request = exchange.begin(self._with_preference(self._with_removal(wanted)), context.now)
        context.timers.set(_TIMER, min(exchange.deadline, inf if is_cut_off else claim_at), self.review)
        # The vote must stop counting before a release is sent.
        self._update_vote()
        if request is not None:
            context.emit(AskWitness(settings, request))
        self._announce()
        self._log_state()

    def _next_action(self) -> Action:
        exchange, now = self.exchange, self._context.now
        if self._context.barred and not exchange.is_refused:
            return Action.POLL
        if self._takeover_done is not None:
            return Action.TAKEOVER
        if self._context.membership is None or self._is_suspended or self._context.barred:
            return Action.POLL
        for_files = self._replica.wants_vote(now)
        # A partition stops the store early too. The witness compares stakes only while it sees the other node.
        may_claim_early = exchange.sees_peer or self._need.is_store_fault or self._stake() >= Stake.OWNER
        files_need_vote = for_files and (may_claim_early or exchange.is_recorded_holder)
        needed = files_need_vote or self._expects_departure or now >= self._claim_at()
        if (exchange.is_recorded_holder or self._witness_has_newer_config()) and not needed and self._may_release():
            return Action.RELEASE
        if exchange.holds:
            assert exchange.record is not None
            return Action.CLAIM if for_files and not exchange.record.files_alone else Action.POLL
        return Action.CLAIM if needed or exchange.is_recorded_holder else Action.POLL

    def _witness_has_newer_config(self) -> bool:
        """Return whether the witness (tie-breaking server) has recorded a newer config_version than this node has.

        Always False while either node holds the witness's vote.
        """
        record = self.exchange.record
        # True can trigger a RELEASE request, which must not be sent for a vote that the peer holds.
        return record is not None and not record.holder and record.config_version > self._changes.current().version

    def _may_release(self) -> bool:
        """Return whether this node may hand the tie-breaking vote back to the witness.

        The witness must be reachable. Both nodes must be able to vote, and must have the same corosync.conf and shared
        files.
        """
        votes_count = self._core.detector.lease.withheld.isdisjoint((self._context.nodeid, self._peer))
        up_to_date = self._shared_version() > 0 and self._replica.permits_release
        return votes_count and up_to_date and self.exchange.is_usable

    def _request(self, action: Action) -> Request:
        exchange, now = self.exchange, self._context.now
        if action in (Action.CLAIM, Action.TAKEOVER):
            version, files = self._changes.current().version, self._replica.is_registered(now)
            return Request(exchange.witness, 0, action, 0, config_version=version, files_alone=files)
        version = self._changes.stored_version if exchange.holds else self._shared_version()
        nodes = tuple(self._context.configuration.voter_keys.values())
        return Request(exchange.witness, 0, action, 0, nodes, version, *self._replica.position(now))

    def _with_removal(self, request: Request) -> Request:
        """Add a removed voting node to `request`, if there is one that the witness has not recorded yet."""
        configuration, record = self._context.configuration, self.exchange.record
        self._former_voters |= dict.fromkeys((*configuration.voter_keys.values(), *(record.nodes if record else ())))
        known = {node.public_key for node in configuration.nodes} | set(record.removed if record else ())
        gone = [key for key in self._former_voters if key not in known]
        if not gone:
            return request
        versions = (
            *(each.version for each in configuration.removed),
            *(each.replaced_in for each in configuration.nodes),
        )
        return replace(request, removed=gone[-1], removed_in=max(versions))

    def _update_vote(self) -> None:
        holder = self._holder() if self.exchange.witness else 0
        if holder != self._counted:
            self._counted = holder
            self._count_vote(holder)

    def _holder(self) -> NodeId:
        """Return the id of the member that has the witness's vote in this node's quorum calculation; 0 if none has."""
        context = self._context
        if self._core.detector.lease.forfeited:
            return 0
        if self._is_voter:
            return context.nodeid if self.exchange.holds and not self._is_suspended else 0
        # A member without a vote can rely on the holder's announcement only in a ring in which it cannot release.
        voters = [nodeid for nodeid in context.configuration.voter_keys if context.in_ring(nodeid)]
        state = self._states.get(voters[0]) if len(voters) == 1 else None
        return voters[0] if state is not None and state.holds else 0

    def _announce(self) -> None:
        holds = self._counted == self._context.nodeid
        state = PeerState(
            self._ring_seq, self._changes.stored_version, self.exchange.peer_revoked_at, holds, self._standing.daemon
        )
        if state != self._announced and len(self._context.members) > 1 and not self._context.synchronizing:
            body = state.encode()
            header = encode_service_header(ServiceId.WITNESS, STATE_FUNCTION, SERVICE_HEADER_SIZE + len(body))
            if self._host.multicast(header + body):
                self._announced = state

    def _log_state(self) -> None:
        state, message = self._describe()
        if state not in (self._logged, "connecting"):
            self._logged = state
            self._host.log("warning" if state in ("unreachable", "unknown", "stale", "refused") else "notice", message)
