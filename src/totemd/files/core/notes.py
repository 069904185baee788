"""In-memory data that all nodes share: a cluster log, and key-value pairs that each node publishes as its status.

Both work without quorum, so they can be used to report a loss of quorum. A node's key-value pairs last until
totemd-files stops on that node. The log lasts as long as totemd-files on any node has a copy.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from hashlib import blake2b
from typing import Final

import msgpack

from totemd.errors import printable
from totemd.files.core.errors import FileError
from totemd.files.core.messages import (
    LOG_MAX,
    LOG_TEXT_MAX,
    SEVERITIES,
    VALUES_BYTES_MAX,
    VALUES_MAX,
    LogDigest,
    LogEntries,
    LogEntry,
    Member,
    Note,
    Values,
    encode_log,
)
from totemd.files.core.operations import NUMBER_MAX

NAME_BYTES_MAX: Final = 255


class Notes:
    """This node's copy of the cluster log and of the key-value pairs that each node publishes as its status."""

    def __init__(self, nodeid: int, send: Callable[[Note], None], wall_ns: Callable[[], int]) -> None:
        self._nodeid = nodeid
        self._send = send
        self._wall_ns = wall_ns
        self._own: dict[str, bytes] = {}
        self._others: dict[Member, dict[str, bytes]] = {}
        self._log: tuple[LogEntry, ...] = ()
        # Nothing is sent while this is None.
        self._me: Member | None = None
        """This process's (node id, pid) in the process group; None while it is not a member."""
        self._members: frozenset[Member] = frozenset()
        self._digests: dict[Member, bytes] = {}
        """The checksum of each member's copy of the cluster log, as received since the last membership change."""
        self._owes_digest = False
        self._owes_values = False

    # Queries

    @property
    def log(self) -> tuple[LogEntry, ...]:
        """The latest entries of the cluster log, an in-memory message log that all nodes share. Oldest first."""
        return self._log

    def values(self) -> dict[int, Mapping[str, bytes]]:
        """Return the key-value pairs that each node publishes as its status, by node id."""
        found: dict[int, Mapping[str, bytes]] = {nodeid: values for (nodeid, _), values in self._others.items()}
        found[self._nodeid] = self._own
        return {nodeid: values for nodeid, values in sorted(found.items()) if values}

    # Requests from local clients

    def set(self, name: str, value: bytes | None) -> None:
        """Publish a key-value pair as part of this node's status. A `value` of None deletes the key.

        Raise FileError if the name is invalid, or if the node's pairs would exceed their count or size limit.
        """
        if not 0 < len(name.encode(errors="replace")) <= NAME_BYTES_MAX or not name.isprintable():
            raise FileError(
                "invalid",
                f"invalid name {printable(name)[:40]!r}: "
                f"a status value's name must be printable and have 1 to {NAME_BYTES_MAX} bytes",
            )
        changed = _apply_changes(self._own, {name: value})
        if changed is None:
            text = f"a node can have at most {VALUES_MAX} status values, with {VALUES_BYTES_MAX} bytes in total"
            raise FileError("full", text)
        if changed != self._own:
            self._own = changed
            self._send_if_member(Values({name: value}, whole=False))

    def say(self, severity: str, text: str) -> None:
        """Append an entry to the cluster log. Raise FileError if the severity is unknown."""
        if severity not in SEVERITIES:
            raise FileError(
                "invalid", f"invalid severity {printable(severity)[:40]!r}: expected one of {', '.join(SEVERITIES)}"
            )
        logical_time = min(self._log[-1].turn + 1 if self._log else 1, NUMBER_MAX)
        entry = LogEntry(logical_time, self._nodeid, self._wall_ns(), severity, printable(text)[:LOG_TEXT_MAX])
        self._merge([entry])
        self._send_if_member(LogEntries((entry,)))

    def _send_if_member(self, note: Note) -> None:
        if self._me is not None:
            self._send(note)

    # Events from the group

    def view(self, me: Member, members: Collection[Member]) -> None:
        """Handle a membership change in the cpg group of the totemd-files processes. `me` is this process."""
        joined = frozenset(members) - self._members
        self._members = frozenset(members)
        self._me = me if me in self._members else None
        self._others = {member: values for member, values in self._others.items() if member in self._members}
        self._digests = {}
        self._owes_digest = True
        if joined:
            self._owes_values = True

    def synchronize(self) -> None:
        """Send what the membership changes since the last call require: the log's digest, and values for newcomers."""
        if self._owes_digest:
            self._send_if_member(LogDigest(self._digest()))
        if self._owes_values and self._own:
            self._send_if_member(Values(dict(self._own), whole=True))
        self._owes_digest = self._owes_values = False

    def received(self, sender: Member, note: Note) -> None:
        """Update this node's copy of the cluster log, or of the nodes' status values, from the multicast `note`.

        Messages must be passed in the ring's total order.
        """
        if isinstance(note, LogEntries):
            self._merge(note.entries)
        elif isinstance(note, LogDigest):
            self._compare(sender, note.digest)
        elif sender != self._me:
            known = _apply_changes({} if note.whole else self._others.get(sender, {}), note.values)
            if known is not None:
                self._others[sender] = known

    def _merge(self, entries: Iterable[LogEntry]) -> None:
        found = sorted(
            {*self._log, *entries}, key=lambda one: (one.turn, one.nodeid, one.time_ns, one.severity, one.text)
        )
        self._log = tuple(found[-LOG_MAX:])

    def _digest(self) -> bytes:
        packed: bytes = msgpack.packb(encode_log(self._log))
        return blake2b(packed, digest_size=16).digest()

    def _compare(self, sender: Member, digest: bytes) -> None:
        """Record the checksum of `sender`'s copy of the shared log messages. Synchronize the copies if they differ."""
        # Once all members have sent a checksum, each distinct copy is multicast once: among the members that have the
        # same copy, the one with the lowest node id sends it.
        self._digests[sender] = digest
        if len(self._digests) < len(self._members) or len(set(self._digests.values())) == 1 or self._me is None:
            return
        same_digest = [member for member, other in self._digests.items() if other == self._digests[self._me]]
        if self._me == min(same_digest) and self._log:
            self._send(LogEntries(self._log))


def _apply_changes(values: Mapping[str, bytes], changes: Mapping[str, bytes | None]) -> dict[str, bytes] | None:
    """Return a node's published key-value pairs with `changes` applied; None if they would be too many or too large."""
    changed = {name: value for name, value in {**values, **changes}.items() if value is not None}
    size = sum(len(name.encode(errors="replace")) + len(value) for name, value in changed.items())
    return changed if len(changed) <= VALUES_MAX and size <= VALUES_BYTES_MAX else None
