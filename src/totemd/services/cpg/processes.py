"""The replicated table of cpg group memberships, identical on every member of the ring.

All nodes apply the same updates in the same order. So if the table is full, they all refuse the same joins.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import CPG_PROCESSES_MAX, CPG_PROCESSES_PER_NODE_MAX
from totemd.services.cpg.events import CpgMember


def _sort_key(member: CpgMember) -> tuple[NodeId, int]:
    return member.nodeid, member.pid


class _Group:
    """The member processes of one cpg group, sorted by node id and pid, with a count of members per node."""

    __slots__ = ("counts", "known", "members")

    def __init__(self) -> None:
        self.members: list[CpgMember] = []
        self.known: set[tuple[NodeId, int]] = set()
        self.counts: dict[NodeId, int] = {}


class ProcessTable:
    """The cluster-wide table of cpg group members, as a set of (group, nodeid, pid) triples."""

    def __init__(self) -> None:
        self._groups: dict[bytes, _Group] = {}
        self._per_node: dict[NodeId, int] = {}
        self._total = 0

    def __len__(self) -> int:
        return self._total

    def __contains__(self, triple: tuple[bytes, NodeId, int]) -> bool:
        group = self._groups.get(triple[0])
        return group is not None and triple[1:] in group.known

    def __iter__(self) -> Iterator[tuple[NodeId, int, bytes]]:
        """Iterate over all (nodeid, pid, group), ascending."""
        return iter(sorted((*process, name) for name, group in self._groups.items() for process in group.known))

    def node_in_group(self, name: bytes, nodeid: NodeId) -> bool:
        """Return whether any process of the node is in the group."""
        group = self._groups.get(name)
        return group is not None and nodeid in group.counts

    def count_of(self, nodeid: NodeId) -> int:
        """Return the number of group memberships that the node's processes have in total."""
        return self._per_node.get(nodeid, 0)

    def groups(self) -> list[bytes]:
        """Return the names of all non-empty groups, sorted bytewise."""
        return sorted(self._groups)

    def groups_by_age(self) -> list[bytes]:
        """Return the names of all non-empty groups, oldest first."""
        return list(self._groups)

    def members(self, name: bytes) -> tuple[CpgMember, ...]:
        """Return the group's members, ascending by (nodeid, pid); empty for an unknown group."""
        group = self._groups.get(name)
        return tuple(group.members) if group is not None else ()

    def add(self, name: bytes, nodeid: NodeId, pid: int) -> bool:
        """Add a process to the cpg group `name`.

        Return False if the process is already a member. Raise BadPacket if the node or the cluster has too many group
        members.
        """
        if (name, nodeid, pid) in self:
            return False
        if self.count_of(nodeid) >= CPG_PROCESSES_PER_NODE_MAX:
            raise BadPacket(
                "cpg too many processes",
                f"node {nodeid} has reached the limit of {CPG_PROCESSES_PER_NODE_MAX} CPG members over all groups",
            )
        if self._total >= CPG_PROCESSES_MAX:
            raise BadPacket(
                "cpg too many processes",
                f"the cluster has reached the limit of {CPG_PROCESSES_MAX} CPG members over all groups",
            )
        group = self._groups.setdefault(name, _Group())
        group.known.add((nodeid, pid))
        insort(group.members, CpgMember(nodeid, pid), key=_sort_key)
        group.counts[nodeid] = group.counts.get(nodeid, 0) + 1
        self._per_node[nodeid] = self.count_of(nodeid) + 1
        self._total += 1
        return True

    def remove(self, name: bytes, nodeid: NodeId, pid: int) -> bool:
        """Remove a process from the cpg group `name`. Return False if the process is not a member."""
        group = self._groups.get(name)
        if group is None or (nodeid, pid) not in group.known:
            return False
        group.known.remove((nodeid, pid))
        del group.members[bisect_left(group.members, (nodeid, pid), key=_sort_key)]
        _decrement(group.counts, nodeid)
        _decrement(self._per_node, nodeid)
        self._total -= 1
        if not group.known:
            del self._groups[name]
        return True


def _decrement(counts: dict[NodeId, int], nodeid: NodeId) -> None:
    counts[nodeid] -= 1
    if not counts[nodeid]:
        del counts[nodeid]
