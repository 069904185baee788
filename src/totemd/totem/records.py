"""What the members of the installed ring know about each other (protocol/, chapter "Member records").

Every node that sends a record has the same records of all members, from the regular configuration on.
`membership/introductions.py` exchanges them while the ring forms.
"""

from collections.abc import Callable
from typing import Final

from totemd.ids import NodeId
from totemd.limits import DAEMON_ENTRIES_BYTES_MAX, PROCESSOR_COUNT_MAX
from totemd.record import record
from totemd.totem.capabilities import CAPABILITIES, IMPLIED, TOTEMD
from totemd.wire.member_records import size_of
from totemd.wire.packets import Join

_NONE: Final[frozenset[str]] = frozenset()


@record
class MemberRecord:
    """One member's capabilities and other entries, including those that this release does not know."""

    capabilities: frozenset[str]
    entries: dict[str, bytes]
    revision: int = 0
    """The number of changes that the member's clients have made to their entries."""


def is_client_entry(name: str) -> bool:
    """Return whether the entry `name` belongs to a client. Only those can change while a ring lasts."""
    return "." in name


class MemberRecords:
    """This node's own record, and the agreed records of the installed ring."""

    def __init__(self) -> None:
        # This node's record, as the next ring will get it
        self.own: set[str] = {TOTEMD, *IMPLIED}
        """This node's capabilities."""
        self.client_entries: dict[str, bytes] = {}
        self.revision = 0
        self._providers: dict[str, Callable[[], bytes | None]] = {}
        # The installed ring
        self.members: dict[NodeId, MemberRecord] = {}
        self._common = _NONE
        # Not agreed
        self.runs_totemd: dict[NodeId, bool] = {}
        """Whether each node runs totemd or corosync, according to its last join or record."""

    # This node's record

    def declare(self, capability: str, *, supported: bool = True) -> None:
        """Add a capability to this node's record, or remove it. That takes effect in the next ring."""
        if supported:
            self.own.add(capability)
        else:
            self.own.discard(capability)

    def provide(self, name: str, value: Callable[[], bytes | None]) -> None:
        """Give this node's record the entry `name`, unless `value` returns None.

        `value` is called on entering RECOVERY, and so before the old ring's last messages are delivered.
        """
        assert not is_client_entry(name), f"{name} is the name of a client's entry"
        self._providers[name] = value

    def set_client_entries(self, entries: dict[str, bytes]) -> None:
        """Replace the clients' entries. The caller tells the installed ring."""
        self.client_entries = entries
        self.revision += 1

    def own_entries(self) -> dict[str, bytes]:
        """Return this node's record as it is now."""
        entries = {CAPABILITIES: " ".join(sorted(self.own)).encode()}
        for name, provider in self._providers.items():
            value = provider()
            if value is not None:
                entries[name] = value
        assert size_of(entries) <= DAEMON_ENTRIES_BYTES_MAX, "the daemon's entries outgrow the member record"
        return entries | self.client_entries

    # The installed ring

    def all_have(self, capability: str) -> bool:
        """Return whether every member of the installed ring has `capability`; False before the first ring."""
        return capability in self._common

    def has(self, nodeid: NodeId, capability: str) -> bool:
        """Return whether node `nodeid` is a member of the installed ring, and has `capability`."""
        member = self.members.get(nodeid)
        return member is not None and capability in member.capabilities

    def values(self, name: str) -> dict[NodeId, bytes]:
        """Return the entry `name` of each member that has it, in order of node id. The values are unchecked input."""
        return {nodeid: member.entries[name] for nodeid, member in self.members.items() if name in member.entries}

    def install(self, members: dict[NodeId, MemberRecord]) -> None:
        """Take the records of a new ring."""
        self.members = members
        sets = [member.capabilities for member in members.values()]
        self._common = sets[0].intersection(*sets)
        for nodeid, member in members.items():
            self._remember(nodeid, TOTEMD in member.capabilities)

    def revise(self, nodeid: NodeId, revision: int, entries: dict[str, bytes]) -> None:
        """Replace the entries of a member's clients, unless its record is as new."""
        member = self.members.get(nodeid)
        if member is None or revision <= member.revision:
            return
        kept = {name: value for name, value in member.entries.items() if not is_client_entry(name)}
        added = {name: value for name, value in entries.items() if is_client_entry(name)}
        self.members[nodeid] = MemberRecord(member.capabilities, kept | added, revision)

    # While a ring forms

    def seems_to_run_totemd(self, nodeid: NodeId) -> bool:
        """Return whether a node ran totemd when this node last learned of it. Other nodes may disagree."""
        return self.runs_totemd.get(nodeid, False)

    def note_join(self, join: Join) -> None:
        """Note which program has sent a join. After a leave, any program may take the node's place."""
        if join.is_leave:
            self.runs_totemd.pop(join.system_from, None)
        else:
            self._remember(join.system_from, join.is_from_totemd)

    def _remember(self, nodeid: NodeId, runs_totemd: bool) -> None:
        self.runs_totemd.pop(nodeid, None)
        self.runs_totemd[nodeid] = runs_totemd
        if len(self.runs_totemd) > PROCESSOR_COUNT_MAX:
            oldest = next(iter(self.runs_totemd))
            del self.runs_totemd[oldest]
