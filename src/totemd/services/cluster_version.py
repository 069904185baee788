"""Agrees on the cluster version, and stores it (protocol/, chapter "Cluster version").

The members' versions are in their records. So is what each member remembers of the absent nodes, and therefore all
members come to the same result without a message of their own.

Each daemon *commits* the version by itself, once it has seen it in a ring with a majority of the nodes. Only then does
its node store data in that release's formats, and it cannot go back from then on.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from totemd.config.model import Configuration
from totemd.errors import BadPacket, MachineError, ServiceError
from totemd.files.core import VERSION_ENTRY
from totemd.ids import NodeId
from totemd.ownership.runners import RUNNER_VERSION_ENTRY
from totemd.releases import UNKNOWN, WITNESS_ID, ClusterVersion, Part, ProgramVersion, Release, release_of
from totemd.services.base import Host
from totemd.services.client_entries import ClientEntries
from totemd.totem.capabilities import LAST_VERSIONS, VERSION
from totemd.wire.last_versions import LastSeen, decode_table, encode_table
from totemd.wire.witness import Reply

ROWS_MAX: Final = 40
"""Maximum number of absent nodes in a member's record. Those with the oldest releases come first."""
STORE_AFTER_S: Final = 1.0
"""The table is written this long after a change, so that the writes which quorum waits for go first."""
COMMIT_AFTER_S: Final = 1.0
"""A version is committed if two looks, this far apart, find it in one ring. A daemon's first ring is a passing one."""
COMMIT_RETRY_S: Final = 60.0

WITNESS_ENTRY: Final = "totemd.witness"
"""The witness's version, in the record of each member that reaches it."""

COMMITTED_FILE: Final = "cluster_version"
"""The state file with the committed version, as a line of text. The installers read it too."""

_ENTRIES: Final = {Part.DAEMON: VERSION, Part.STORE: VERSION_ENTRY, Part.RUNNER: RUNNER_VERSION_ENTRY}
_TEXT: Final = re.compile(rb"[!-~]{1,64}")


def version_text(entry: bytes) -> str | None:
    """Return the version in an entry of a member's record; None if it is empty, too long or not printable."""
    return entry.decode() if _TEXT.fullmatch(entry) else None


def shown_version(entries: Mapping[str, bytes], part: Part) -> str | None:
    """Return the version that a member's record shows for one of its programs, if any."""
    return version_text(entries.get(_ENTRIES[part], b""))


def encode_committed(release: Release) -> bytes:
    """Return the content of COMMITTED_FILE."""
    return f"{release}\n".encode()


def load_committed(load: Callable[[str], bytes | None]) -> Release:
    """Return the version that this node has committed. A damaged file counts as none, and is written again."""
    return release_of((load(COMMITTED_FILE) or b"").decode("ascii", "replace"))


def check_not_gone_back(load: Callable[[str], bytes | None], version: str) -> None:
    """Raise MachineError if the state may have formats that `version` does not know."""
    committed = load_committed(load)
    if committed > release_of(version):
        raise MachineError(
            f"this node's cluster has reached version {committed}, so totemd {version} cannot read its data: "
            f"install {committed} or later again"
        )


def _supersedes(seen: LastSeen, other: LastSeen) -> bool:
    if seen.ring_seq != other.ring_seq:
        return seen.ring_seq > other.ring_seq
    # Either may have left that ring first, so assume the worse.
    return seen.release < other.release


class ClusterVersions:
    """Keeps the table of the releases that the nodes and the witness were last seen with, and commits the version."""

    def __init__(
        self, host: Host, entries: ClientEntries, version: str, configuration: Callable[[], Configuration]
    ) -> None:
        self._host = host
        self._entries = entries
        self._records = entries.records
        self._version = version
        self._configuration = configuration
        self._file = f"versions_{host.nodeid}"
        self._ring_seq = 0
        self._is_store_due = False
        self._candidate: tuple[int, Release] | None = None
        """The ring and the version that the last look has found fit to be committed."""
        self._committed = load_committed(host.load)
        self.on_committed: Callable[[], None] = lambda: None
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
        self._commit_if_steady()

    def member_changed(self, nodeid: NodeId) -> None:
        """Handle a change of a member's record."""
        if nodeid in self._records.members:
            self._note_member(nodeid)
            self._note_witness()

    def witness_answered(self, reply: Reply) -> None:
        """Tell the members the version in the witness's reply. It tells that only to the nodes that it knows."""
        is_told = reply.record is not None and version_text(reply.version) is not None
        self._publish(reply.version if is_told else None)

    def witness_failed(self) -> None:
        """Stop vouching for the witness's version, which may change while this node cannot see it."""
        self._publish(None)

    def _publish(self, version: bytes | None) -> None:
        if version != self._records.client_entries.get(WITNESS_ENTRY):
            # If the record is full, the witness's next reply repeats this.
            with suppress(ServiceError):
                self._entries.put(self, WITNESS_ENTRY, version, lambda: None)

    # The result

    def report(self) -> ClusterVersion:
        """Return the cluster version."""
        return ClusterVersion.of(self._all_programs(), self._committed)

    def is_committed(self, release: Release) -> bool:
        """Return whether this node can no longer go back to before `release`."""
        return self._committed >= release

    def all_daemons_have(self, release: Release) -> bool:
        """Return whether no member runs an older totemd."""
        versions = [version_text(entry) or "" for entry in self._records.values(VERSION).values()]
        return all(release_of(version) >= release for version in versions)

    def _all_programs(self) -> list[ProgramVersion]:
        programs: list[ProgramVersion] = []
        for nodeid in sorted({self._host.nodeid, *self._records.members, *self._listed()}):
            programs += self._programs(nodeid)
        return programs

    def _programs(self, nodeid: NodeId) -> Iterator[ProgramVersion]:
        node = self._configuration().node(nodeid)
        name = (node.name or "") if node else ""
        running = self._running(nodeid)
        seen = self._table.get(nodeid)
        if running:
            for part, version in running.items():
                yield ProgramVersion(nodeid, name, part, version, is_present=True)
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
        if nodeid == self._host.nodeid:
            # Before the first ring, there is no record.
            running[Part.DAEMON] = self._version
        if member := self._records.members.get(nodeid):
            for part in _ENTRIES:
                if version := shown_version(member.entries, part):
                    running[part] = version
        return running

    def _running_witness(self) -> dict[Part, str]:
        entries = self._records.values(WITNESS_ENTRY).values()
        versions = [version for version in map(version_text, entries) if version]
        if not versions:
            return {}
        return {Part.WITNESS: min(versions, key=release_of)}

    # Committing

    def _commit_if_steady(self) -> None:
        """Look for a version to commit, and do so again and again until that of this daemon is committed."""
        if self._committed >= release_of(self._version):
            return
        self._host.set_timer("commit version", COMMIT_AFTER_S, self._commit_if_steady)
        release = self.report().release
        earlier, self._candidate = self._candidate, None
        if release > self._committed and self._speaks_for_cluster():
            self._candidate = (self._ring_seq, release)
            if self._candidate == earlier:
                self._host.set_timer("commit version", COMMIT_RETRY_S, self._commit_if_steady)
                self._host.persist(COMMITTED_FILE, encode_committed(release), partial(self._commit_stored, release))

    def _speaks_for_cluster(self) -> bool:
        """Return whether this ring is a majority. A new node alone knows nothing of the others, whatever its votes."""
        listed = {node.nodeid for node in self._configuration().nodes}
        if not listed:
            return self._host.has_quorum
        return 2 * len(listed & self._records.members.keys()) > len(listed)

    def _commit_stored(self, release: Release, error: str | None) -> None:
        if error is not None:
            self._host.log("warning", f"cannot commit the cluster version {release}: {error}")
            return
        self._committed = max(self._committed, release)
        self._host.log("info", f"the cluster version is {release}: this node cannot go back to an older release")
        self._host.cancel_timer("commit version")
        self.on_committed()
        self._commit_if_steady()

    # The table

    def _merge(self, table: Mapping[NodeId, LastSeen]) -> None:
        for nodeid, seen in table.items():
            if nodeid not in self._table or _supersedes(seen, self._table[nodeid]):
                self._table[nodeid] = seen

    def _note_member(self, nodeid: NodeId) -> None:
        if running := self._running(nodeid):
            self._note_oldest(nodeid, running)
        else:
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
