"""Finishes the joins and departures of nodes, each of which takes several configuration changes.

A joining node is listed without votes. It gets them once it is a member, or else its entry is dropped. A leaving node
has given up its votes. As soon as it is gone, it is removed permanently and the other nodes get a new key. Votes change
one at a time, so that every majority before a change overlaps every majority after it.

Every node of a managed cluster runs this state machine, but only the full member with the lowest id in a quorate
partition acts. So completion does not depend on the sponsor or the leaving node still being there. The acting member
proposes a change, and retries if it has no effect. The caller calls `update` after every change of configuration,
membership or quorum, and `decide` when `next_deadline` is reached.
"""

from collections.abc import Collection
from math import inf
from typing import Final, Literal

from totemd.config.model import Configuration, NodeEntry
from totemd.errors import OperatorError
from totemd.ids import NodeId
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
from totemd.managed.join.joiner import JOIN_TIMEOUT_S
from totemd.managed.node_status import is_leaving, joining_votes
from totemd.record import record

RETRY_S: Final = 1.0
"""Initial delay before retrying a configuration change that completes a node's join or departure."""
RETRY_MAX_S: Final = 60.0
"""Maximum delay before retrying a configuration change that completes a node's join or departure.

Retries back off up to this limit, because each leaves an entry in the configuration history.
"""


class AlreadyCompleted(OperatorError):
    """Another change has already completed the node's join or removal."""


@record
class Completion:
    """A configuration change that advances one node's join or departure.

    "count" gives a joining node a vote, "abort-join" drops a joining node that never appeared, and "leave" removes a
    leaving node.
    """

    kind: Literal["count", "abort-join", "leave"]
    nodeid: NodeId
    name: str
    votes: int = 0
    joins: bool = False
    """Whether the node's join is still incomplete after this change, because it gets its votes one at a time."""
    ends_two_node: bool = False
    """Whether this configuration change gives a vote to a third node, and therefore also removes the option two_node.

    Doing both in one change ensures that the running nodes keep quorum.
    """

    @property
    def what(self) -> str:
        """A one-line description of this join or departure step, for the configuration history."""
        label = f"node {self.nodeid} ({self.name})"
        if self.kind == "count":
            verb = "joins" if self.joins else "has joined"
            more = "; two_node has ended, as there are more than two nodes" if self.ends_two_node else ""
            return f"{label} {verb} with {self.votes} vote{'' if self.votes == 1 else 's'}{more}"
        if self.kind == "leave":
            return f"{label} has left"
        return f"{label} was not seen within {JOIN_TIMEOUT_S} s of joining"

    def edit(self, text: str, version: int) -> str:
        """Return the corosync.conf `text` with this step of a node's join or departure applied.

        `version` is the number of the resulting configuration. Raises OperatorError if the node is no longer in the
        nodelist, and AlreadyCompleted if another change has already done the step.
        """
        self._check_pending(text)
        if self.kind == "count":
            text = set_votes(text, self.nodeid, self.votes, joins=self.joins)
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
                f"another change has already completed the join or removal of node {self.nodeid} ({self.name})"
            )


class CompletionPlanner:
    """Proposes the final configuration changes of joins and departures: granting votes, or removing the node."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._due: list[tuple[float, Completion]] = []
        self._absent_since: dict[NodeId, float] = {}
        self._not_before = -inf
        self._last_view: tuple[object, ...] = ()
        """The configuration version, members and quorum state at the last update.

        A change in any of them resets the backoff for retrying joins and departures.
        """
        self._retry_delay_s = RETRY_S

    def update(self, configuration: Configuration, members: Collection[NodeId], quorate: bool, now: float) -> None:
        """Work out which joins and departures this node must complete, given the current configuration, members and
        quorum.

        `members` are those of the synchronized ring.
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
            self._plan(configuration, node)
        self._due.sort(key=lambda due: (due[0], due[1].nodeid))

    def next_deadline(self) -> float:
        """Return when the next configuration change to complete a join or departure is due; inf if there is none."""
        return max(self._due[0][0], self._not_before) if self._due else inf

    def decide(self, now: float) -> Completion | None:
        """Return the next configuration change that completes a join or departure, or None if none is due yet."""
        if now < self.next_deadline():
            return None
        self._not_before = now + self._retry_delay_s
        self._retry_delay_s = min(2 * self._retry_delay_s, RETRY_MAX_S)
        return self._due[0][1]

    def _plan(self, configuration: Configuration, node: NodeEntry) -> None:
        nodeid, name = node.nodeid, node.name or node.address
        absent_since = self._absent_since.get(nodeid)
        if is_leaving(configuration, node):
            if absent_since is not None:
                self._due.append((-inf, Completion("leave", nodeid, name)))
        elif absent_since is not None:
            # A node with votes has already been a member. It stays listed and gets the rest when it returns.
            if node.quorum_votes == 0:
                self._due.append((absent_since + JOIN_TIMEOUT_S, Completion("abort-join", nodeid, name)))
        else:
            wanted = joining_votes(configuration, node) or 0
            votes = min(wanted, node.quorum_votes + 1)
            others = sum(not other.votes_later for other in configuration.nodes if other is not node)
            ends = others >= 2 and f"quorum.{TWO_NODE}" in configuration.entries
            self._due.append((-inf, Completion("count", nodeid, name, votes, votes < wanted, ends)))
