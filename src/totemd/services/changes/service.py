"""The "changes" service (32): the replicated configuration (protocol/, chapter "Replicated configuration").

A change to corosync.conf is a two-phase commit:

1. A node multicasts the change in a PROPOSE message.
2. Every member validates the change and saves it to disk. It answers PREPARED, or else REJECTED.
3. The member with the lowest id sends COMMIT or WITHDRAW. After WITHDRAW, the members run another two-phase commit
   that erases the saved change, so that no later ring resumes it.
4. All members activate the new version when COMMIT is delivered.
5. Once the ring has kept quorum with the new version, the member with the lowest id sends CONFIRM. From then on, the
   version is never rolled back automatically.

All decisions are made on message delivery, at the same point in the total order on every member. Votes are kept on
disk. If the ring breaks up during a change, the next quorate ring can therefore find any change that may already have
been decided.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from itertools import count
from typing import ClassVar, Final

from totemd.config.model import Configuration
from totemd.errors import BadPacket, ConfigError
from totemd.ids import NodeId, RingId
from totemd.managed.change import Change, HistoryEntry, clipped
from totemd.managed.text import digest, with_version
from totemd.services.base import Host, ServiceId
from totemd.services.changes.api import Environment, Outcome, OutcomeDone
from totemd.services.changes.attempt import PREPARE_TIMEOUT_S, Attempt
from totemd.services.changes.attempts import Attempts
from totemd.services.changes.confirmation import Confirmation
from totemd.services.changes.dry_runs import DryRuns
from totemd.services.changes.ledger import Accepted, Ledger, decode_record, encode_record
from totemd.services.changes.listed import lists_node
from totemd.services.changes.proposals import CLIENT_DISCONNECTED, DECIDE_S, Proposal, Proposals
from totemd.services.changes.store import ChangeStore, ParseResult
from totemd.services.changes.synchronization import Synchronization
from totemd.services.questions.service import Questions
from totemd.totem.api import RingMembership
from totemd.totem.causes import Cause, CauseKind
from totemd.wire.changes import (
    ChangesFunction,
    ChangesMessage,
    Commit,
    Confirm,
    Prepared,
    Propose,
    Record,
    Rejected,
    Revert,
    State,
    Unable,
    Withdraw,
    decode_changes,
    encode_changes,
)

TICK_S: Final = 0.5
# The delay gives all members time to store the rejection.
REPORT_REJECTION_AFTER_S: Final = 3.0
"""How long a node waits for all members to store the rejection of a corosync.conf change on disk.

After this time, it replies to the client that requested the change without waiting any longer.
"""

GONE: Final = "this node is no longer in the nodelist"
_TICK: Final = "tick"
_SAFE: Final = (Propose, Commit, Withdraw, Confirm, Revert)


class ReplicatedConfiguration:
    """The "changes" service (id 32), through which all nodes agree on each new version of corosync.conf.

    The constructor takes the active `configuration` in parsed form, and `stored`, the contents of the service's state
    files by name. It raises BadPacket if a file is corrupt, or if the saved copy of corosync.conf (COMMITTED_FILE) is
    missing.
    """

    # The node must call `retry_pending` after synchronization, and whenever the send queue has room again.

    service_id: ClassVar[int] = ServiceId.CHANGES
    name: ClassVar[str] = "changes"
    message_kinds: ClassVar[int] = max(ChangesFunction) + 1

    def __init__(
        self,
        host: Host,
        environment: Environment,
        stored: Mapping[str, bytes],
        configuration: Configuration,
        questions: Questions,
    ) -> None:
        self._host = host
        self._environment = environment
        self._store = ChangeStore(host, environment, stored, configuration)
        self._ring: RingId | None = None
        self._members: tuple[NodeId, ...] = ()
        self._synchronization = Synchronization(host, environment, self._store, self._multicast)
        self._proposals = Proposals()
        self._outbox: list[ChangesMessage] = []
        self._examinations = count()
        self._checks = DryRuns(questions, self._examine_text)
        self._confirmation = Confirmation(host, environment, self._store)
        self._attempts = Attempts(host, environment, self._store, self._send)
        self._proceeding = False

    # --- callers

    def propose(self, change: Change, done: OutcomeDone) -> None:
        """Propose `change` as the cluster's next configuration version.

        The change must be based on the committed version. This method fills in the new version number and the proposing
        node. `done` is called when the change is active on this node or rejected, possibly before this returns.
        """
        try:
            numbered = self._with_next_version(change)
            numbered.encode()
        except (ConfigError, ValueError) as error:
            done(Outcome(False, why=str(error)))
            return
        self._proposals.add(numbered, done, self._host.now)
        self._proceed()

    def recommit(self, version: int, what: str, done: OutcomeDone) -> None:
        """Propose the active corosync.conf again, with its config_version raised to at least `version`.

        This is used when an operator forces a takeover in a two-node cluster with a witness (an external tie-breaker).
        The failed node may have changed the file while it alone had quorum. The higher version makes this node's file
        win when the failed node returns.

        `what` describes the change in the history, and the callback `done` gets the outcome.
        """
        highest = self._synchronization.highest = max(self._synchronization.highest, version - 1)
        self._store.skip_versions(highest)
        if len(self._members) > 1:
            # The other members learn of the skipped versions only in a synchronization.
            self._environment.form_ring(Cause(CauseKind.VERSION_TAKEN, (), (version,)))
        text, when = self.active().text, self._environment.unix_time()
        ident = digest(f"{self.current().ident.hex()} {self._host.nodeid} {highest} {when}")
        self.propose(Change(ident, "edit", self.current().version, 0, text, "totemd", when, what), done)

    def drop(self, ident: bytes) -> None:
        """Cancel the configuration change with the id `ident`, because the requesting client has disconnected.

        If this node has already voted for the change, the change may still be committed.
        """
        self._proposals.drop(ident)

    def dry_run(self, text: str, done: OutcomeDone) -> None:
        """Ask every member whether it would accept `text` as the new corosync.conf, without changing anything."""
        self._checks.ask(text, done)
        self._proceed()

    def history(self) -> list[HistoryEntry]:
        """Return the latest changes to corosync.conf and their outcomes, oldest first."""
        return list(self._store.history.entries)

    def current(self) -> Change:
        """Return the latest committed configuration version."""
        return self._store.ledger.current

    def active(self) -> Change:
        """Return the version of corosync.conf in use: the latest, or the previous one after an automatic rollback."""
        return self._store.ledger.active

    def possibly_active(self) -> list[Configuration]:
        """Return every version of corosync.conf that some member may be running with now, in parsed form.

        - The latest committed version.
        - Any proposed version that this node has voted for.
        - The previous version, while an automatic rollback is still possible.
        """
        ledger = self._store.ledger
        voted_for = None if ledger.accepted is None else ledger.accepted.change
        changes = (ledger.current, voted_for, None if ledger.confirmed else ledger.previous)
        return [parsed for parsed in map(self._store.meaning, changes) if parsed is not None]

    def obstacle(self) -> str:
        """Return why this partition cannot change corosync.conf now, such as a lack of quorum; "" if it can."""
        return self._environment.obstacle()

    @property
    def confirmed(self) -> bool:
        """Whether the latest corosync.conf version is confirmed, meaning that a ring has kept quorum with it.

        An unconfirmed version may be rolled back automatically.
        """
        return self._store.ledger.confirmed

    @property
    def settled(self) -> bool:
        """Whether corosync.conf is stable: no change is in progress, and no automatic rollback can still happen."""
        return self._store.ledger.confirmed and not self._has_pending_work

    @property
    def accepted(self) -> Accepted | None:
        """This node's latest answer in the two-phase commit of the next corosync.conf version, or None.

        The answer may not be on disk yet.
        """
        return self._store.ledger.accepted

    @property
    def stored_version(self) -> int:
        """The config_version of the latest committed corosync.conf, or 0 in any of these cases:

        - The services are synchronizing.
        - The members have yet to decide on a later change.
        - The file is not on this node's disk yet.
        """
        undecided = self._attempts.current is not None or self._synchronization.in_doubt is not None
        return self.current().version if self._store.is_stored and not (undecided or self._host.sync_in_progress) else 0

    def pending(self) -> dict[str, object] | None:
        """Describe the corosync.conf change that is being voted on, and who has voted. None if no vote is running."""
        return self._attempts.pending()

    def record_for(self, nodeid: NodeId) -> bytes:
        """Encode the latest configuration and its history for a node that missed changes. That node calls
        `catch_up`.
        """
        # The result includes the encrypted cluster keys only if the latest change replaced them. A node that missed an
        # earlier key change must get the keys separately.
        return encode_record(self._store.ledger, self._store.history)

    def catch_up(self, data: bytes, key_ring: bytes | None, done: OutcomeDone) -> int:
        """Adopt a newer corosync.conf that was downloaded from another node.

        This forms a new ring. If the new nodelist omits this node, the daemon stops.

        `data` is the download, as encoded by `record_for`; invalid data raises BadPacket. `key_ring` holds any new
        encryption keys. `done` is called with the outcome.

        Return the config_version that the other node is running, whether or not the file is adopted.
        """
        record, entries = decode_record(data)
        own = self._store.ledger
        version = record.current.version
        same = record.current.ident == own.current.ident
        if version < own.current.version or (version == own.current.version and not (record.confirmed or same)):
            done(
                Outcome(
                    False, why=f"configuration version {version} is not newer than this node's {own.current.version}"
                )
            )
        elif same and not self._is_worth_adopting(record, key_ring):
            done(Outcome(True, version))
        else:
            self._adopt_fetched(record, entries, key_ring, done)
        # If the other node has rolled back, this is older than `version`.
        return record.active.version

    def _is_worth_adopting(self, record: Ledger, key_ring: bytes | None) -> bool:
        """Return whether to apply a downloaded corosync.conf although this node already has the same version.

        The download also carries the sender's encryption keys (`key_ring`) and version status (`record`). Applying it
        is useful in any of these cases:

        - This node has stored the version, but has not activated it.
        - This node does not use those keys yet.
        - The sender knows that the version works. This node does not, and might roll it back automatically.
        - This node has rolled the version back, and the sender has not. This node undoes its rollback to match.
        """
        # Adopting forms a new ring, which is disruptive, so it needs a reason.
        own = self._store.ledger
        if own.active.ident != self._store.in_force or (
            key_ring is not None and not self._environment.has_keys(key_ring)
        ):
            return True
        if record.confirmed:
            return not own.confirmed
        # Undoing the rollback gives both nodes the same settings, so that they can form a ring.
        # Without the wait, two nodes that roll back a moment apart would undo each other's rollbacks forever.
        return own.reverted and not record.reverted and not self._confirmation.awaits_other_rollbacks

    def _adopt_fetched(
        self, record: Ledger, entries: list[HistoryEntry], key_ring: bytes | None, done: OutcomeDone
    ) -> None:
        version = record.current.version

        def on_parsed(parsed: ParseResult) -> None:
            if version < self._store.ledger.current.version:
                done(Outcome(False, why="this node already has a newer version of the configuration"))
            elif not isinstance(parsed, Configuration):
                done(Outcome(False, why=parsed or GONE))
            else:
                self._synchronization.queue_fetched(record, entries, key_ring)
                self._environment.form_ring(Cause(CauseKind.VERSION_TAKEN, (), (version,)))
                done(Outcome(True, version))

        try:
            listed = lists_node(record.active.text, self._host.nodeid)
        except ConfigError as error:
            done(Outcome(False, why=str(error)))
            return
        if listed:
            self._store.parse_change(record.active, on_parsed)
        else:
            done(Outcome(False, why=GONE))
            self._store.end(record.active)

    def accept_keys(self) -> None:
        """Start accepting packets encrypted with the new cluster keys of a pending configuration change."""
        # Once this node has voted for the change, other nodes may commit it and use the new keys at any moment. So the
        # node calls this after startup, and again whenever it discards keys.
        accepted = self._store.ledger.accepted
        if accepted is None or accepted.change is None:
            return
        try:
            key_ring = self._environment.open_box(accepted.change)
        except BadPacket as error:
            self._host.log(
                "err", f"the key change in configuration version {accepted.change.version} cannot be applied: {error}"
            )
            return
        if key_ring is not None:
            self._environment.accept_keys(key_ring)

    # --- callbacks from the node

    def configuration_checked(self, ident: bytes, configuration: ParseResult) -> None:
        """Receive the result of the asynchronous request `ident` to parse a configuration text.

        The result is the parsed configuration, an error text, or None if this node is not in the text's nodelist.
        """
        self._store.configuration_checked(ident, configuration)
        self._proceed()

    def change_stored(self, ident: bytes, error: str | None) -> None:
        """Handle the completion of a state file write. `error` is None if the data is durable."""
        self._store.change_stored(ident, error)
        self._proceed()

    def retry_pending(self) -> bool:
        """Continue any corosync.conf changes that a full send queue or service synchronization has delayed.

        Return True if this service has no messages left to send.
        """
        self._proceed()
        return not self._outbox

    # --- the ring

    def membership_changed(self, change: RingMembership) -> None:
        """Do nothing: a new membership is handled when synchronization starts."""

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        self._ring = ring
        self._members = tuple(sorted(members))
        self._outbox = []
        self._attempts.enter(ring, self._members)
        self._store.prepare()
        self._confirmation.ring_begins()
        self._proposals.ring_changed()
        self._synchronization.begin(ring, self._members)

    def sync_process(self) -> bool:
        return self._store.gone or self._synchronization.process()

    def sync_activate(self) -> None:
        self._synchronization.finish()
        self._confirmation.ring_formed()
        self._finish_decided_proposals()
        self._discard_superseded_vote()

    def _discard_superseded_vote(self) -> None:
        """Discard this node's saved approval of a corosync.conf change that the cluster has abandoned.

        This matters only in a two-node cluster with a witness (an external tie-breaker), where this node could later
        have quorum alone and wrongly resume the change. Nothing is discarded unless both nodes are in the ring, because
        only then is the change's outcome certain.
        """
        # This node may later decide alone, without the node whose higher ballot has superseded the change.
        configuration = self._environment.configuration()
        complete = configuration.quorum.witness is not None and configuration.voter_keys.keys() <= set(self._members)
        if complete and self._synchronization.in_doubt is None and not self._store.gone:
            self._store.discard_accepted(self._own_ring.seq, self._members)

    def sync_abort(self) -> None:
        """Do nothing when synchronization is aborted, because the next one starts from scratch."""

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Handle a configuration replication message from node `sender`. Raise BadPacket if it is invalid."""
        decoded = decode_changes(function, message)
        if sender not in self._members:
            raise BadPacket(
                "changes sender is no member",
                text=f"node {sender} sent a configuration change message but is not in the ring",
            )
        if decoded.ring != self._ring or self._store.gone:
            return
        self._dispatch(sender, decoded)
        self._proceed()

    def _dispatch(self, sender: NodeId, message: ChangesMessage) -> None:
        match message:
            case State():
                self._synchronization.state_received(sender, message)
            case Record():
                self._synchronization.record_received(sender, message)
            case Propose():
                self._proposed(sender, message)
            case Prepared():
                self._attempts.prepared(sender, message)
            case Rejected():
                self._attempts.rejected(sender, message)
            case Unable():
                self._attempts.unable(sender, message)
            case Withdraw():
                self._attempts.withdrawn(sender, message)
            case Commit():
                attempt = self._attempts.committed(sender, message)
                if attempt is not None:
                    self._decided(attempt)
            case Confirm() | Revert() if sender == self._members[0]:
                self._confirmation.decided(message)
            case _:
                pass

    # --- a change

    def _proposed(self, sender: NodeId, message: Propose) -> None:
        change = Change.decode(message.data)
        mine = self._proposals.first if sender == self._host.nodeid else None
        if mine is not None and mine.change.ident == change.ident:
            mine.on_its_way = False
        if not self._may_follow(change):
            return
        if mine is not None and mine.change.ident == change.ident:
            mine.uncertain = True
        in_doubt, self._synchronization.in_doubt = self._synchronization.in_doubt, None
        self._synchronization.highest = max(self._synchronization.highest, change.version)
        unwanted = mine is not None and mine.change.ident == change.ident and mine.abandoned
        self._confirmation.proposed(change, self._members)
        self._attempts.open(
            change, firm=in_doubt is not None and in_doubt.firm, objection=CLIENT_DISCONNECTED if unwanted else ""
        )

    def _may_follow(self, change: Change) -> bool:
        """Return whether the members may start voting on `change` as the next version of corosync.conf.

        Among other conditions, the change must be based on the latest committed version, and no vote on another change
        may be running.
        """
        # Use only replicated state here, so that all members reach the same answer.
        ledger, in_doubt = self._store.ledger, self._synchronization.in_doubt
        if self._attempts.current is not None or change.base_version != ledger.current.version:
            return False
        if in_doubt is not None:
            return change.ident == in_doubt.ident
        in_turn = change.kind == "rollback" if ledger.reverted else ledger.confirmed
        return in_turn and change.version == self._synchronization.highest + 1

    def _decided(self, attempt: Attempt) -> None:
        change = attempt.subject
        if attempt.change is None:
            self._store.refuse(change, attempt.why, attempt.reasons)
            self._host.log("warning", f"configuration version {change.version} was refused: {_failure_reason(attempt)}")
            outcome = Outcome(False, reasons=dict(attempt.reasons), why=attempt.why)
            self._proposals.settle(change, outcome, forgettable=attempt.forgettable, remembered=attempt.remembered)
            return
        self._store.commit(change, attempt.configuration, attempt.key_ring)
        self._confirmation.activated()
        by = f" by {clipped(change.who)}" if change.who else ""
        self._host.log("notice", f"configuration version {change.version}{by} is active: {clipped(change.what)}")
        for nodeid, reason in sorted(attempt.unable.items()):
            self._host.log(
                "warning",
                f"node {nodeid} cannot store configuration version {change.version} and cannot vote on changes until "
                f"it does: {reason}",
            )
        self._proposals.settle(change, Outcome(True, change.version, dict(attempt.unable)))

    # --- making progress

    def _proceed(self) -> None:
        """Advance all pending work on configuration changes: sending, dry runs, voting, proposing and rollback.

        Reentrant calls from callbacks are ignored.
        """
        if self._proceeding or self._store.gone:
            return
        self._proceeding = True
        try:
            self._flush()
            if self._ring is not None and not self._host.sync_in_progress:
                self._attempts.decide()
                self._next_proposal()
            for message in self._confirmation.keep_or_roll_back(
                self._ring, self._members, idle=self._attempts.current is None
            ):
                self._send(message)
            self._flush()
        finally:
            self._proceeding = False
        if self._has_pending_work:
            self._host.set_timer(_TICK, TICK_S, self._proceed)

    @property
    def _has_pending_work(self) -> bool:
        ledger, in_doubt = self._store.ledger, self._synchronization.in_doubt
        settled = ledger.confirmed and self._attempts.current is None and in_doubt is None
        return not settled or bool(self._proposals) or bool(self._outbox)

    def _next_proposal(self) -> None:
        """Propose the next configuration change to the members, unless a vote is already running.

        The order of priority is:

        1. a change that an earlier ring left undecided
        2. the rollback of a change that cost the cluster its quorum
        3. changes requested by local clients
        """
        if self._attempts.current is not None:
            self._expire_proposals(self._attempts.current)
            return
        in_doubt = self._synchronization.in_doubt
        if in_doubt is not None:
            if in_doubt.change is not None and self._must_repropose(in_doubt.holders) and not in_doubt.sent:
                in_doubt.sent = self._send_proposal(in_doubt.change)
        elif self._store.ledger.reverted:
            change = self._confirmation.rollback(self._members, self._synchronization.highest + 1)
            if change is not None:
                self._send_proposal(change)
        first = self._proposals.first
        while first is not None and self._advance_proposal(first):
            first = self._proposals.first

    def _expire_proposals(self, attempt: Attempt) -> None:
        """Fail the queued configuration changes that have waited too long for a two-phase commit to finish."""
        missing = sorted(set(attempt.voters) - attempt.prepared)
        waits = (
            f"waiting for node {', '.join(map(str, missing))} to vote on "
            f"configuration version {attempt.subject.version}"
        )
        # By then the reasons for the rejection are known, although not all members have stored it.
        late = (
            attempt.change is None and self._host.now >= attempt.deadline - PREPARE_TIMEOUT_S + REPORT_REJECTION_AFTER_S
        )
        for proposal in self._proposals.all():
            own = proposal.change.ident == attempt.subject.ident
            if self._host.now >= proposal.deadline or (own and late):
                reasons = {**attempt.unable, **attempt.reasons}
                undecided = own or proposal.on_its_way or proposal.uncertain
                why = (
                    f"the request timed out, but the change may still take effect: {waits}"
                    if undecided
                    else f"another configuration change is in progress: {waits}"
                )
                self._proposals.finish(proposal, Outcome(False, reasons=reasons, why=why, undecided=undecided))

    def _must_repropose(self, holders: tuple[NodeId, ...]) -> bool:
        return self._host.nodeid == holders[0] and not self._environment.obstacle()

    def _advance_proposal(self, proposal: Proposal) -> bool:
        """Multicast `proposal`, the first queued configuration change, if the ring is ready for it.

        If the change has failed, for example by timing out, notify the client and remove the change from the queue.
        Return True if it was removed.
        """
        now, ledger, change = self._host.now, self._store.ledger, proposal.change
        in_doubt = self._synchronization.in_doubt
        if proposal.on_its_way or (in_doubt is not None and in_doubt.ident == change.ident):
            if now >= proposal.deadline:
                self._proposals.finish(
                    proposal,
                    Outcome(False, why="the request timed out, but the change may still take effect", undecided=True),
                )
                return True
            return False
        if proposal.abandoned:
            self._proposals.finish(proposal, Outcome(False, why=CLIENT_DISCONNECTED, undecided=proposal.uncertain))
            return True
        if change.base_version != ledger.current.version:
            why = (
                f"the change is based on version {change.base_version} but the current version is "
                f"{ledger.current.version}"
            )
            self._proposals.finish(proposal, Outcome(False, why=why))
            return True
        obstacle = self._environment.obstacle()
        if in_doubt is not None or not ledger.confirmed or obstacle:
            if now < proposal.deadline:
                return False
            why = obstacle or "the previous configuration change may still be rolled back; try again later"
            undecided = proposal.uncertain
            self._proposals.finish(proposal, Outcome(False, why=why, quorate=not obstacle, undecided=undecided))
            return True
        fits = change.version == self._synchronization.highest + 1
        if not fits and proposal.uncertain:
            why = "the membership changed during the request; check the configuration history before you try again"
            self._proposals.finish(proposal, Outcome(False, why=why, undecided=True))
            return True
        if not fits:
            proposal.change = self._with_next_version(change)
        if self._send_proposal(proposal.change):
            proposal.on_its_way = True
            proposal.deadline = now + DECIDE_S
        return False

    def _with_next_version(self, change: Change) -> Change:
        """Return a copy of `change` with the next configuration version number. May raise ConfigError or ValueError."""
        version = self._synchronization.highest + 1
        return replace(change, version=version, text=with_version(change.text, version), proposer=self._host.nodeid)

    def _send_proposal(self, change: Change) -> bool:
        if self._outbox:
            return False
        self._send(Propose(self._own_ring, change.encode()))
        return True

    def _finish_decided_proposals(self) -> None:
        """Answer the waiting clients whose configuration changes have meanwhile been accepted or rejected."""
        # Called after service synchronization.
        for proposal in self._proposals.all():
            entry = self._store.history.outcome(proposal.change.ident)
            if entry is not None:
                accepted = entry.outcome not in ("rejected", "aborted")
                outcome = Outcome(accepted, entry.version if accepted else 0, entry.reasons, entry.why)
                self._proposals.finish(proposal, outcome)

    # --- sending

    @property
    def _own_ring(self) -> RingId:
        assert self._ring is not None
        return self._ring

    def _send(self, message: ChangesMessage) -> None:
        self._outbox.append(message)
        self._flush()

    def _flush(self) -> None:
        while self._outbox and not self._host.sync_in_progress and self._multicast(self._outbox[0]):
            del self._outbox[0]

    def _multicast(self, message: ChangesMessage) -> bool:
        return self._host.multicast(encode_changes(message), safe=isinstance(message, _SAFE))

    def _examine_text(self, text: str, then: Callable[[str], None]) -> None:
        def examined(parsed: ParseResult) -> None:
            then(self._attempts.objection(parsed, self._members) if isinstance(parsed, Configuration) else parsed or "")

        self._store.examine(b"dry run %d" % next(self._examinations), text, examined)


def _failure_reason(attempt: Attempt) -> str:
    reasons = [f"node {nodeid}: {reason}" for nodeid, reason in sorted(attempt.reasons.items())[:4]]
    return "; ".join([attempt.why, *reasons] if attempt.why else reasons)
