"""The replication protocol of the shared files.

The replicas form a cpg group, so they receive messages and membership changes in the same total order. Each change of
membership or quorum starts a *round*, with these steps:

1. Every replica reports its state (`Hello`).
2. Every replica promises never to return to an earlier epoch (`Promised`). An epoch is like a Paxos ballot number.
3. All replicas continue from the newest reported state, and apply operations until the next round begins.

Each round needs a majority of the replicas, and a write is acknowledged only when a majority has it on disk. Any two
majorities overlap, so no acknowledged write is lost, and there is no split brain.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from math import inf
from typing import Final

from totemd import releases
from totemd.errors import BadPacket
from totemd.files.core.effects import (
    Announce,
    Effect,
    LogMessage,
    OperationRecord,
    Promise,
    SaveConflictCopies,
    Send,
    Store,
)
from totemd.files.core.entry import PRIVATE
from totemd.files.core.errors import FileError
from totemd.files.core.fragments import Reassembler, only_part, split
from totemd.files.core.kept_marks import as_delivered
from totemd.files.core.leased_files import FILES_PER_LEASE_MAX
from totemd.files.core.leases import Leases
from totemd.files.core.marks import Marks, damaged_among
from totemd.files.core.messages import (
    PROTOCOL,
    ROUND_BYTES,
    Begin,
    CaughtUp,
    CommitPoint,
    Hello,
    LogDigest,
    LogEntries,
    Member,
    Message,
    Poll,
    Portion,
    Position,
    Progress,
    Promised,
    Promises,
    RoundRequest,
    Slow,
    Submitted,
    Summary,
    Values,
    decode_message,
    encode_message,
    encode_submitted,
)
from totemd.files.core.notes import Notes
from totemd.files.core.operation_bytes import checked_operation, decode_operation
from totemd.files.core.operations import STEPS_MAX, Change, Operation, RemoveReplica
from totemd.files.core.pending import ANYONE, WINDOW_BYTES, PendingOperations, Writer
from totemd.files.core.reads.committed import CommittedView, Scope
from totemd.files.core.reads.waiting import Reads
from totemd.files.core.replica_set import counted_nodes, describe, next_change, nodes_of
from totemd.files.core.round import (
    FEW_STORES,
    OVERRIDABLE,
    REASONS,
    WITNESSED_REPLICAS,
    Decision,
    Peer,
    combines_answers,
    decide,
    explain,
    outdated_among,
    upgrade_advice,
)
from totemd.files.core.round_starts import JoinWave, PromiseRelay, RingDelay
from totemd.files.core.rules import NEWEST_RULES
from totemd.files.core.state import Outcome, State, Stored
from totemd.files.core.state_transfer import DeliveredOperation, Transfers
from totemd.files.core.steps import MakeDirectory
from totemd.files.core.witness import VOTE_WAIT_S, WitnessVote
from totemd.files.core.writes.collecting import CombinedProgress
from totemd.files.core.writes.commits import Commits
from totemd.files.core.writes.phases import (
    APART,
    COMPARING,
    CURRENT,
    FETCHING,
    PROMISING,
    REJOINING,
    SUCCESSORS,
    WAITING,
    Phase,
)
from totemd.files.core.writes.portions import Portions
from totemd.files.core.writes.progress import ProgressReports
from totemd.record import record
from totemd.wire.epochs import EXACT_MAX, beyond_lost, clock_problem, epoch_end, range_warning
from totemd.wire.replicas import ReplicaSet
from totemd.wire.witness import StoreView

# After the timeout, a node asks again and leaves out the silent replicas. Each node multiplies the timeout by its
# position in the member list, so that the nodes do not all ask at once.
ROUND_TIMEOUT_S: Final = 1.0
"""Seconds to wait for all replicas to report their state after a membership change."""

TRANSFER_TIMEOUT_S: Final = 5.0
"""Seconds without state transfer messages after which a replica that is catching up asks to restart the transfer."""

# A stalled process reads its queued messages before it handles timeouts. Otherwise it would declare replicas
# unresponsive whose replies have already arrived.
STALL_S: Final = 0.25
"""If a timer fires more than this many seconds late, this process assumes that it was stalled."""

STALL_GRACE_S: Final = 0.1
"""After this process has stalled, its timeouts are suspended for this many seconds so that it can read its backlog."""

SWEEP_INTERVAL_S: Final = 0.03
"""How often a slice of removed entries is freed, unless a state transfer waits for that."""

OPERATION_VERSIONS_MAX: Final = max(STEPS_MAX, 1 + FILES_PER_LEASE_MAX)
"""The most versions that one operation can take."""


@record
class Identity:
    """The ids of one replica of the shared files and of its node.

    `life` is a random id that is new at each process start. `copy` is the replica's permanent id.
    """

    life: bytes
    copy: bytes
    nodeid: int
    name: str


class Replica:
    """The replication state machine for this node's copy of the shared files.

    It does no IO itself, but passes IO requests to the callback `emit`.
    """

    # The constructor's `store` is the file system's id and `promised` the highest replication epoch accepted so far,
    # both as read from disk. `now` is monotonic time. `wall_ns` returns wall-clock time, for display and for
    # the versions after a recovery.

    def __init__(
        self,
        identity: Identity,
        state: State,
        *,
        store: bytes = b"",
        promised: int = 0,
        emit: Callable[[Effect], None],
        randbytes: Callable[[int], bytes],
        wall_ns: Callable[[], int],
        now: float,
        committed_view: CommittedView | None = None,
    ) -> None:
        self.identity = identity
        self.state = state
        self.notes = Notes(identity.nodeid, self._send, wall_ns)
        self.store = store
        """The unique id that the replicated file system got at its creation; empty if this node has none yet."""
        self.phase = APART
        self.reason = "apart"
        """A code for why writes are blocked, such as "no_quorum"; empty while writes are possible."""
        self.founds = False
        """Whether the operator has made this node the founder, which creates the file system if no node has it yet."""
        # Cleared once the request has gone out to the connected replicas in this node's `Hello`.
        self._accepts_loss = False
        """Whether the operator has chosen to continue without the missing replicas, losing writes that only they
        had.
        """
        self.quorate = False
        self.present: frozenset[bytes] = frozenset()
        """The ids of the replicas that reported their state in the last round."""
        self.damaged: frozenset[bytes] = frozenset()
        """The ids of the connected replicas that have lost writes from their disks and have not caught up yet."""
        self.marks = Marks()
        self.witness = WitnessVote(identity.life)
        self.release = releases.UNKNOWN
        """The oldest release among the stores that take part in this round, which decides what they may send."""
        self.outdated: dict[Member, str] = {}
        """The node name of each store in the group that is too old. While one answers, writes are blocked."""
        self.wants_private = False
        """Whether this node should create /private, the root-only directory of the shared files, if it is missing.

        This is checked whenever replication starts or resumes.
        """
        self.now = now
        self._emit = emit
        self._randbytes = randbytes
        self._wall_ns = wall_ns
        self._promised = promised
        self._listed: frozenset[int] = frozenset()
        self._without_votes: frozenset[int] = frozenset()
        self._reassembler = Reassembler()
        self._members: tuple[Member, ...] = ()
        self._me: Member = (identity.nodeid, 0)
        self._excluded: frozenset[Member] = frozenset()
        """The stores in the group that the last round left out, because they were late or had no quorum."""
        self._returning: set[Member] = set()
        """Those of them that have asked for a round since."""
        self._delay = RingDelay()
        self._round = b""
        self._awaited: frozenset[Member] = frozenset()
        self._peers: dict[Member, Peer] = {}
        """The reported state of each totemd-files process that takes part in replication, including this one."""
        self._decision: Decision | None = None
        self.transfers = Transfers(state, self._send)
        self.pending = PendingOperations(emit)
        self.leases = Leases(identity.life, emit)
        self.reads = Reads(state, committed_view or CommittedView(state), emit, self._may_use_vote)
        self._commits = Commits(identity.copy, state, self.reads, self.pending, self._may_use_vote)
        self._progress = ProgressReports(state, self.reads, emit)
        self._combined: CombinedProgress | None = None
        """Reports in place of `_progress`, in an open round that combines the answers."""
        self._relay = PromiseRelay(b"", emit)
        self._wave = JoinWave()
        self._begin_at = inf
        """When this store begins the round that it has put off."""
        self._begin_without: frozenset[Member] = frozenset()
        self._former_lives: frozenset[bytes] = frozenset()
        """The stores that were up to date in the last round in which this one was."""
        self._round_deadline = inf
        self._transfer_deadline = inf
        self._sweep_at = -inf
        self._stall_grace_until = -inf
        # The check is skipped while the list has this version. A change of membership or nodelist resets this to -1.
        self._replica_set_checked = -1
        """A cache that avoids rechecking whether the list of replicas that vote on writes needs additions or removals.

        It holds the list's version number from the last check that found nothing to do, or -1 to force a check.
        """
        self._begin_in_flight = False
        """Whether this node has multicast a `Begin` that the ring has not delivered back to it yet."""
        self._portions = Portions()

    # Queries

    @property
    def committed(self) -> int:
        """The newest file system version that a majority of the replicas is known to have on disk."""
        return self._commits.version

    @property
    def members(self) -> tuple[Member, ...]:
        """The totemd-files processes that are currently in the process group `totemd.files`."""
        return self._members

    @property
    def reason_text(self) -> str:
        """Why writes are blocked, and what to do about it; empty while writes are possible."""
        if self.reason == "upgrade" and self.outdated:
            return upgrade_advice(self.outdated.values())
        return explain(self.reason, all_present=self.present.issuperset(self.state.copies))

    @property
    def behind(self) -> bool:
        """Whether this replica is out of date and is fetching the current state from another one."""
        return self.phase is FETCHING or self.phase is REJOINING

    @property
    def is_up_to_date(self) -> bool:
        """Whether this replica takes part in a round, and shows all that was committed before that round."""
        return self.phase is CURRENT and self.reads.shows_earlier_rounds

    @property
    def is_damaged(self) -> bool:
        """Whether this replica has lost writes, and has not caught up since."""
        return self.state.version < self.marks.of(self.identity.copy)

    @property
    def _is_replicating(self) -> bool:
        return self.phase is CURRENT or self.behind

    @property
    def _is_blocked(self) -> bool:
        """Whether operations are refused, rather than sent or queued for the next round."""
        return self.reason not in ("", "comparing")

    @property
    def _is_leader(self) -> bool:
        """Whether this node maintains the list of replicas that count towards a write majority.

        The job falls to the lowest node id among the replicas that are up to date and responsive.
        """
        eligible = [member for member, peer in self._peers.items() if peer.is_awaited]
        if any(peer.hello.witness.covers for peer in self._peers.values()):
            # A new disk cannot get the witness's vote, which is needed to remove its predecessor.
            eligible = [member for member in eligible if self._peers[member].hello.copy in self.state.copies]
        return self.phase is CURRENT and self._me == min(eligible, default=None)

    def awaits(self, member: Member) -> bool:
        """Return whether the replica `member` must apply a file write before the writing client gets its reply."""
        peer = self._peers.get(member)
        return peer is not None and peer.is_awaited

    def nodeid_of(self, life: bytes) -> int:
        """Return the id of the node whose store has the incarnation `life`; 0 if that store is gone."""
        return next((member[0] for member, peer in self._peers.items() if peer.hello.life == life), 0)

    def counts(self, message: Send) -> bool:
        """Return whether a queued message should still be sent. Most become obsolete when their round ends."""
        return message.round in (b"", self._round)

    def replica_set(self) -> ReplicaSet:
        """Describe the replicas for the daemon, which lets a node depart only if the files can do without it."""
        state = self.state
        if self.phase is not CURRENT:
            return ReplicaSet(
                counted_nodes(state),
                outdated=nodes_of(self.outdated),
                is_blocked=self._is_blocked,
                is_uninitialized=self.reason == "no_store",
            )
        is_due = next_change(state, self._peers, self._listed, self._without_votes) is not None
        is_settled = self.committed >= state.copies_since and not is_due
        return describe(state, self._peers, is_settled=is_settled)

    # Inputs

    def view(self, me: Member, members: Collection[Member], now: float) -> None:
        """Handle a membership change of the replicas' group, which ends the round. `me` is this process."""
        self.now = now
        self._reassembler.keep(self._members, members)
        self._wave.members_changed(frozenset(self._members), frozenset(members), now)
        self._begin_at = inf
        self._me, self._members = me, tuple(sorted(members))
        self.leases.set_members(members)
        self.outdated = {member: name for member, name in self.outdated.items() if member in members}
        self._excluded = frozenset()
        self._returning.clear()
        self._delay = RingDelay()
        self._begin_in_flight = self._accepts_loss = False
        self._end_round("comparing")
        if me not in members:
            self._become(APART, "apart")
        elif me == self._members[0]:
            self._start_round_soon(frozenset())
        else:
            self._arm_round_timer()
        self.notes.view(me, members)
        if len(members) <= FEW_STORES:
            self.notes.synchronize()

    def handle_transitional(self, left: Collection[int], now: float) -> None:
        """Handle a transitional configuration: suspend replication if any departed node (in `left`) ran a replica."""
        # Some messages from the departed nodes may be missing. Operations that are delivered before the next group
        # membership are therefore ignored, so that no replica applies a sequence of operations with gaps.
        self.now = now
        if any(nodeid in left for nodeid, _ in self._members):
            self._end_round("comparing")

    def apart(self, now: float) -> None:
        """Handle losing the connection to the local totemd: suspend replication and fail the pending operations."""
        self.quorate = False
        self.witness = WitnessVote(self.identity.life)
        self.view(self._me, (), now)
        self._fail(REASONS["apart"])

    def set_quorate(self, quorate: bool, now: float) -> None:
        """Tell this replica of the shared files whether its node has quorum.

        Without quorum, the replica applies no file or lock operations, whichever node sent them.
        """
        self.now = now
        if quorate == self.quorate:
            return
        self.quorate, self._accepts_loss = quorate, False
        if self._me in self._members:
            self._end_round("comparing")
            self._request_round()
        if not quorate:
            self._fail("the cluster has no quorum")

    def set_listed(self, nodeids: Collection[int], now: float) -> None:
        """Record which node ids are in the nodelist. Replicas on unlisted nodes stop counting towards a write
        majority.
        """
        self.now = now
        self._listed, self._replica_set_checked = frozenset(nodeids), -1
        if self.reason == "no_store":
            self._request_round()
        self._update_replica_set()

    def set_without_votes(self, nodeids: Collection[int], now: float) -> None:
        """Record which nodes have no quorum vote. Their replicas stop counting towards a write majority."""
        self.now = now
        nodeid = self.identity.nodeid
        is_news = (nodeid in nodeids) != (nodeid in self._without_votes)
        self._without_votes, self._replica_set_checked = frozenset(nodeids), -1
        if is_news and self._me in self._members:
            # The next `Hello` announces it.
            self._request_round()
        self._update_replica_set()

    def ask_about_witness(self, now: float) -> None:
        """Ask totemd whether the cluster has a witness. Call this after connecting, and after configuration changes."""
        self.now = now
        self.witness.report_soon(now)
        self._report_to_witness()

    def witness_replied(self, reply: StoreView, now: float) -> None:
        """Handle totemd's report on the witness.

        This replica may accept writes without the other node only while this node has the witness's vote.
        """
        self.now = now
        before = self.witness.view
        self.witness.replied(reply, self.store, now)
        view = self.witness.view
        if view.has_vote and not before.has_vote:
            self._emit(LogMessage("notice", "continuing with the witness's vote: writes are saved on this node only"))
        is_stale = self.phase is CURRENT and self.state.version < view.floor
        lost_vote = before.has_vote and not view.has_vote
        affects_round = not self._is_replicating or view.ident != before.ident or lost_vote or is_stale
        if view != before and affects_round and self._me in self._members:
            self._request_round()
        elif self.reason == "comparing" and self.witness.blocked_since + VOTE_WAIT_S <= now:
            self.reason = "no_witness_vote"
            self._fail(self.reason_text)
        elif view.has_vote:
            self._commit()

    def _report_to_witness(self) -> None:
        witness = self.witness
        if witness.deadline <= self.now:
            had_vote = witness.view.has_vote
            self._emit(witness.report(self._me, self._peers, self.store, self.state, self.committed, self.now))
            if had_vote and not witness.view.has_vote:
                self._emit(LogMessage("notice", "the other replica has caught up: writes are saved on both nodes"))

    def received(self, sender: Member, data: bytes, now: float) -> None:
        """Handle a member's multicast, delivered in total order. Raise BadPacket if it is malformed."""
        self.now = now
        reassembled = self._reassembler.take(sender, data) if sender in self._members else None
        if reassembled is None:
            return
        message = decode_message(reassembled)
        if isinstance(message, (Hello, RoundRequest)):
            self._note_round_traffic(sender, message)
        if isinstance(message, (LogEntries, LogDigest, Values)):
            self.notes.received(sender, message)
        elif isinstance(message, Begin):
            self._on_begin(message)
        elif isinstance(message, RoundRequest):
            if self._me == self._coordinator():
                self._start_round_soon(self._excluded - {sender})
        elif message.round == self._round and sender in self._awaited:
            self._on_round_message(sender, message)

    def whispered(self, sender: Member, data: bytes, now: float) -> None:
        """Handle a unicast in which another replica acknowledges writes. Raise BadPacket if it is malformed.

        Unicasts are not totally ordered and can arrive late. Any that were sent before the replicas last resynchronized
        are ignored.
        """
        self.now = now
        message = decode_message(only_part(data))
        if isinstance(message, Promised) and message.round == self._round and sender in self._awaited:
            self._relay.heard(sender, self._decision, self._peers)
        peer = self._peers.get(sender)
        if peer is None or not self._is_replicating:
            return
        if isinstance(message, Progress) and message.round == self._round:
            self._on_progress(sender, peer, message)
        elif isinstance(message, Poll) and message.round == self._round:
            self.reads.polled(sender, message, self.committed, by_multicast=False)
        elif isinstance(message, Position) and message.round == self._round:
            self._on_position(sender, peer, message)

    def read(self, scope: Scope, now: float, timeout_s: float | None = None) -> int:
        """Return 0 if a read can be answered from the committed view now, or else the number of its `ReadReady`.

        With `timeout_s` the read is consistent, and raises FileError if no round can begin.
        """
        self.now = now
        if timeout_s is None:
            return 0 if self._is_blocked else self.reads.add_plain(scope, now)
        if self._is_blocked:
            raise FileError("no_quorum", self.reason_text)
        return self.reads.add_consistent(scope, now, timeout_s)

    def submit(
        self,
        operation: Operation,
        now: float,
        timeout_s: float,
        writer: Writer = ANYONE,
        numbered: Callable[[int], None] | None = None,
        *,
        is_good: bool = False,
    ) -> int:
        """Submit a file or lock operation for replication, and return the ticket that its `Answer` will have.

        Raise FileError if it cannot be submitted now, for example without quorum. Pass `is_good` if the operation's
        fields were already validated. `numbered` gets its number before it is sent.
        """
        self.now = now
        if self._is_blocked:
            raise FileError("no_quorum", self.reason_text)
        if isinstance(operation, RemoveReplica):
            if self.witness.view.ident and len(self.state.copies) == WITNESSED_REPLICAS:
                raise FileError(
                    "invalid",
                    "cannot remove either of the two replicas in a cluster with a witness. The node that has the "
                    "witness's vote can write without the other. If a node returns with a new disk, its new replica "
                    "replaces the old one automatically",
                )
            if self.committed < self.state.copies_since:
                raise FileError(
                    "busy", "cannot remove the replica while another replica is being added or removed: try again"
                )
            operation = RemoveReplica(operation.copy, self.state.copies_since)
        encoded, operation = checked_operation(operation, is_good=is_good)
        ticket = self.pending.add(encoded, operation, now + timeout_s, writer, numbered)
        self._send_operations()
        return ticket

    def force_writable(self, now: float, version: int = 0) -> None:
        """Resume writes with only the connected replicas, even without a majority, on the operator's request.

        Writes that only the absent replicas had are lost. This is allowed only while missing or damaged replicas block
        writes; otherwise FileError is raised. New versions are also above `version`. If all connected stores are
        empty, they start a new file system.
        """
        self.now = now
        if self.reason not in OVERRIDABLE and self.reason != "no_store":
            current_state = self.reason_text or "no recovery is needed, as a majority of the replicas is present"
            raise FileError(
                "invalid",
                "replicas can be declared lost only if writes are blocked by missing or damaged replicas; "
                f"current state: {current_state}",
            )
        self._accepts_loss = True
        self._skip_lost_versions(version, 0)

    def continue_above(self, version: int, time_ns: int, now: float) -> None:
        """Begin an epoch above all versions that a lost state of this file system can have reached.

        `version` and `time_ns` describe a backup, whose file system counts as lost too; 0 without one.
        Raise FileError if writes are blocked.
        """
        self.now = now
        if self._is_blocked:
            raise FileError("no_quorum", self.reason_text)
        self._skip_lost_versions(version, time_ns)

    def _skip_lost_versions(self, version: int, time_ns: int) -> None:
        """Raise this replica's promise, so that the next round begins above it (FIL-33)."""
        self._end_round("comparing")
        wall_ns = self._wall_ns()
        last_write_ns = time_ns or max([entry.mtime_ns for entry in self.state.tree.entries()], default=0)
        own = max(self._promised, self.witness.view.floor, *[mark for _, mark in self.marks.items()])
        self._promised = max([beyond_lost(known, wall_ns, last_write_ns) for known in (own, version)])
        self._warn(clock_problem(wall_ns, last_write_ns))
        text = f"fencing tokens continue above {self._promised}, which is {100 * self._promised // EXACT_MAX} % of 2^53"
        self._emit(LogMessage("notice", text))
        self._request_round()

    def _warn(self, text: str) -> None:
        """Write `text`, unless it is empty, to the local log and the cluster's."""
        if text:
            self._emit(LogMessage("warning", text))
            self.notes.say("warning", text)

    def stored(self, version: int, now: float) -> None:
        """Record that this replica's disk now has all file changes up to the file system version `version`."""
        self.now = now
        self._progress.saved(version, now)
        if self._combined is not None and self.phase is CURRENT:
            self._peers[self._me].stored = self._progress.stored
            self._combined.saved(now)
        self._commit()

    def send_waiting(self, now: float) -> None:
        """Send the operations that have waited for this node's disk, or behind others that were dropped."""
        self.now = now
        self._send_operations()

    def promised(self, epoch: int, now: float) -> None:
        """Tell the other replicas that this one has promised `epoch`. Call this once the promise is on disk."""
        self.now = now
        if self._decision is None or epoch != self._decision.epoch:
            return
        if not combines_answers(self._peers):
            self._send(Promised(self._round))
        elif self.phase is PROMISING:
            self._relay.promise(self._me, self._decision, self._peers, now)

    # Time

    def next_deadline(self) -> float:
        """Return when `handle_timer` must next be called."""
        return max(self._stall_grace_until, self._first_deadline())

    def _first_deadline(self) -> float:
        return min(
            self.pending.deadline,
            self.pending.gather_until,
            self._round_deadline,
            self._begin_at,
            self._relay.deadline,
            self._progress.deadline if self._combined is None else self._combined.deadline,
            self._transfer_deadline,
            self.witness.deadline,
            self.reads.deadline,
            self.leases.next_deadline(),
            inf if self.state.tree.is_swept else max(self.now, self._sweep_at),
            self.now if self.transfers.has_work else inf,
        )

    def handle_timer(self, now: float) -> None:
        """Run the replica's due timers: delayed acknowledgements, protocol and request timeouts, and lock expiries."""
        self.now = now
        deadline = self._first_deadline()
        if deadline + STALL_S < now and self._stall_grace_until < deadline:
            self._stall_grace_until = now + STALL_GRACE_S
            return
        if not self.state.tree.is_swept and self._sweep_at <= now:
            self._sweep_at = now if self.transfers.source or self.transfers.receiver else now + SWEEP_INTERVAL_S
            self.state.tree.sweep(self.state.tree.slice_entries)
        if self.transfers.has_work:
            # Damage has been logged, and the transfer's timeout asks for another round.
            with suppress(BadPacket):
                self._continue_transfer(None)
        self._progress.handle_timer(now)
        if self._combined is not None and self._combined.deadline <= now:
            self._combined.handle_timer(now)
        if self._relay.deadline <= now:
            self._relay.deadline = inf
            self._send(Promised(self._round))
        if self._begin_at <= now:
            self._start_round(self._begin_without)
        if self._round_deadline <= now:
            self._on_round_timeout()
        if self._transfer_deadline <= now:
            self._transfer_deadline = now + TRANSFER_TIMEOUT_S
            self._request_round()
        self._report_to_witness()
        if self.reads.deadline <= now:
            self.reads.handle_timer(now)
        for expired in self.leases.take_expired(now):
            self._submit_internal(expired)
        if self.pending.gather_until <= now:
            self._send_operations()
            self.pending.gather_until = inf
        if self.pending.deadline <= now:
            late = self.pending.check_timeouts(now)
            if self._combined is None:
                self._report_slow_members(late)
            self._send_operations()

    def _report_slow_members(self, version: int) -> None:
        for member, peer in self._peers.items():
            if peer.is_awaited and peer.applied < version and member != self._me:
                self._send(Slow(self._round, member))

    # Rounds

    def _become(self, phase: Phase, reason: str) -> None:
        """Enter a phase, once the state that belongs to it has been set up."""
        assert phase in SUCCESSORS[self.phase], (self.phase, phase)
        self.phase, self.reason = phase, reason
        assert self._is_replicating == (reason == "")
        assert (phase in (APART, WAITING)) == (self._round == b"")
        assert (phase in (APART, WAITING, COMPARING)) == (self._decision is None)
        assert (phase is FETCHING) == (self.transfers.receiver is not None)
        assert (phase is CURRENT) == (self._me in self._peers and self._peers[self._me].synced)

    def _end_round(self, reason: str) -> None:
        """Block writes, and ignore incoming operations until the next round. Clients are told `reason`."""
        self._round = b""
        self._awaited = frozenset()
        self._peers = {}
        self._decision = None
        self.release = releases.UNKNOWN
        self.transfers.stop()
        self._become(WAITING, "no_quorum" if reason == "comparing" and not self.quorate else reason)
        self._round_deadline = self._transfer_deadline = inf
        self._progress.round_ended()
        self._combined = None
        self._relay.deadline = inf
        self._commits.round_ended()
        self.leases.round_ended()
        self.witness.round_ended()
        self._portions = Portions()
        self.pending.round_ended()
        self.reads.round_ended()

    def _fail(self, text: str) -> None:
        """End the operations and reads that wait for a round, because none can begin."""
        self.pending.fail("no_quorum", text)
        self.reads.fail(text)

    def _coordinator(self) -> Member:
        """Return the replica that starts the next round: the responsive one with the lowest node id."""
        return next((member for member in self._members if member not in self._excluded), self._me)

    def _request_round(self) -> None:
        """Ask all replicas to begin a round."""
        self._delay.sent(self.now)
        self._send(RoundRequest())
        self._arm_round_timer()

    def _note_round_traffic(self, sender: Member, message: Hello | RoundRequest) -> None:
        if sender == self._me:
            self._delay.delivered(self.now)
        if isinstance(message, RoundRequest) and sender in self._excluded:
            self._returning.add(sender)
        # More may be queued behind it. Others' requests do not count: they go on while the coordinator is silent.
        is_progress = sender == self._me or isinstance(message, Hello)
        if is_progress and self._round_deadline != inf:
            self._arm_round_timer()

    def _start_round_soon(self, without: frozenset[Member]) -> None:
        if self._begin_at != inf:
            self._begin_without &= without
        elif self.now < self._wave.next_round_at:
            self._begin_at = self._wave.next_round_at
            self._begin_without = without
        else:
            self._start_round(without)

    def _start_round(self, without: frozenset[Member]) -> None:
        self._begin_at = inf
        if not self._begin_in_flight:
            self._begin_in_flight = True
            self._send(Begin(self._randbytes(ROUND_BYTES), tuple(sorted(without - self._returning))))
        self._arm_round_timer()

    def _arm_round_timer(self) -> None:
        """Start the timer that keeps an unresponsive replica from blocking file writes after a membership change.

        Writes resume only when all replicas have reported their state. If the timer expires first, this node asks for
        the reports again, excluding the replicas that have not answered. Nodes with higher ids wait longer, so that
        they do not all ask at once.
        """
        passed_over: frozenset[Member] = frozenset() if self._me in self._excluded else self._excluded
        rank = sum(member <= self._me and member not in passed_over for member in self._members)
        self._round_deadline = self.now + ROUND_TIMEOUT_S * max(1, rank) + self._delay.allowance_s

    def _on_round_timeout(self) -> None:
        if self._delay.is_waiting(self.now):
            self._arm_round_timer()
            return
        silent = {self._coordinator()}
        if self._round:
            responsive = (member for member, peer in self._peers.items() if peer.hello.quorate)
            silent = set(self._awaited.difference(responsive))
        self._start_round(self._excluded.union(silent) - {self._me})

    def _on_begin(self, message: Begin) -> None:
        self._end_round("comparing")
        self._begin_in_flight = False
        self._begin_at = inf
        self._wave.began_at = self.now
        self.notes.synchronize()
        self._excluded = frozenset(message.without).intersection(self._members)
        self._returning &= self._excluded
        if self._me in self._excluded:
            # The others consider this member unresponsive or without quorum.
            if self.quorate:
                self._request_round()
            return
        self._round = message.round
        self._relay = PromiseRelay(message.round, self._emit)
        self._awaited = frozenset(self._members) - self._excluded
        self._become(COMPARING, self.reason)
        self._arm_round_timer()
        # The hello shows how long a small message takes.
        self.pending.pace.sent(0, self.now)
        self._delay.sent(self.now)
        state, identity = self.state, self.identity
        self._send(
            Hello(
                message.round,
                PROTOCOL,
                identity.life,
                identity.copy,
                identity.name,
                self.quorate,
                self.store,
                tuple(sorted(state.copies)),
                state.version,
                state.digest(),
                self._promised,
                len(self._listed),
                self.founds or self._accepts_loss,
                self._accepts_loss,
                releases.CURRENT,
                self.marks.items(),
                self.witness.view,
                identity.nodeid in self._without_votes,
            )
        )
        # The operator's request applied only to the replicas that are absent now.
        self._accepts_loss = False

    def _on_round_message(self, sender: Member, message: Message) -> None:
        """Pass a message of the current round to the handler of this phase. Other phases' messages are ignored."""
        peer = self._peers.get(sender)
        if self.phase is COMPARING:
            if isinstance(message, Hello):
                self._on_hello(sender, message)
        elif peer is None or isinstance(message, Hello):
            return
        elif isinstance(message, Promised):
            self._on_promises((sender,))
        elif isinstance(message, Promises):
            self._on_promises(message.members)
        elif self.phase is not PROMISING:
            self._on_replication_message(sender, peer, message)

    def _on_promises(self, members: tuple[Member, ...]) -> None:
        assert self._decision is not None
        for member in members:
            if member in self._peers:
                self._peers[member].promised = True
        if self.phase is PROMISING and self._decision.is_promised(self._peers):
            self._resume_replication(self._decision)

    def _on_hello(self, sender: Member, hello: Hello) -> None:
        if sender == self._me:
            self.pending.pace.delivered(self.now)
        self._peers[sender] = Peer(hello)
        self.leases.note_incarnation(sender, hello.life)
        if len(self._peers) == len(self._awaited):
            self._decide()

    def _on_replication_message(self, sender: Member, peer: Peer, message: Message) -> None:
        if isinstance(message, Submitted):
            self._on_operations(sender, peer, message)
        elif isinstance(message, Progress):
            if peer.slow:
                peer.slow, self._replica_set_checked = False, -1
            peer.lags = message.stored < message.applied and message.stored <= peer.stored
            self._on_progress(sender, peer, message)
        elif isinstance(message, Summary):
            self._on_summary(sender, message)
        elif isinstance(message, CommitPoint):
            self._adopt_commit_point(message.version, is_announced=True)
        elif isinstance(message, Poll):
            self.reads.polled(sender, message, self.committed, by_multicast=True)
        elif isinstance(message, Position):
            self._on_position(sender, peer, message)
        elif isinstance(message, Portion):
            self._portions.add(sender, message)
            if sender == self._me:
                self.pending.pace.delivered(self.now)
                self._send_operations()
        elif isinstance(message, Slow):
            self._mark_slow(message.member)
            self._acknowledge()
        elif isinstance(message, CaughtUp):
            self._on_caught_up(sender, peer)
        elif self._decision is not None and sender == self._decision.source:
            self._continue_transfer(message)
        else:
            self.transfers.receive(message, is_from_source=False)

    def _on_progress(self, sender: Member, peer: Peer, message: Progress) -> None:
        if self._combined is not None and message.applied:
            self._combined.heard()
        self._note_progress(sender, peer, message.applied, message.stored)
        self._commit()

    def _note_progress(self, member: Member, peer: Peer, applied: int, stored: int) -> None:
        # A member's own report is older than what it already knows about itself.
        if member != self._me:
            peer.applied = max(peer.applied, applied)
            peer.stored = max(peer.stored, stored)
            self.marks.raise_to(peer.hello.copy, stored)

    def _on_summary(self, sender: Member, summary: Summary) -> None:
        if self._combined is None or len(summary.standings) != len(self._peers):
            raise BadPacket("files message", text="a summary of the replicas' progress does not match the round")
        for member, standing in zip(self._peers, summary.standings, strict=True):
            self._note_progress(member, self._peers[member], standing.applied, standing.stored)
        for member in summary.slow:
            self._mark_slow(member)
        self._combined.summarized(sender, summary, self.now)
        self._adopt_commit_point(summary.committed, is_announced=True)
        self._commit()

    def _mark_slow(self, member: Member) -> None:
        peer = self._peers.get(member)
        if peer is None:
            return
        peer.slow = True
        if member == self._me and self.phase is CURRENT:
            self._multicast_progress()

    def _multicast_progress(self) -> None:
        if self._combined is None:
            self._progress.multicast()
        else:
            self._combined.multicast()

    def _on_position(self, sender: Member, peer: Peer, position: Position) -> None:
        self._on_progress(sender, peer, Progress(position.round, 0, position.stored))
        self._adopt_commit_point(position.committed, is_announced=False)
        self.reads.answered(sender, position, self.now)

    def _decide(self) -> None:
        """Decide from the replicas' state reports whether writes can resume, and which replica has the newest state."""
        # All replicas have reported by now. Every node has received the same reports, and so reaches the same decision.
        hellos = {member: peer.hello for member, peer in sorted(self._peers.items())}
        self._compare_marks(hellos)
        self.outdated = outdated_among(hellos)
        if self.outdated:
            self._emit(LogMessage("warning", upgrade_advice(self.outdated.values())))
        self.present = frozenset(hello.copy for hello in hellos.values())
        decision = decide(self._peers, self._round)
        if decision == "no_quorum" and self.quorate:
            # A member has not learned of the quorum yet. Either it asks for a new round when it does, or the next round
            # excludes it.
            self._arm_round_timer()
            return
        self._round_deadline = inf
        if decision == "no_witness_vote" and self.witness.view.covers and self.identity.copy in self.state.copies:
            # Writes stay queued while the daemon claims the vote.
            self._end_round("comparing")
            self.witness.blocked(self.now)
            return
        if isinstance(decision, str):
            # A recovery on this node then starts from the highest epoch that any survivor knows.
            self._promised = max(self._promised, *[peer.hello.promised for peer in self._peers.values()])
            self._end_round(decision)
            self._fail(self.reason_text)
            return
        if self._me not in decision.members:
            self._end_round("other_store")
            self._fail(REASONS["other_store"])
            return
        self._peers = {member: self._peers[member] for member in sorted(decision.members)}
        self.release = min(peer.hello.release for peer in self._peers.values())
        assert decision.epoch > self._promised
        if decision.founded is not None:
            self._save(self.state.found(decision.founded))
        self._decision = decision
        self._become(PROMISING, self.reason)
        self.store, self._promised = decision.store, decision.epoch
        self._emit(Promise(decision.epoch, decision.store))

    def _compare_marks(self, hellos: Mapping[Member, Hello]) -> None:
        """Find and log the replicas that have lost writes.

        The cluster keeps a high-water mark for each replica: the newest file system version that the replica has
        stored. A replica that now reports a version below its mark has lost writes.
        """
        was_damaged = self.is_damaged
        for hello in hellos.values():
            self.marks.merge(hello.marks)
        self.marks.keep_only({self.identity.copy, *self.state.copies})
        known, self.damaged = self.damaged, damaged_among(hellos)
        for (nodeid, _), hello in sorted(hellos.items()):
            if hello.copy in self.damaged - known and hello.copy != self.identity.copy:
                self._emit(LogMessage("warning", f"the replica of node {nodeid} has lost writes, and has to catch up"))
        if self.is_damaged and not was_damaged:
            self.report_damage(
                "another node reports that this replica once had newer data: was this node's disk rolled back?"
            )

    def report_damage(self, evidence: str) -> None:
        """Report in the local log and the cluster log that this replica has lost writes."""
        text = f"this replica is damaged, and does not count towards a majority until it has caught up; {evidence}"
        self._emit(LogMessage("error", text))
        self.notes.say("error", text)

    def _resume_replication(self, decision: Decision) -> None:
        """Resume replication after a majority of the replicas has agreed on the newest state.

        If this replica has that state, it sends its pending operations. Otherwise it starts a state transfer to catch
        up.
        """
        self.founds = False
        self._replica_set_checked = -1
        self._relay.deadline = inf
        if combines_answers(self._peers):
            self._combined = CombinedProgress(
                self._round, self._me, decision.source, self._peers, self.state, self.reads, self._commits, self._emit
            )
        self.pending.allowance_bytes = float(WINDOW_BYTES) if len(decision.synced) < len(self._peers) else inf
        for member, peer in self._peers.items():
            peer.synced = member in decision.synced
            if peer.synced:
                self.damaged -= {peer.hello.copy}
            peer.applied = decision.epoch if peer.synced else 0
        if decision.founded is not None:
            self._emit(LogMessage("notice", f"initialized the shared files with {len(decision.founded)} replicas"))
        if decision.left is not None:
            text = (
                f"an operator declared the absent file replicas lost: continuing with the {len(decision.left)} present"
            )
            self._emit(LogMessage("warning", text))
        if decision.gives_up_writes:
            # The lost replicas may have renewed a lock after its countdown began here.
            self.leases.fell_behind()
        if self._me == decision.source and self.state.version:
            self._warn(range_warning(self.state.version, decision.epoch, self._wall_ns()))
        if self._me in decision.synced:
            self.transfers.discard()
            incarnations = {peer.hello.life for peer in self._peers.values()}
            self._save(self.state.begin_epoch(decision.epoch, incarnations, decision.left))
            if self._me == decision.source and len(decision.synced) < len(self._peers):
                behind = [peer.hello.version for peer in self._peers.values() if not peer.synced]
                self.transfers.begin_sending(self._round, behind)
            self._begin_leases()
            self._become_current()
        else:
            self.leases.fell_behind()
            self.transfers.begin_receiving(self._round)
            self._become(FETCHING, "")
            self._transfer_deadline = self.now + TRANSFER_TIMEOUT_S

    def _begin_leases(self) -> None:
        later_s = ROUND_TIMEOUT_S * sorted(self._peers).index(self._me)
        lives = frozenset([peer.hello.life for peer in self._peers.values() if peer.synced])
        has_newcomer = len(lives & self._former_lives) < len(self._peers)
        self._former_lives = lives
        shares = has_newcomer or self._combined is None
        self.leases.begin(self._round, self.state.locks.all(), later_s, self.now, shares=shares)

    def _become_current(self) -> None:
        assert self._decision is not None
        has_caught_up = self.phase is REJOINING
        self._become(CURRENT, "")
        self._commits.begin(self._peers, self._decision.epoch)
        if self._combined is None:
            self._progress.begin(self._round, self._me, self._peers)
        else:
            self._combined.begin(self.now)
        if has_caught_up:
            self._multicast_progress()
        self._send_pending()
        self.reads.begin(self._round, self._me, self._peers, self._decision.epoch, self.now)

    # Operations

    def _send_operations(self) -> None:
        """Multicast the next batch of pending operations, unless a batch is in flight. Batching saves multicasts under
        load."""
        pending = self.pending
        if pending.pace.is_in_flight or not pending.has_unsent or self.phase is not CURRENT:
            return
        if pending.gathers(self.now):
            return
        portion = pending.send_portion(self.now) if pending.turns.is_turn_of_bulk else None
        if portion is not None:
            self._send(Portion(self._round, *portion))
        elif operations := pending.send(self.now, self.state.count):
            for part in split(*encode_submitted(Submitted(self._round, self._wall_ns(), operations))):
                self._emit(Send(part, self._round))

    def _send_pending(self) -> None:
        """Send or resend this node's pending file and lock operations when replication resumes.

        Skip those that were already applied. Fail an operation if it is too old to tell whether it was applied.
        """
        self.pending.send_again(self.state, self.identity.life, self.now)
        if self.wants_private and self.state.tree.find(PRIVATE) is None:
            self._submit_internal(Change((MakeDirectory(PRIVATE, may_exist=True),)))
        self._send_operations()

    def _on_operations(self, sender: Member, peer: Peer, message: Submitted) -> None:
        found = []
        for number, sent in message.operations:
            encoded = self._portions.complete(sender, sent)
            operation = self.pending.decode(number, encoded) if sender == self._me else decode_operation(encoded)
            encoded, operation = as_delivered(encoded, operation)
            cause = OperationRecord(peer.hello.life, number, message.time_ns, encoded, NEWEST_RULES)
            found.append(DeliveredOperation(cause, operation))
        if self._combined is not None:
            self._combined.delivered(sender, self.now)
        receiver = self.transfers.receiver
        if receiver is not None:
            fit = [receiver.keep(one, self.transfers.buffered_bytes_max) for one in found]
            # A new round would throw away the tree that is being built, perhaps again and again.
            while not all(fit) and self.transfers.has_work:
                self._continue_transfer(None)
            if not all(fit) and self.phase is FETCHING:
                text = "too many changes arrived while this replica was catching up: restarting the state transfer"
                self._emit(LogMessage("warning", text))
                self._end_round("comparing")
                self._request_round()
            return
        if self._has_room_for(len(found)):
            self._emit(Announce(tuple([one.cause for one in found])))
        for one in found:
            if not self._has_room_for(1):
                # Every replica stops at the same operation. Its sender submits it again in the next epoch.
                if sender == self._me:
                    self._request_round()
                break
            outcome = self._apply(one)
            if sender == self._me:
                self.pending.done(one.cause.number, outcome)
        self._peers[self._me].applied = self.state.version
        if self._combined is not None and self.phase is CURRENT:
            self._combined.applied(sender, self.now)
        if sender == self._me:
            self.pending.pace.delivered(self.now)
            self._send_operations()
        elif self._combined is None and self.phase is CURRENT:
            self._progress.applied(sender, self.now)
        self._acknowledge()
        self.reads.advance(self.now)

    def _has_room_for(self, operations: int) -> bool:
        """Return whether the epoch has enough versions left, apart from its last, for so many operations (FIL-32)."""
        assert self._decision is not None
        return self.state.version + operations * OPERATION_VERSIONS_MAX < epoch_end(self._decision.epoch) - 1

    def _apply(self, wanted: DeliveredOperation) -> Outcome:
        assert self.phase is CURRENT or self.phase is REJOINING
        cause = wanted.cause
        outcome, changes = self.state.apply(cause.life, cause.number, cause.time_ns, wanted.operation, cause.rules)
        if outcome.code == "fault":
            self._emit(LogMessage("error", f"an operation was refused: {outcome.text}"))
        for name in self.state.locks.named(changes.items):
            self.leases.follow(name, self.state.locks.get(name), self.now)
        self._save(changes, cause)
        return outcome

    def _save(self, changes: Stored, cause: OperationRecord | None = None) -> None:
        """Write applied changes to disk, and keep them from readers until they are committed."""
        self.reads.view.applied(changes, is_own=cause is not None and cause.life == self.identity.life)
        self._emit(Store(changes, cause))

    def _continue_transfer(self, message: Message | None) -> None:
        """Handle a message of the transfer's source, if any, and do a slice of the transfer's work."""
        assert self._decision is not None
        try:
            if message is not None:
                self.transfers.receive(message, is_from_source=True)
            finished = self.transfers.advance()
        except BadPacket as error:
            self._emit(LogMessage("error", f"node {self._decision.source[0]} sent damaged file data: {error}"))
            raise
        if self.phase is FETCHING:
            self._transfer_deadline = self.now + TRANSFER_TIMEOUT_S
        if finished is None:
            return
        if finished.alone:
            self._emit(SaveConflictCopies(finished.alone))
        self._save(finished.changes)
        self.transfers.discard()
        self._become(REJOINING, "")
        self._begin_leases()
        for kept in finished.kept:
            if self._has_room_for(1):
                self._apply(kept)
        self._send(CaughtUp(self._round))

    def _on_caught_up(self, sender: Member, peer: Peer) -> None:
        if sender == self._me and self.phase is not REJOINING:
            return
        peer.synced, self._replica_set_checked = True, -1
        if peer.hello.copy in self.damaged:
            self.damaged -= {peer.hello.copy}
            text = f"the file replica on node {sender[0]} has been repaired, and can acknowledge writes again"
            self._emit(LogMessage("notice", text))
        if sender == self._me:
            self._transfer_deadline = inf
            peer.applied, peer.stored = self.state.version, self._progress.stored
            self._become_current()
        if all(one.synced for one in self._peers.values()):
            self.pending.allowance_bytes = inf
            self.transfers.stop()

    # Commits

    def _commit(self) -> None:
        if self.phase is CURRENT:
            if self.committed < self.state.version:
                self._commits.count(self._progress.stored, self.now)
            self._acknowledge()
            self._update_replica_set()

    def _may_use_vote(self) -> bool:
        witness, replicas = self.witness.view, self.state.copies
        is_pair = len(replicas) == WITNESSED_REPLICAS and self.identity.copy in replicas
        return witness.has_vote and is_pair and self._progress.stored >= witness.floor

    def _adopt_commit_point(self, version: int, *, is_announced: bool) -> None:
        """Accept another store's word that `version` is committed."""
        if self.phase is CURRENT and version > self.committed:
            self._commits.raise_to(version, self.now, is_announced=is_announced)
            self._acknowledge()

    def _acknowledge(self) -> None:
        if self.phase is CURRENT:
            if self._combined is not None:
                self._combined.advance(self.now)
            self._commits.acknowledge()
            self._send_operations()

    def _update_replica_set(self) -> None:
        """Update the list of replicas that count towards a write majority. Each call adds or removes at most one."""
        since = self.state.copies_since
        # The previous change and the start of the round must be committed, or two majorities might not overlap.
        if since == self._replica_set_checked or self.pending.has_own or self.committed < since:
            return
        if not self._is_leader:
            return
        change = next_change(self.state, self._peers, self._listed, self._without_votes)
        if change is None:
            self._replica_set_checked = since
        else:
            self._submit_internal(change)

    def _submit_internal(self, operation: Operation) -> None:
        self.pending.add(*checked_operation(operation), inf, is_own=True)
        self._send_operations()

    def _send(self, message: Message) -> None:
        round_ = b"" if isinstance(message, Begin | RoundRequest | LogEntries | LogDigest | Values) else message.round
        for part in split(encode_message(message)):
            self._emit(Send(part, round_))
