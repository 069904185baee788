"""Agrees on the cluster version, and stores it (protocol/, chapter "Cluster version").

The members' versions are in their records. So is what each member remembers of the absent nodes, and therefore all
members come to the same result without a message of their own.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from totemd.config.model import Configuration
from totemd.errors import BadPacket, ServiceError
from totemd.files.core import SLICES, VERSION_ENTRY
from totemd.ids import NodeId
from totemd.ownership.runners import RUNNER_ENTRY, RUNNER_VERSION_ENTRY
from totemd.releases import UNKNOWN, WITNESS_ID, ClusterVersion, Part, ProgramVersion, release_of
from totemd.services.base import Host
from totemd.services.client_entries import ClientEntries
from totemd.services.versions import Versions, version_text
from totemd.totem.capabilities import LAST_VERSIONS, TOTEMD
from totemd.wire.last_versions import LastSeen, decode_table, encode_table
from totemd.wire.witness import Reply

ROWS_MAX: Final = 40
"""Maximum number of absent nodes in a member's record. Those with the oldest releases come first."""
STORE_AFTER_S: Final = 1.0
"""The table is written this long after a change, so that the writes which quorum waits for go first."""

WITNESS_ENTRY: Final = "totemd.witness"
"""The witness's version, in the record of each member that reaches it."""

_BEFORE_RECORDS: Final = "0.3 or older"
_BEFORE_WITNESS_VERSIONS: Final = "0.4 or older"


class _Entries(NamedTuple):
    """The names of a program's entries in its node's record."""

    version: str
    of_0_4: str
    """Release 0.4 sets only this one."""


_ENTRIES: Final = {
    Part.STORE: _Entries(VERSION_ENTRY, SLICES),
    Part.RUNNER: _Entries(RUNNER_VERSION_ENTRY, RUNNER_ENTRY),
}


def shown_version(entries: Mapping[str, bytes], part: Part) -> str | None:
    """Return the version that a member's record shows for its store or runner, if any."""
    names = _ENTRIES[part]
    if version := version_text(entries.get(names.version, b"")):
        return version
    if names.of_0_4 in entries:
        return "0.4"
    return None


def _supersedes(seen: LastSeen, other: LastSeen) -> bool:
    if seen.ring_seq != other.ring_seq:
        return seen.ring_seq > other.ring_seq
    # Either may have left that ring first, so assume the worse.
    return seen.release < other.release


class ClusterVersions:
    """Keeps the table of the releases that the nodes and the witness were last seen with."""

    def __init__(
        self, host: Host, entries: ClientEntries, daemons: Versions, configuration: Callable[[], Configuration]
    ) -> None:
        self._host = host
        self._entries = entries
        self._records = entries.records
        self._daemons = daemons
        self._configuration = configuration
        self._file = f"versions_{host.nodeid}"
        self._ring_seq = 0
        self._is_store_due = False
        self._table: dict[NodeId, LastSeen] = {}
        # Without the file, this node only has nothing to add to the other members' memory.
        with suppress(BadPacket):
            self._table = decode_table(host.load(self._file) or b"")

    # Inputs

    def entry(self, members: Collection[NodeId]) -> bytes | None:
        """Return what this node tells a forming ring of `members` about the other nodes and the witness."""
        absent = [nodeid for nodeid in self._listed() if nodeid in self._table and nodeid not in members]
        if not absent:
            return None
        absent.sort(key=lambda nodeid: self._table[nodeid].release)
        return encode_table({nodeid: self._table[nodeid] for nodeid in absent[:ROWS_MAX]})

    def ring_formed(self, ring_seq: int) -> None:
        """Rebuild the table from the new ring's records alone, as all members do ([VER-3])."""
        self._ring_seq = ring_seq
        self._table = {}
        for data in self._records.values(LAST_VERSIONS).values():
            try:
                self._merge(decode_table(data))
            except BadPacket as error:
                self._host.log("warning", f"ignoring a member's table of versions: {error}")
        for nodeid in self._records.members:
            self._note_member(nodeid)
        self._note_witness()

    def member_changed(self, nodeid: NodeId) -> None:
        """Handle a change of a member's record, or the announcement of its version."""
        if nodeid in self._records.members:
            self._note_member(nodeid)
            self._note_witness()

    def witness_answered(self, reply: Reply) -> None:
        """Tell the members the version in the witness's reply, which is empty before release 0.5."""
        if reply.record is None:
            # A witness tells its version only to the nodes that it knows.
            self._publish(None)
        else:
            self._publish(reply.version if version_text(reply.version) else b"")

    def witness_failed(self) -> None:
        """Stop vouching for the witness's version, which may change while this node cannot see it."""
        self._publish(None)

    def _publish(self, version: bytes | None) -> None:
        if version != self._records.client_entries.get(WITNESS_ENTRY):
            # If the record is full, the witness's next reply repeats this.
            with suppress(ServiceError):
                self._entries.put(self, WITNESS_ENTRY, version, lambda: None)

    # The result

    def report(self, without_entry: Collection[tuple[NodeId, Part]]) -> ClusterVersion:
        """Return the cluster version. `without_entry` are the connected programs that no record shows."""
        programs: list[ProgramVersion] = []
        for nodeid in sorted({self._host.nodeid, *self._records.members, *self._listed()}):
            programs += self._programs(nodeid, without_entry)
        return ClusterVersion.of(programs)

    def _programs(self, nodeid: NodeId, without_entry: Collection[tuple[NodeId, Part]]) -> Iterator[ProgramVersion]:
        node = self._configuration().node(nodeid)
        name = (node.name or "") if node else ""
        running = self._running(nodeid)
        seen = self._table.get(nodeid)
        if running:
            for part in Part:
                if part in running or (nodeid, part) in without_entry:
                    yield ProgramVersion(nodeid, name, part, running.get(part, _BEFORE_RECORDS), is_present=True)
        elif seen is None:
            part = Part.WITNESS if nodeid == WITNESS_ID else Part.DAEMON
            yield ProgramVersion(nodeid, name, part, "", is_present=False)
        elif seen.part is not None:
            yield ProgramVersion(nodeid, name, seen.part, str(seen.release), is_present=False)

    def _listed(self) -> list[NodeId]:
        configuration = self._configuration()
        listed = [node.nodeid for node in configuration.nodes]
        if configuration.quorum.witness is not None:
            listed.append(WITNESS_ID)
        return listed

    def _running(self, nodeid: NodeId) -> dict[Part, str]:
        """Return the versions that the ring shows of a node's programs; none for corosync or an absent node."""
        if nodeid == WITNESS_ID:
            return self._running_witness()
        running = {}
        if daemon := self._daemons.of(nodeid):
            running[Part.DAEMON] = daemon
        elif self._records.has(nodeid, TOTEMD):
            running[Part.DAEMON] = _BEFORE_RECORDS
        if member := self._records.members.get(nodeid):
            for part in _ENTRIES:
                if version := shown_version(member.entries, part):
                    running[part] = version
        return running

    def _running_witness(self) -> dict[Part, str]:
        entries = self._records.values(WITNESS_ENTRY).values()
        versions = [version_text(entry) or _BEFORE_WITNESS_VERSIONS for entry in entries]
        if not versions:
            return {}
        return {Part.WITNESS: min(versions, key=release_of)}

    # The table

    def _merge(self, table: Mapping[NodeId, LastSeen]) -> None:
        for nodeid, seen in table.items():
            if nodeid not in self._table or _supersedes(seen, self._table[nodeid]):
                self._table[nodeid] = seen

    def _note_member(self, nodeid: NodeId) -> None:
        if running := self._running(nodeid):
            self._note_oldest(nodeid, running)
        elif self._records.lacks(nodeid, TOTEMD):
            self._note(nodeid, LastSeen(self._ring_seq, UNKNOWN, None))

    def _note_witness(self) -> None:
        if running := self._running_witness():
            self._note_oldest(WITNESS_ID, running)

    def _note_oldest(self, nodeid: NodeId, running: Mapping[Part, str]) -> None:
        oldest = min(running, key=lambda part: release_of(running[part]))
        self._note(nodeid, LastSeen(self._ring_seq, release_of(running[oldest]), oldest))

    def _note(self, nodeid: NodeId, seen: LastSeen) -> None:
        if seen == self._table.get(nodeid):
            return
        self._table[nodeid] = seen
        if not self._is_store_due:
            self._is_store_due = True
            self._host.set_timer("store versions", STORE_AFTER_S, self._store)

    def _store(self) -> None:
        self._is_store_due = False
        self._host.persist(self._file, encode_table(self._table))
