"""The lists of group members (join lists) sent and received while cpg synchronizes a new ring."""

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import CPG_JOIN_LIST_ENTRIES_MAX, CPG_PROCESSES_PER_NODE_MAX
from totemd.services.cpg.local import LocalProcess, LocalProcesses
from totemd.wire.cpg import JoinList, JoinListEntry


class Round:
    """The lists of group members that the nodes exchange during one cpg synchronization."""

    # Created by sync_init and discarded by sync_activate or sync_abort, so nothing leaks into the next synchronization.

    def __init__(self, members: tuple[NodeId, ...]) -> None:
        self._members = members
        self.down_list_sent = False
        self._unsent: list[LocalProcess] | None = None
        self._announced: dict[NodeId, set[tuple[bytes, int]]] = {}

    def next_join_list(self, local: LocalProcesses) -> JoinList | None:
        """Return the next batch of local group members to announce during synchronization; None when all are sent.

        The same batch is returned until `sent` is called.
        """
        # Skip disconnected clients; check before every message, since a client may die between two. Still announce
        # processes that are merely leaving: their earlier messages are still queued, and all nodes would drop them.
        unsent = local.joined() if self._unsent is None else self._unsent
        self._unsent = [p for p in unsent if p.unsent_leave is None or p.endpoint is not None]
        chunk = self._unsent[:CPG_JOIN_LIST_ENTRIES_MAX]
        return JoinList(tuple(JoinListEntry(process.pid, process.group) for process in chunk)) if chunk else None

    def sent(self, joins: JoinList) -> None:
        """Record that a batch of this node's cpg group members has been announced to the new ring.

        `joins` is the batch, as returned by `next_join_list`. The next call of that method returns the following batch.
        """
        assert self._unsent is not None
        del self._unsent[: len(joins.entries)]

    def announce(self, sender: NodeId, joins: JoinList) -> None:
        """Record a join list: cpg group members that run on node `sender`. Ignore it if that node is not in the ring.

        Raise BadPacket if the node lists more than `CPG_PROCESSES_PER_NODE_MAX` members in total.
        """
        if sender not in self._members:
            return
        announced = self._announced.setdefault(sender, set())
        for entry in joins.entries:
            if len(announced) >= CPG_PROCESSES_PER_NODE_MAX and (entry.group, entry.pid) not in announced:
                raise BadPacket(
                    "cpg too many processes",
                    f"node {sender} announced more than {CPG_PROCESSES_PER_NODE_MAX} CPG members, "
                    "the limit per node over all groups",
                )
            announced.add((entry.group, entry.pid))

    def announcers(self) -> list[NodeId]:
        """Return the sorted ids of the nodes that have announced their cpg group members in this synchronization."""
        return sorted(self._announced)

    def announced_by(self, nodeid: NodeId) -> set[tuple[bytes, int]]:
        """Return the group members on node `nodeid`, as (group name, pid), from the join lists that it has sent."""
        return self._announced.get(nodeid, set())
