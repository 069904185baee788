"""Brings all members of a new ring to the same version of corosync.conf during service synchronization.

Each member multicasts its version number in a STATE message. If any member is out of date, an up-to-date member sends
the file in a RECORD message. Synchronization then waits until the receivers have parsed the file.

The exchange also finds any change that an earlier ring left undecided. The members must vote on that change again.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from totemd.config.model import Configuration
from totemd.errors import BadPacket, ConfigError
from totemd.ids import NodeId, RingId
from totemd.managed.change import Change, HistoryEntry
from totemd.managed.text import digest
from totemd.services.base import Host
from totemd.services.changes.api import Environment
from totemd.services.changes.conclusion import Conclusion, conclude
from totemd.services.changes.ledger import Accepted, Ledger, decode_record, encode_record
from totemd.services.changes.listed import lists_node, replaces_host
from totemd.services.changes.store import ChangeStore, ParseResult
from totemd.wire.changes import (
    FLAG_CONFIRMED,
    FLAG_FIRM,
    FLAG_REVERTED,
    FLAGS_IMPLIED,
    NO_IDENT,
    ChangesMessage,
    Record,
    State,
)


@dataclass(slots=True, eq=False)
class InDoubt:
    """A corosync.conf change that may or may not be committed, because the ring broke up during the vote.

    `holders` are the members that have a copy of the change. The holder with the lowest node id proposes the change
    again.
    """

    ident: bytes
    firm: bool
    holders: tuple[NodeId, ...]
    change: Change | None
    sent: bool = False


@dataclass(slots=True, eq=False)
class _SyncState:
    ring: RingId
    members: tuple[NodeId, ...]
    states: dict[NodeId, State] = field(default_factory=dict)
    state_sent: bool = False
    accepted: Accepted | None = None
    """This node's vote on a corosync.conf change that an earlier ring left undecided; None if there is none.

    This is the vote as it was reported to the new ring's members during synchronization.
    """
    record_sent: bool = False
    conclusion: Conclusion | None = None
    target: Ledger | None = None
    entries: list[HistoryEntry] = field(default_factory=list)
    asked: bool = False
    ready: bool = False


class Synchronization:
    """Brings all members of a new ring to the same configuration version, and finds any change that an earlier ring
    left undecided."""

    def __init__(
        self,
        host: Host,
        environment: Environment,
        store: ChangeStore,
        multicast: Callable[[ChangesMessage], bool],
    ) -> None:
        self.highest = max(store.ledger.highest, store.ledger.current.version)
        """The highest configuration version number that any member has seen, whether committed or only proposed."""
        self.in_doubt: InDoubt | None = None
        self._host = host
        self._environment = environment
        self._store = store
        self._multicast = multicast
        self._sync: _SyncState | None = None
        self._fetched: tuple[Ledger, list[HistoryEntry], bytes | None] | None = None
        self._key_ring: bytes | None = None

    def queue_fetched(self, ledger: Ledger, entries: list[HistoryEntry], key_ring: bytes | None) -> None:
        """Keep a newer corosync.conf that was downloaded from another node. It is applied when the next ring forms."""
        # Waiting for the next ring lets all members switch at the same point in the total order.
        self._fetched = (ledger, entries, key_ring)

    def begin(self, ring: RingId, members: tuple[NodeId, ...]) -> None:
        """Start bringing the members of a new ring to the same version of corosync.conf.

        If this node has already downloaded a newer version from another node, it adopts that version first.
        """
        self._sync = _SyncState(ring, members)
        self.in_doubt = None
        if self._fetched is not None:
            (ledger, entries, key_ring), self._fetched = self._fetched, None
            if ledger.current.version >= self._store.ledger.current.version:
                self._key_ring = key_ring
                self._store.adopt(ledger, entries)

    def process(self) -> bool:
        """Advance the synchronization of corosync.conf, and return True when it is done.

        Each member announces its version number. If any member is out of date, an up-to-date member then sends the
        file.
        """
        sync = self._sync
        if sync is None:
            return True
        if not sync.state_sent:
            sync.accepted = self._store.accepted
            sync.state_sent = self._multicast(self._state(sync.ring, sync.accepted))
        if len(sync.states) < len(sync.members):
            return False
        conclusion = self._concluded(sync)
        if conclusion.lacking and conclusion.holder == self._host.nodeid and not sync.record_sent:
            sync.record_sent = self._multicast(
                Record(sync.ring, encode_record(self._store.ledger, self._store.history))
            )
            if not sync.record_sent:
                return False
        if not sync.asked:
            self._parse_target(sync, conclusion)
        return sync.ready

    def state_received(self, sender: NodeId, message: State) -> None:
        """Store a member's STATE message: its version of corosync.conf, and its vote on any change still undecided."""
        if self._sync is not None:
            self._sync.states[sender] = message

    def record_received(self, sender: NodeId, message: Record) -> None:
        """Receive the newest corosync.conf, which one member multicasts while a new ring synchronizes.

        The message is ignored unless this node's own copy is out of date.
        """
        sync = self._sync
        if sync is None or len(sync.states) < len(sync.members):
            return
        conclusion = self._concluded(sync)
        if sender != conclusion.holder or self._host.nodeid not in conclusion.lacking:
            return
        target, entries = decode_record(message.data)
        if target.current.ident != conclusion.ident or target.current.version != conclusion.version:
            raise BadPacket(
                "changes record of another version",
                text=f"received configuration version {target.current.version} is not the one that "
                "the members agreed on",
            )
        sync.target, sync.entries = target, entries

    def finish(self) -> None:
        """End synchronization by activating the version of corosync.conf that the new ring's members have agreed on."""
        sync, self._sync = self._sync, None
        if sync is None or sync.conclusion is None:
            return
        conclusion = sync.conclusion
        self.highest = conclusion.highest
        if conclusion.conflict:
            self._host.log(
                "err",
                "partitions that both had quorum each created a different configuration version "
                f"{conclusion.version}; only one was kept, and all members now use it. Check for lost changes "
                "(totemctl cluster config history)",
            )
        if self._store.gone:
            return
        if sync.target is not None:
            self._adopt(sync.target, sync.entries)
        if conclusion.doubtful is not None:
            # Use the acceptance reported in STATE, which the others rely on; a later one may not have been on disk.
            mine = self._host.nodeid in conclusion.doubtful_holders and sync.accepted is not None
            change = sync.accepted.change if mine and sync.accepted is not None else None
            self.in_doubt = InDoubt(conclusion.doubtful, conclusion.firm, conclusion.doubtful_holders, change)
        key_ring, self._key_ring = self._key_ring, None
        self._store.enforce(key_ring)

    def _adopt(self, target: Ledger, entries: list[HistoryEntry]) -> None:
        is_new = target.current.ident != self._store.ledger.current.ident
        before = self._store.ledger.current.version
        self._store.adopt(target, entries)
        if not is_new:
            return
        self._host.log(
            "notice",
            f"configuration version {target.current.version} was received from another member, replacing "
            f"version {before}",
        )
        try:
            key_ring = self._environment.open_box(target.current)
        except BadPacket as error:
            self._host.log(
                "err", f"the key change in configuration version {target.current.version} cannot be applied: {error}"
            )
            return
        if key_ring is not None:
            # Otherwise keep the existing keys, which this node may just have received by catching up.
            self._key_ring = key_ring

    def _concluded(self, sync: _SyncState) -> Conclusion:
        if sync.conclusion is None:
            sync.conclusion = conclude(sync.states)
        return sync.conclusion

    def _parse_target(self, sync: _SyncState, conclusion: Conclusion) -> None:
        """Start parsing the corosync.conf that the new ring will use. Stop this node if the nodelist omits it."""
        if self._host.nodeid not in conclusion.lacking:
            ledger = self._store.ledger
        elif sync.target is not None:
            ledger = sync.target
        else:
            return
        sync.asked = True
        change = ledger.active
        try:
            listed = lists_node(change.text, self._host.nodeid)
            # A replaced host can share a ring with a member that has only just learned of the replacement.
            replaced = replaces_host(change.text, self._environment.configuration().local)
        except ConfigError as error:
            self._target_parsed(sync, change, str(error))
            return
        if listed and not replaced:
            self._store.parse_change(change, lambda parsed: self._target_parsed(sync, change, parsed))
        else:
            sync.ready = True
            self._store.end(change, replaced=replaced)

    def _target_parsed(self, sync: _SyncState, change: Change, parsed: ParseResult) -> None:
        sync.ready = True
        if not isinstance(parsed, Configuration) and sync is self._sync:
            self._store.gone = True
            text = f"configuration version {change.version} of the cluster cannot be used on this node: {parsed}"
            self._host.shut_down(text, status=1)

    def _state(self, ring: RingId, accepted: Accepted | None) -> State:
        ledger = self._store.ledger
        current = ledger.current
        flags = FLAGS_IMPLIED
        flags |= FLAG_CONFIRMED if ledger.confirmed else FLAG_REVERTED if ledger.reverted else 0
        head = (ring, current.version, current.ident, digest(current.text))
        if accepted is None:
            return State(*head, flags, ledger.highest, 0, 0, 0, NO_IDENT, ())
        flags |= FLAG_FIRM if accepted.firm else 0
        change = accepted.change
        version, ident = (0, NO_IDENT) if change is None else (change.version, change.ident)
        ballot = (accepted.seq, accepted.number)
        return State(*head, flags, ledger.highest, *ballot, version, ident, accepted.members)
