"""The two-phase commit by which a ring's members accept or reject configuration changes, one change at a time."""

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final

from totemd.config.model import Configuration
from totemd.config.uidgid import new_unknown_accounts
from totemd.errors import BadPacket, ConfigError
from totemd.ids import NodeId, RingId
from totemd.managed.change import Change, clipped
from totemd.services.base import Host
from totemd.services.changes.api import Environment
from totemd.services.changes.attempt import DISK_TIMEOUT_S, PREPARE_TIMEOUT_S, Attempt
from totemd.services.changes.ledger import Accepted
from totemd.services.changes.listed import lists_node
from totemd.services.changes.majorities import can_decide_without_others, problem
from totemd.services.changes.store import ChangeStore, ParseResult
from totemd.wire.changes import ChangesMessage, Commit, Prepared, Rejected, Unable, Withdraw

STORE_RETRY_S: Final = 1.0
_ACCEPT: Final = "accept"
NOT_STORED: Final = "it cannot be stored"


class Attempts:
    """This node's part in the two-phase commit of configuration changes.

    Every member votes, and the member with the lowest id also coordinates.
    """

    def __init__(
        self, host: Host, environment: Environment, store: ChangeStore, send: Callable[[ChangesMessage], None]
    ) -> None:
        self.current: Attempt | None = None
        self._host = host
        self._environment = environment
        self._store = store
        self._send = send
        self._ring: RingId | None = None
        self._members: tuple[NodeId, ...] = ()
        self._number = 0

    def enter(self, ring: RingId, members: tuple[NodeId, ...]) -> None:
        """Switch to a newly formed ring, and abandon any two-phase commit that was running in the old one."""
        # The change is not lost: synchronization recovers any change that the previous ring left undecided.
        self._ring, self._members = ring, members
        self._number = 0
        self.current = None

    def open(self, change: Change, *, firm: bool, objection: str) -> None:
        """Start the two-phase commit of a change to the cluster configuration.

        If `objection` is not empty, this node rejects the change with that text as the reason.

        Set `firm` when resuming an interrupted change that absent nodes may already have committed. It is too late to
        reject such a change, so `objection` is then ignored.
        """
        self._number += 1
        self.current = Attempt(self._number, change, firm, self._host.now + PREPARE_TIMEOUT_S, self._members)
        if objection and not firm:
            self._refuse(self.current, objection)
        else:
            self._prepare(self.current, change)

    def pending(self) -> dict[str, object] | None:
        """Return the change being voted on and each member's progress, for status output; None if no vote is
        running."""
        attempt = self.current
        if attempt is None:
            return None
        change = attempt.subject
        return {
            "version": change.version,
            "kind": change.kind,
            "who": change.who,
            "what": change.what,
            "withdrawn": attempt.change is None,
            "prepared": sorted(attempt.prepared),
            "waiting": sorted(set(attempt.voters) - attempt.prepared - set(attempt.reasons)),
            "refused": dict(attempt.reasons),
            "unable": dict(attempt.unable),
        }

    # messages in the total order

    def prepared(self, sender: NodeId, message: Prepared) -> None:
        """Record a PREPARED message: node `sender` has accepted and stored the proposed corosync.conf change."""
        if self.current is not None and self.current.number == message.number:
            self.current.prepared.add(sender)
            if self.current.removes_this_node and not self.current.answered:
                self._accept_own_removal(self.current)

    def rejected(self, sender: NodeId, message: Rejected) -> None:
        """Record a member's vote against the proposed configuration change."""
        if self.current is not None and self.current.number == message.number:
            self.current.reasons[sender] = clipped(message.reason) or "no reason given"

    def withdrawn(self, sender: NodeId, message: Withdraw) -> None:
        """Handle a WITHDRAW message, by which the coordinating node aborts a proposed corosync.conf change.

        The members then store the change as rejected.
        """
        # The rejection goes through a two-phase commit of its own.
        attempt = self.current
        if attempt is None or attempt.number != message.number or sender != self._members[0]:
            return
        if attempt.change is None or attempt.firm:
            return
        self._number += 1
        deadline = self._host.now + PREPARE_TIMEOUT_S
        why = clipped(message.reason)
        self.current = Attempt(
            self._number, None, False, deadline, self._members, attempt.change, why, attempt.reasons, attempt.unable
        )
        self._accept(self.current)

    def unable(self, sender: NodeId, message: Unable) -> None:
        """Handle an UNABLE message: the sender failed to store the proposed configuration change on its disk."""
        attempt = self.current
        if attempt is None or attempt.number != message.number or sender not in attempt.voters:
            return
        reason = clipped(message.reason) or "no reason given"
        voters = tuple(nodeid for nodeid in attempt.voters if nodeid != sender)
        # If the other members hold enough votes, they go on without the sender. They must restart the two-phase commit
        # for that, because the prepare records on their disks still list the sender as a participant.
        enough = can_decide_without_others(self._environment.configuration(), voters)
        if not enough and attempt.firm:
            # The change may already be decided, so the attempt stays open until the member has stored it.
            attempt.unable[sender] = reason
            if sender == self._host.nodeid:
                self._host.set_timer(_ACCEPT, STORE_RETRY_S, lambda: self._accept_again(attempt))
        elif attempt.reasons and attempt.change is not None:
            attempt.reasons.setdefault(sender, f"{NOT_STORED}: {reason}")
        elif not enough and attempt.change is not None:
            attempt.reasons[sender] = f"{NOT_STORED}: {reason}"
        else:
            self._restart_without(attempt, sender, reason, voters, enough=enough, remembers=message.remembers)

    def _restart_without(
        self,
        attempt: Attempt,
        sender: NodeId,
        reason: str,
        voters: tuple[NodeId, ...],
        *,
        enough: bool,
        remembers: bool,
    ) -> None:
        self._number += 1
        already_checked = attempt.answered and attempt.configuration is not None
        self.current = replace(
            attempt,
            number=self._number,
            deadline=self._host.now + PREPARE_TIMEOUT_S,
            voters=voters,
            unable={**attempt.unable, sender: reason},
            storing_since=inf,
            forgettable=not enough,
            remembered=attempt.remembered or remembers,
            prepared=set(),
            answered=False,
            decision_sent=False,
        )
        if self._host.nodeid not in voters:
            # This node has already found the change acceptable, and will activate it along with the others.
            self.current.answered = True
        elif self.current.change is None or already_checked:
            self._accept(self.current)
        else:
            self._prepare(self.current, self.current.change)

    def committed(self, sender: NodeId, message: Commit) -> Attempt | None:
        """Handle a COMMIT message, which ends the vote on a change to corosync.conf. Return the vote's record.

        Return None if the message is not about the current vote, or does not come from the coordinator (the member with
        the lowest id). Raise BadPacket if a participant has not sent PREPARED yet.
        """
        attempt = self.current
        if attempt is None or attempt.number != message.number or sender != self._members[0]:
            return None
        if not attempt.prepared.issuperset(attempt.voters):
            raise BadPacket(
                "changes committed before all have prepared",
                text=f"node {sender} sent COMMIT for a configuration change before all participants had voted for it",
            )
        self.current = None
        return attempt

    # this node's replies

    def _prepare(self, attempt: Attempt, change: Change) -> None:
        try:
            listed = lists_node(change.text, self._host.nodeid)
            # At least one node that stays in the nodelist must be a member, so that someone checks the votes.
            empty = not listed and not any(lists_node(change.text, nodeid) for nodeid in self._members)
        except ConfigError as error:
            self._refuse(attempt, str(error))
            return
        if listed:
            self._store.parse_change(change, lambda meaning: self._parsed(attempt, change, meaning))
        elif empty and not attempt.firm:
            self._refuse(attempt, "the proposed nodelist must keep at least one current ring member")
        else:
            self._accept_own_removal(attempt)

    def _accept_own_removal(self, attempt: Attempt) -> None:
        """Accept a change that removes this node, once a node that stays has checked it.

        This node cannot load that file. Yet its acceptance alone could oblige the next ring to commit the change.
        """
        attempt.removes_this_node = True
        agreeing = attempt.prepared.union(attempt.unable)
        if attempt.firm or any(lists_node(attempt.subject.text, nodeid) for nodeid in agreeing):
            self._accept(attempt)

    def _parsed(self, attempt: Attempt, change: Change, meaning: ParseResult) -> None:
        if attempt is not self.current or attempt.answered:
            return
        if isinstance(meaning, str):
            self._refuse(attempt, meaning)
            return
        if meaning is None:
            self._accept_own_removal(attempt)
            return
        try:
            attempt.key_ring = self._environment.open_box(change)
        except BadPacket as error:
            self._refuse(attempt, f"the proposed key change cannot be applied: {error}")
            return
        # Skip the vote check for a firm change: it may have been decided in a different membership.
        members = () if attempt.firm else self._members
        reason = self.objection(meaning, members)
        if meaning.config_version != change.version:
            reason = (
                f"the proposed configuration has config_version {meaning.config_version}, expected {change.version}"
            )
        if reason:
            self._refuse(attempt, reason)
            return
        if attempt.key_ring is not None:
            self._environment.accept_keys(attempt.key_ring)
        attempt.configuration = meaning
        self._accept(attempt)

    def _refuse(self, attempt: Attempt, reason: str) -> None:
        attempt.answered = True
        if attempt.firm:
            # Others may already have activated the change, so a node that cannot use it must stop.
            version = attempt.subject.version
            self._host.shut_down(f"configuration version {version} cannot be used on this node: {reason}", status=1)
        else:
            self._send(Rejected(self._own_ring, attempt.number, clipped(reason)))

    def _accept(self, attempt: Attempt) -> None:
        attempt.answered = True
        attempt.storing_since = self._host.now
        ballot = (self._own_ring.seq, attempt.number, attempt.voters)
        self._store.accept(Accepted(*ballot, attempt.firm, attempt.change), lambda e: self._accepted(attempt, e))

    def _accepted(self, attempt: Attempt, error: str | None) -> None:
        if attempt is not self.current:
            return
        attempt.storing_since = inf
        if error is None:
            self._send(Prepared(self._own_ring, attempt.number))
        else:
            self._send(Unable(self._own_ring, attempt.number, self._store.remembers, clipped(error)))

    def _accept_again(self, attempt: Attempt) -> None:
        if attempt is self.current:
            self._accept(attempt)

    def objection(self, meaning: Configuration, members: tuple[NodeId, ...]) -> str:
        """Return why this node must vote against a proposed corosync.conf, or "" if it has no objection.

        `meaning` is the parsed file. Among other checks, the ring's `members` must still have quorum after the change.
        The checks of quorum and of new user names are skipped if `members` is empty.
        """
        objections = [*self._environment.objections(meaning)]
        if members:
            objections += new_unknown_accounts(self._environment.configuration().access, meaning.access)
        if members and meaning.witness_objection:
            objections.append(meaning.witness_objection)
        votes = problem(self._environment.configuration(), meaning, members) if members else None
        return clipped("; ".join([*objections, votes] if votes else objections))

    def decide(self) -> None:
        """Advance the two-phase commit of a configuration change.

        The coordinator commits the change once all participants have agreed, and aborts it after a rejection or
        timeout. Each member also tells the ring if its own disk write has timed out.
        """
        attempt = self.current
        if attempt is not None and self._host.now >= attempt.storing_since + DISK_TIMEOUT_S:
            attempt.storing_since = inf
            reason = f"saving the configuration change has stalled: the disk has not responded for {DISK_TIMEOUT_S:g} s"
            self._send(Unable(self._own_ring, attempt.number, True, reason))
        if attempt is None or attempt.decision_sent or self._host.nodeid != self._members[0]:
            return
        can_be_refused = attempt.change is not None and not attempt.firm
        if attempt.prepared.issuperset(attempt.voters) and (attempt.change is None or not self._environment.obstacle()):
            attempt.decision_sent = True
            self._send(Commit(self._own_ring, attempt.number))
        elif can_be_refused and (attempt.reasons or self._host.now >= attempt.deadline):
            attempt.decision_sent = True
            missing = sorted(set(attempt.voters) - attempt.prepared)
            late = (
                f"not prepared within {PREPARE_TIMEOUT_S:g} s: node {', '.join(map(str, missing))}" if missing else ""
            )
            lost = self._environment.obstacle() if self._environment.quorate() else "quorum was lost"
            why = "" if attempt.reasons else late or lost
            self._send(Withdraw(self._own_ring, attempt.number, why))

    @property
    def _own_ring(self) -> RingId:
        assert self._ring is not None
        return self._ring
