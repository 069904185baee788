"""Carries out the series of corosync.conf changes that is needed to add or remove a cluster node.

A new node enters the nodelist with no votes. It gets its votes once it is in the ring, or is dropped if it never
appears. A leaving node first gives up its votes. Once it is out of the ring, it is removed permanently and the
remaining nodes get a new key. Each change adds or removes at most one vote, so that old and new majorities overlap.

Every node plans these changes, so no particular node has to stay up. The quorate member with the lowest id proposes
each change, and retries until the change takes effect. New and leaving nodes never propose these changes.

Call `update` whenever corosync.conf, the membership or quorum changes. Call `decide` at `next_deadline`.
"""

from collections.abc import Collection
from math import inf
from typing import Final, Literal

from totemd.config.model import Configuration, NodeEntry
from totemd.errors import OperatorError
from totemd.ids import NodeId
from totemd.managed.departure import NO_STORES, Stores, witness_obstacle
from totemd.managed.editing.nodelist import (
    JOINING_VOTES,
    LEAVING,
    TWO_NODE,
    drop_node,
    drop_two_node,
    remove_node,
    set_votes,
    setting,
)
from totemd.managed.editing.witness import drop_witness
from totemd.managed.join.joiner import JOIN_TIMEOUT_S
from totemd.managed.node_status import is_leaving, joining_votes
from totemd.naming import node_name
from totemd.record import record

RETRY_S: Final = 1.0
"""Initial delay before retrying a configuration change that gives a joining node a vote or removes an absent node."""
# Retries back off up to this limit, because each leaves an entry in the configuration history.
RETRY_MAX_S: Final = 60.0
"""Maximum delay before retrying a configuration change that gives a joining node a vote or removes an absent node."""


class AlreadyCompleted(OperatorError):
    """A planned edit of corosync.conf, such as giving a new node its votes, has already been made."""


@record
class Completion:
    """An edit of corosync.conf that is one step in adding or removing a node. `kind` is one of:

    - "count": raise a new node's quorum_votes by one. A new node starts at 0, and gains its votes one edit at a time.
    - "abort-join": drop a new node that never entered the ring.
    - "leave": permanently remove a leaving node.
    """

    kind: Literal["count", "abort-join", "leave"]
    nodeid: NodeId
    name: str
    votes: int = 0
    # Each change adds only one vote.
    joins: bool = False
    """Whether a newly added node is still marked as joining in corosync.conf after this edit.

    A new node starts with no quorum votes and gains one per edit. It keeps the mark until it has them all.
    """
    # Removing two_node in a separate change could cost the running nodes their quorum.
    ends_two_node: bool = False
    """Whether the edit also removes the two_node option, because a third node gets a vote."""
    ends_witness: bool = False
    """Whether the edit also retires the witness, because the nodes now have three votes."""

    @property
    def what(self) -> str:
        """A line for the configuration history, such as "node 3 (gamma) has left"."""
        label = node_name(self.nodeid, self.name)
        if self.kind == "count":
            verb = "joins" if self.joins else "has joined"
            clauses = [f"{label} {verb} with {self.votes} vote{'' if self.votes == 1 else 's'}"]
            if self.ends_two_node:
                clauses.append("two_node is now disabled, as there are more than two nodes")
            if self.ends_witness:
                clauses.append("the witness is no longer used (on its host, run: totemctl witness forget)")
            return "; ".join(clauses)
        if self.kind == "leave":
            return f"{label} has left"
        return f"{label} did not enter the ring within {JOIN_TIMEOUT_S} s of being added to the nodelist"

    def edit(self, text: str, version: int) -> str:
        """Apply this edit to the corosync.conf `text`, and return the text for config_version `version`.

        Raises AlreadyCompleted if the edit was made already, and OperatorError if the node is not in the nodelist.
        """
        self._check_pending(text)
        if self.kind == "count":
            text = set_votes(text, self.nodeid, self.votes, joins=self.joins)
            text = drop_witness(text) if self.ends_witness else text
            return drop_two_node(text) if self.ends_two_node else text
        if self.kind == "leave":
            return remove_node(text, self.nodeid, version)
        return drop_node(text, self.nodeid)

    def _check_pending(self, text: str) -> None:
        if self.kind == "leave":
            pending = setting(text, self.nodeid, LEAVING) == "yes"
        else:
            votes = int(setting(text, self.nodeid, "quorum_votes") or 1)
            pending = setting(text, self.nodeid, JOINING_VOTES) is not None and votes == max(0, self.votes - 1)
        if not pending:
            raise AlreadyCompleted(
                f"another change has already completed the join or removal of {node_name(self.nodeid, self.name)}"
            )


class CompletionPlanner:
    """Plans the configuration changes that give joining nodes their votes and remove departed nodes from the
    nodelist.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._due: list[tuple[float, Completion]] = []
        self._absent_since: dict[NodeId, float] = {}
        self._not_before = -inf
        # A change in any of them resets the retry delay.
        self._last_view: tuple[object, ...] = ()
        """The (config_version, ring members, quorate) that `update` last saw, kept to detect a change in any of
        them.
        """
        self._retry_delay_s = RETRY_S

    def update(
        self,
        configuration: Configuration,
        members: Collection[NodeId],
        quorate: bool,
        now: float,
        stores: Stores = NO_STORES,
    ) -> None:
        """Work out which edits of corosync.conf are still needed to finish adding or removing nodes.

        Call this when the file, the membership, quorum or `stores` has changed. `members` must come from a ring whose
        services have finished synchronizing.
        """
        view = (configuration.config_version, frozenset(members), quorate)
        if view != self._last_view:
            self._last_view, self._retry_delay_s = view, RETRY_S
            self._not_before = min(self._not_before, now + RETRY_S)
        joining_or_leaving = {
            node.nodeid: node
            for node in configuration.nodes
            if joining_votes(configuration, node) is not None or is_leaving(configuration, node)
        }
        full_members = [nodeid for nodeid in members if nodeid not in joining_or_leaving]
        self._due = []
        if not quorate or not full_members or self._me != min(full_members):
            # Reset the timers, so that a member that starts acting gives each joiner its full timeout.
            self._absent_since = {}
            return
        absent = joining_or_leaving.keys() - set(members)
        self._absent_since = {nodeid: self._absent_since.get(nodeid, now) for nodeid in absent}
        for node in joining_or_leaving.values():
            self._plan(configuration, node, stores)
        self._due.sort(key=lambda due: (due[0], due[1].nodeid))

    def next_deadline(self) -> float:
        """Return when the next configuration change for a joining or leaving node is due; inf if none is planned."""
        return max(self._due[0][0], self._not_before) if self._due else inf

    def decide(self, now: float) -> Completion | None:
        """Return the next edit of corosync.conf for a joining or leaving node, or None if no edit is due.

        The caller must propose the edit to the cluster. Until the edit takes effect, later calls return it again, with
        exponential backoff.
        """
        # The delay is capped at RETRY_MAX_S.
        if now < self.next_deadline():
            return None
        self._not_before = now + self._retry_delay_s
        self._retry_delay_s = min(2 * self._retry_delay_s, RETRY_MAX_S)
        return self._due[0][1]

    def _plan(self, configuration: Configuration, node: NodeEntry, stores: Stores) -> None:
        nodeid, name = node.nodeid, node.name or node.address
        absent_since = self._absent_since.get(nodeid)
        if is_leaving(configuration, node):
            # A node that stopped before its replica was dropped must be able to return and repeat its departure.
            if absent_since is not None and not stores.are_waiting_for(nodeid):
                self._due.append((-inf, Completion("leave", nodeid, name)))
        elif absent_since is not None:
            # A node with votes has already been a member. It stays listed and gets the rest when it returns.
            # A replacement stays listed too, because its entry is what keeps the old host out.
            if node.quorum_votes == 0 and not node.replaced_in:
                self._due.append((absent_since + JOIN_TIMEOUT_S, Completion("abort-join", nodeid, name)))
        else:
            wanted = joining_votes(configuration, node) or 0
            votes = min(wanted, node.quorum_votes + 1)
            others = sum(not other.votes_later for other in configuration.nodes if other is not node)
            ends = others >= 2 and f"quorum.{TWO_NODE}" in configuration.entries
            total = votes + sum(other.quorum_votes for other in configuration.nodes if other is not node)
            retires = configuration.quorum.witness is not None and total > 2
            if retires and witness_obstacle(configuration, stores):
                return
            self._due.append((-inf, Completion("count", nodeid, name, votes, votes < wanted, ends, retires)))
