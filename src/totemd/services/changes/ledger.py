"""The files in which a node stores the versions of the replicated corosync.conf.

They are written in this order:

1. `committed` holds the active configuration, with which the daemon starts.
2. `state` holds the current and previous versions, and this node's vote on any proposed change.
3. `history` lists past changes, for information only.

A node stores each vote or version before relying on it. A crash between two writes can leave the `state` file outdated,
so the `committed` file wins if they disagree.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.managed.change import CHANGE_SIZE_MAX, VERSION_MAX, Change, HistoryEntry
from totemd.record import record

COMMITTED_FILE: Final = "committed"
STATE_FILE: Final = "state"
HISTORY_FILE: Final = "history"

HISTORY_MAX: Final = 100
"""Maximum number of entries in the configuration history.

Only recent entries include the configuration's text. The next two constants limit the number and total size of those
texts.
"""

HISTORY_TEXTS_MAX: Final = 20
HISTORY_TEXT_BYTES_MAX: Final = 1024 * 1024
HANDED_OVER_MAX: Final = 50
"""Maximum number of configuration history entries that are sent to a node whose configuration is outdated."""

_FORMAT: Final = 1
_U64_MAX: Final = 2**64 - 1


@record
class Accepted:
    """This node's vote in the two-phase commit of a corosync.conf change, as stored on disk.

    - `change`: the change voted for, or None for a vote to keep the current version.
    - `seq`: the sequence number of the ring in which the vote took place.
    - `number`: counts the two-phase commits within that ring.
    - `members`: the participating nodes.
    - `firm`: true if the vote repeats one that a ring change interrupted, and absent nodes may have completed the
      original. The change can then no longer be rejected.
    """

    seq: int
    number: int
    members: tuple[NodeId, ...]
    firm: bool
    change: Change | None


@record
class Ledger:
    """A node's on-disk record of corosync.conf versions.

    - `current`: the newest committed version.
    - `previous`: the version that it replaced, or None if unknown.
    - `confirmed`: a ring has kept quorum with `current`.
    - `reverted`: this node lost quorum with `current`, and has gone back to `previous` for now.
    - `accepted`: what this node has agreed to in an unfinished two-phase commit, if anything.
    """

    current: Change
    previous: Change | None = None
    confirmed: bool = True
    reverted: bool = False
    highest: int = 0
    accepted: Accepted | None = None

    @property
    def active(self) -> Change:
        """The corosync.conf version that this node runs with: `current`, or `previous` after an automatic rollback."""
        return self.previous if self.reverted and self.previous is not None else self.current

    def committed(self, change: Change) -> Ledger:
        """Return a new record of this node's corosync.conf versions, in which `change` is the latest committed version.

        The version that was in use until now is kept as `previous`, for a possible rollback.
        """
        # The new version starts unconfirmed, so it can still be rolled back automatically.
        previous = replace(self.active, boxes={})
        return Ledger(change, previous, confirmed=False, highest=max(self.highest, change.version))

    def without_own_vote(self) -> Ledger:
        """Return a copy of this node's configuration records that is suitable for sending to another node.

        The copy omits `accepted`, this node's answer in an unfinished two-phase commit. The receiver would mistake that
        answer for its own.
        """
        return replace(self, accepted=None)

    def encode(self) -> bytes:
        """Serialize the current and previous configuration, and any uncommitted change that this node has agreed to."""
        accepted = self.accepted
        fields = [
            _FORMAT,
            self.current.encode(),
            None if self.previous is None else self.previous.encode(),
            self.confirmed,
            self.reverted,
            self.highest,
            None
            if accepted is None
            else [
                accepted.seq,
                accepted.number,
                list(accepted.members),
                accepted.firm,
                None if accepted.change is None else accepted.change.encode(),
            ],
        ]
        data: bytes = msgpack.packb(fields)
        return data

    @staticmethod
    def decode(data: bytes) -> Ledger:
        """Parse the output of `Ledger.encode`. Raise BadPacket if `data` is invalid."""
        size_max = 3 * CHANGE_SIZE_MAX + 64 * 1024
        if len(data) > size_max:
            raise _bad(
                f"the record of configuration versions is too long: {len(data)} bytes, expected at most {size_max}"
            )
        match _unpacked(data):
            case [1, bytes(current), bytes() | None as previous, bool(confirmed), bool(reverted), int(highest), last]:
                pass
            case _:
                raise _bad("cannot decode the record of configuration versions: it is corrupt or in an unknown format")
        if not 0 <= highest <= VERSION_MAX:
            raise _bad(f"the record of configuration versions is corrupt: version {highest} is out of range")
        if reverted and previous is None:
            raise _bad("the record of configuration versions is corrupt: it has a rollback but no previous version")
        return Ledger(
            current=Change.decode(current),
            previous=None if previous is None else Change.decode(previous),
            confirmed=confirmed,
            reverted=reverted,
            highest=highest,
            accepted=None if last is None else _accepted(last),
        )


def _accepted(fields: object) -> Accepted:
    match fields:
        case [int(seq), int(number), list(members), bool(firm), bytes() | None as change]:
            pass
        case _:
            raise _bad("this node's stored vote on a pending configuration change is corrupt: it has unexpected fields")
    numbers = [seq, number, *members]
    if not all(isinstance(n, int) and 0 <= n <= _U64_MAX for n in numbers) or len(members) > PROCESSOR_COUNT_MAX:
        raise _bad(
            "this node's stored vote on a pending configuration change is corrupt: "
            f"it has a number out of range, or more than {PROCESSOR_COUNT_MAX} participants"
        )
    return Accepted(seq, number, tuple(members), firm, None if change is None else Change.decode(change))


def load(stored: Mapping[str, bytes]) -> Ledger | None:
    """Decode the record of corosync.conf versions from the state files, given as {file name: content}.

    Return None if no version is stored yet. Raise BadPacket if a file is corrupt.
    """
    if COMMITTED_FILE not in stored:
        return None
    active = Change.decode(stored[COMMITTED_FILE])
    if STATE_FILE not in stored:
        return Ledger(active, highest=active.version)
    ledger = Ledger.decode(stored[STATE_FILE])
    if active.ident == ledger.active.ident:
        return ledger
    # The daemon stopped between the two writes. It starts with the text of "committed", so make that change active.
    if active.ident == ledger.current.ident:
        return replace(ledger, reverted=False)
    if active.version >= ledger.current.version:
        return ledger.committed(active)
    return replace(ledger, previous=active, reverted=True, confirmed=False)


class WriteOrder:
    """Ensures that a new configuration reaches the disk before the version metadata that refers to it.

    If writing the configuration (COMMITTED_FILE) fails, writes of the metadata (STATE_FILE) are blocked until a retry
    succeeds.
    """

    # If only "state" were updated, "committed" would still hold the previous version. After a restart that looks like a
    # rollback, and this node would make the other nodes roll back too.

    def __init__(self) -> None:
        self._committed_write_failed = False

    def objection(self, name: str) -> str:
        """Return why the file `name` in the state directory must not be written now, or "" if it may be.

        Only STATE_FILE is ever blocked. It describes the configuration in COMMITTED_FILE, so it must wait if the last
        write of COMMITTED_FILE failed.
        """
        # After a restart, a COMMITTED_FILE that is older than STATE_FILE would be mistaken for a rollback.
        return (
            f"an earlier write of the file {COMMITTED_FILE!r} failed and must succeed first; "
            "check the disk that holds the state directory"
            if self._committed_write_failed and name == STATE_FILE
            else ""
        )

    def written(self, name: str, *, stored: bool) -> None:
        """Record whether the state file `name` was written successfully (`stored`).

        The method `objection` uses this result to block writes that depend on a failed one.
        """
        if name == COMMITTED_FILE:
            self._committed_write_failed = not stored


@dataclass(slots=True)
class History:
    """A log of recent changes to the cluster's configuration and their outcomes, oldest first."""

    entries: list[HistoryEntry] = field(default_factory=list)

    def add(self, entry: HistoryEntry) -> None:
        """Add `entry`, replacing any earlier entry for the same change."""
        self.entries = [known for known in self.entries if known.ident != entry.ident]
        self.entries.append(entry)
        del self.entries[:-HISTORY_MAX]
        texts = size = 0
        for index in range(len(self.entries) - 1, -1, -1):
            known = self.entries[index]
            if known.text is None:
                continue
            texts, size = texts + 1, size + len(known.text.encode())
            if texts > HISTORY_TEXTS_MAX or size > HISTORY_TEXT_BYTES_MAX:
                self.entries[index] = replace(known, text=None)

    def outcome(self, ident: bytes) -> HistoryEntry | None:
        """Return the history entry for the change with the id `ident`; None if there is none."""
        return next((entry for entry in reversed(self.entries) if entry.ident == ident), None)

    def learn(self, entries: list[HistoryEntry]) -> None:
        """Add the missing entries from another node's configuration history, and sort the history by version."""
        known = {entry.ident for entry in self.entries}
        lacking = [_without_texts(entry) for entry in entries if entry.ident not in known]
        if lacking:
            self.entries = sorted([*lacking, *self.entries], key=lambda entry: entry.version)[-HISTORY_MAX:]

    def latest(self) -> list[HistoryEntry]:
        """Return a summary of the recent changes to corosync.conf, to send to a node that has missed them.

        The entries omit the file's text and the nodes' reasons for rejections.
        """
        return [_without_texts(entry) for entry in self.entries[-HANDED_OVER_MAX:]]


def _without_texts(entry: HistoryEntry) -> HistoryEntry:
    return replace(entry, text=None, reasons={}, why="")


def encode_entries(entries: list[HistoryEntry]) -> bytes:
    """Serialize the history of configuration changes, for storing on disk."""
    data: bytes = msgpack.packb([entry.encode() for entry in entries])
    return data


def decode_entries(data: bytes) -> list[HistoryEntry]:
    """Parse the serialized history of configuration changes. Raise BadPacket if `data` is invalid."""
    fields = _unpacked(data)
    if not isinstance(fields, list) or not all(isinstance(entry, bytes) for entry in fields):
        raise _bad("the history of configuration changes is corrupt: expected a list of binary entries")
    return [HistoryEntry.decode(entry) for entry in fields]


def encode_record(ledger: Ledger, history: History) -> bytes:
    """Serialize the current and previous configuration and the recent history, for sending to an outdated node."""
    data: bytes = msgpack.packb([ledger.without_own_vote().encode(), encode_entries(history.latest())])
    return data


def decode_record(data: bytes) -> tuple[Ledger, list[HistoryEntry]]:
    """Decode the configuration versions and history that another node sent to bring this node up to date.

    Raise BadPacket if `data` is invalid.
    """
    match _unpacked(data):
        case [bytes(ledger), bytes(entries)]:
            return replace(Ledger.decode(ledger), accepted=None), decode_entries(entries)
        case _:
            raise _bad(
                "the cluster configuration sent by another node is malformed: expected a list of two binary fields"
            )


def _unpacked(data: bytes) -> Any:
    try:
        return msgpack.unpackb(data, max_array_len=PROCESSOR_COUNT_MAX, max_map_len=0)
    except ValueError, TypeError, RecursionError, msgpack.exceptions.ExtraData, msgpack.exceptions.UnpackException:
        raise _bad("invalid msgpack") from None


def _bad(text: str) -> BadPacket:
    return BadPacket("bad configuration state", text)
