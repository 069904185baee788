"""Stores, parses and activates the versions of the cluster's replicated configuration on one node.

Writes reach the disk in the order in which they were requested. There are two ways of handling a failed write:

- Saving a committed change is retried until it succeeds, because other nodes already use the change.
- A failure to save this node's approval of a proposed change is reported to the caller, which must not send an approval
  that is not on disk.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from itertools import count
from typing import Final

from totemd.config.model import Configuration
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.change import Change, HistoryEntry, clipped, entry_of
from totemd.services.base import Host
from totemd.services.changes.api import Environment
from totemd.services.changes.ledger import (
    COMMITTED_FILE,
    HISTORY_FILE,
    STATE_FILE,
    Accepted,
    History,
    Ledger,
    decode_entries,
    encode_entries,
    load,
)
from totemd.services.changes.majorities import can_go_back

STORE_AGAIN_S: Final = 1.0
_STORE: Final = "changes.store"
REASONS_KEPT_MAX: Final = 16
REASON_KEPT_MAX: Final = 256
PENDING_PARSES_MAX: Final = 64

type ParseResult = Configuration | str | None
"""The result of parsing a corosync.conf: the configuration, an error message, or None if it does not list this node."""


class ChangeStore:
    """One node's copy of the replicated corosync.conf: stores, parses and activates its versions, and logs changes.

    The constructor's `configuration` is the active version, already parsed.
    """

    def __init__(
        self, host: Host, environment: Environment, stored: Mapping[str, bytes], configuration: Configuration
    ) -> None:
        """Load the saved versions of corosync.conf from `stored`, which maps state file names to their contents.

        Raise BadPacket if the saved state is corrupt or missing.
        """
        ledger = load(stored)
        if ledger is None:
            raise BadPacket(
                "bad configuration state",
                text="the saved copy of corosync.conf (the file 'committed') is missing from totemd's state directory",
            )
        self.ledger = ledger
        self.history = History(decode_entries(stored[HISTORY_FILE]) if HISTORY_FILE in stored else [])
        if self.history.outcome(ledger.current.ident) is None:
            self.history.add(entry_of(ledger.current, "committed"))
        self.in_force = ledger.active.ident
        self._on_disk = [ledger]
        """The records of corosync.conf versions (`Ledger`) that this node might find on disk if it crashed now.

        The first is the record last written successfully. The others are still being written, oldest first.
        """
        self.gone = False
        """Whether this node has been removed from the cluster."""
        self._host = host
        self._environment = environment
        self._write_ids = count(1)
        self._storing: dict[bytes, Callable[[str | None], None]] = {}
        self._write_error = ""
        """The latest error from saving the replicated configuration to disk; "" once a retry has succeeded."""
        self._parsed: dict[bytes, Configuration] = {ledger.active.ident: configuration}
        self._parse_callbacks: dict[bytes, list[Callable[[ParseResult], None]]] = {}

    def prepare(self) -> None:
        """Parse the previous configuration in advance, so that an automatic rollback can activate it at once."""
        ledger = self.ledger
        if not ledger.confirmed and not ledger.reverted and ledger.previous is not None:
            self.parse_change(ledger.previous, lambda meaning: None)

    # Parsing

    def parse_change(self, change: Change, then: Callable[[ParseResult], None]) -> None:
        """Parse the corosync.conf text in `change`, and pass the result to the callback `then`.

        If the result is cached, `then` is called before this method returns.
        """
        known = self._parsed.get(change.ident)
        if known is not None:
            then(known)
            return

        def on_parsed(meaning: ParseResult) -> None:
            if isinstance(meaning, Configuration):
                self._parsed[change.ident] = meaning
            then(meaning)

        self.examine(change.ident, change.text, on_parsed)

    def examine(self, ident: bytes, text: str, then: Callable[[ParseResult], None]) -> None:
        """Parse the corosync.conf `text` in the background, and pass the result to the callback `then`.

        `ident` is a unique id of the text. If that text is already being parsed, `then` gets the result of that parse.
        """
        waiting = self._parse_callbacks.get(ident, [])
        if (not waiting and len(self._parse_callbacks) >= PENDING_PARSES_MAX) or len(waiting) >= PENDING_PARSES_MAX:
            then("too many configuration checks are running on this node; try again")
            return
        self._parse_callbacks[ident] = waiting
        waiting.append(then)
        if len(waiting) == 1:
            self._environment.check(ident, text)

    def configuration_checked(self, ident: bytes, meaning: ParseResult) -> None:
        """Finish the background parse of a corosync.conf text, by calling the callbacks given to `examine`.

        `ident` identifies the text. `meaning` is the parsed configuration, or an error message.
        """
        for then in self._parse_callbacks.pop(ident, []):
            then(meaning)

    def meaning(self, change: Change | None) -> Configuration | None:
        """Return the parsed form of the configuration text in `change`, or None if it has not been parsed yet."""
        return None if change is None else self._parsed.get(change.ident)

    # Persistence

    def store(self, name: str, data: bytes, done: Callable[[str | None], None] | None = None) -> None:
        """Write `data` to the file `name` in the state directory, then call `done` with None or the error.

        Without `done`, a failed write is retried until it succeeds.
        """
        ticket = next(self._write_ids).to_bytes(8, "big")
        self._storing[ticket] = self._retry_on_error if done is None else done
        self._environment.store(name, data, ticket)

    def change_stored(self, ticket: bytes, error: str | None) -> None:
        """Pass the result of a state file write to its callback. `ticket` is the write's id, and `error` is None on
        success."""
        done = self._storing.pop(ticket, None)
        if done is not None:
            done(error)

    def store_all(self) -> None:
        """Write all three state files: the active configuration, the version record (ledger) and the history."""
        self.store(COMMITTED_FILE, self.ledger.active.encode())
        self._store_ledger(self._retry_on_error)
        self.store_history()

    def store_history(self) -> None:
        """Save the list of past configuration changes and their outcomes to disk."""
        self.store(HISTORY_FILE, encode_entries(self.history.entries))

    def _retry_on_error(self, error: str | None) -> None:
        if error is not None:
            if not self._write_error:
                self._host.log("err", f"saving the cluster configuration failed and will be retried: {error}")
            self._write_error = error
            self._host.set_timer(_STORE, STORE_AGAIN_S, self.store_all)
        elif self._write_error and not self._storing:
            self._host.log(
                "notice", "the cluster configuration has now been stored on disk, after earlier write failures"
            )
            self._write_error = ""

    def accept(self, accepted: Accepted, done: Callable[[str | None], None]) -> None:
        """Write this node's vote on a proposed corosync.conf change to disk, then call `done` with None or the error.

        This is the prepare phase of the change's two-phase commit.
        """
        version = 0 if accepted.change is None else accepted.change.version
        before, highest = self.ledger.accepted, max(self.ledger.highest, version)
        self.ledger = replace(self.ledger, accepted=accepted, highest=highest)

        def stored(error: str | None) -> None:
            if error is not None and accepted.change is not None and self.ledger.accepted is accepted:
                # Undo the acceptance, so that no node concludes that the change was decided with this one.
                self.ledger = replace(self.ledger, accepted=before)
            done(error)

        self._store_ledger(stored)

    def skip_versions(self, highest: int) -> None:
        """Make sure that the next corosync.conf gets a config_version above `highest`."""
        self.ledger = replace(self.ledger, highest=max(self.ledger.highest, highest))

    def discard_accepted(self, ring_seq: int, members: tuple[NodeId, ...]) -> None:
        """Withdraw this node's stored vote for an uncommitted corosync.conf change, if there is one.

        `ring_seq` and `members` describe the new ring, in which the vote is withdrawn.
        """
        if self.remembers:
            # Overwrite the vote with one to keep the current file. This counts as the first vote in the new ring.
            self.accept(Accepted(ring_seq, 0, members, False, None), self._retry_on_error)

    @property
    def is_stored(self) -> bool:
        """Whether the latest committed corosync.conf is on this node's disk, with no later proposal pending there."""
        return self._on_disk[0].current.ident == self.ledger.current.ident and not self.remembers

    def _store_ledger(self, done: Callable[[str | None], None]) -> None:
        ledger = self.ledger
        self._on_disk.append(ledger)

        def stored(error: str | None) -> None:
            # Writes complete in order, so this is the oldest pending one.
            del self._on_disk[0 if error is None else 1]
            done(error)

        self.store(STATE_FILE, ledger.encode(), stored)

    @property
    def remembers(self) -> bool:
        """Whether this node's vote for an uncommitted corosync.conf change may be on disk.

        A vote that is still being written counts too, because a restart could find it.
        """
        current = self.ledger.current.ident
        known = [ledger.accepted for ledger in self._on_disk if ledger.current.ident == current]
        return any(accepted is not None and accepted.change is not None for accepted in known)

    @property
    def accepted(self) -> Accepted | None:
        """This node's vote in the two-phase commit of the next corosync.conf version; None if no vote is on disk
        yet.
        """
        # A vote that is still being written is ignored: its write may fail, and no other node has been told of it.
        known = self._on_disk[0]
        return known.accepted if known.current.ident == self.ledger.current.ident else None

    # Activation

    def commit(self, change: Change, configuration: Configuration | None, key_ring: bytes | None) -> None:
        """Store and activate a committed configuration change.

        `configuration` is the new configuration in parsed form. Pass None if the change removes this node from the
        cluster; the daemon then stops.
        """
        before = self.ledger
        if before.reverted:
            self.history.add(entry_of(before.current, "rolled-back"))
        self.ledger = before.committed(change)
        self.history.add(entry_of(change, "committed"))
        self.store_all()
        if configuration is None:
            self.end(change)
        else:
            self._parsed[change.ident] = configuration
            self.enforce(key_ring)
        self._prune_parsed()

    def refuse(self, change: Change, why: str, reasons: Mapping[NodeId, str]) -> HistoryEntry:
        """Add a failed configuration change to the history, and return the new entry.

        `why` describes the failure, and `reasons` holds the nodes' objections. The change is recorded as "rejected" if
        any node objected, and otherwise as "aborted".
        """
        kept = dict(sorted(reasons.items())[:REASONS_KEPT_MAX])
        short = {nodeid: clipped(reason, REASON_KEPT_MAX) for nodeid, reason in kept.items()}
        entry = entry_of(change, "rejected" if reasons else "aborted", short)
        entry = replace(entry, why=clipped(why, REASON_KEPT_MAX))
        self.history.add(entry)
        self.store_history()
        return entry

    def adopt(self, ledger: Ledger, entries: list[HistoryEntry]) -> None:
        """Replace this node's stored corosync.conf versions with those received from a more up-to-date node.

        `ledger` holds that node's current and previous version, and `entries` its log of past changes. The daemon keeps
        running with its old configuration until `enforce` is called.
        """
        accepted = self.ledger.accepted if ledger.current.ident == self.ledger.current.ident else None
        highest = max(self.ledger.highest, ledger.highest)
        if ledger.current.ident == self.ledger.current.ident and self.ledger.confirmed:
            ledger = replace(ledger, confirmed=True, reverted=False)
        self.ledger = replace(ledger, accepted=accepted, highest=highest)
        self.history.learn(entries)
        if self.history.outcome(ledger.current.ident) is None:
            self.history.add(entry_of(ledger.current, "committed"))
        self.store_all()

    def confirm(self) -> None:
        """Mark the current corosync.conf as known to work, so that it is never rolled back automatically.

        Call this once a ring that uses this configuration has kept quorum.
        """
        self.ledger = replace(self.ledger, confirmed=True)
        self._store_ledger(self._retry_on_error)
        self._prune_parsed()

    @property
    def can_revert(self) -> bool:
        """Whether this node may roll back to the previous configuration without the other nodes' agreement."""
        # A rollback is allowed if the new version has not proven to work yet, and changed neither the quorum rules nor
        # the keys.
        ledger = self.ledger
        if ledger.confirmed or ledger.reverted or ledger.current.boxes:
            return False
        old, new = self.meaning(ledger.previous), self.meaning(ledger.current)
        return old is not None and new is not None and can_go_back(old, new)

    def revert(self) -> None:
        """Roll this node back to the previous configuration, because the cluster lost quorum with the new one."""
        # The rollback is provisional until a quorate ring commits it.
        self.ledger = replace(self.ledger, reverted=True)
        self.history.add(entry_of(self.ledger.current, "reverted"))
        self.store_all()
        self.enforce(None)

    def enforce(self, key_ring: bytes | None) -> None:
        """Make the daemon use the configuration `ledger.active`, and write that configuration to corosync.conf.

        The configuration must have been parsed first, for example by `parse_change`. If the new settings require a
        restart, the daemon shuts down.

        If `key_ring` is given, also switch to those encryption keys and save them. Do nothing if the configuration is
        already in use and `key_ring` is None.
        """
        active = self.ledger.active
        if active.ident == self.in_force and key_ring is None:
            return
        configuration = self._parsed[active.ident]
        self.in_force = active.ident
        error = self._environment.activate(configuration)
        if key_ring is not None:
            self._environment.switch_keys(key_ring)
        self._environment.write(active.text, key_ring)
        if error is not None:
            self._host.shut_down(f"configuration version {active.version} requires a restart: {error}", status=1)

    def end(self, change: Change, *, replaced: bool = False) -> None:
        """Stop the daemon, because a configuration change has removed this node from the cluster.

        `replaced` means that the change has given this node's id to another host.
        """
        self.gone = True
        self._environment.taken_out()
        if replaced:
            reason = "this node was replaced by another host"
        elif change.kind == "leave":
            reason = "this node has left the cluster"
        else:
            reason = "this node was taken out of the cluster's nodelist"
        if change.who and not replaced:
            reason = f"{reason}, as requested by {clipped(change.who)}"
        self._host.shut_down(f"{reason} (configuration version {change.version})")

    def _prune_parsed(self) -> None:
        ledger = self.ledger
        keep = {ledger.current.ident, ledger.active.ident}
        if not ledger.confirmed and ledger.previous is not None:
            keep.add(ledger.previous.ident)
        self._parsed = {ident: meaning for ident, meaning in self._parsed.items() if ident in keep}
