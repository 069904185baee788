"""Checks that changing the nodes' quorum votes cannot cause split brain.

During a change, some nodes count votes by the old configuration and some by the new one. If every old majority shares a
node with every new majority, two partitions can never both have quorum (protocol/, chapter "Replicated configuration").
Adding or removing one vote in total is always safe; larger steps usually are not.

The check ignores that auto_tie_breaker can give quorum to exactly half of the votes. Covering that case would forbid
every change of votes, including adding or removing a node. So with auto_tie_breaker, a change of votes is safe only if
the network does not split during the change.
"""

from collections.abc import Collection, Mapping
from typing import Final

from totemd.config.model import Configuration, NodeEntry, QuorumSettings, TieBreaker
from totemd.ids import NodeId
from totemd.managed.node_status import joining_votes
from totemd.record import record
from totemd.services.changes.witness import witness_problem, witness_terms
from totemd.wire.votequorum import DEVICE_NODEID

# With more votes, a cheaper approximation is used, which may refuse some safe changes.
EXACT_VOTES_MAX: Final = 10_000
"""The largest total of quorum votes for which the split-brain check (`overlap`) is exact.

Clusters with more votes get a conservative approximation.
"""


@record
class VotingRights:
    """The votes that a configuration gives each node, and the number of votes needed for quorum."""

    votes: Mapping[NodeId, int]
    quorum: int
    options: QuorumSettings

    @property
    def total(self) -> int:
        return sum(self.votes.values())

    def present(self, members: Collection[NodeId]) -> int:
        """Return the total votes of `members`."""
        return sum(self.votes.get(nodeid, 0) for nodeid in members)


def voting_rights(configuration: Configuration) -> VotingRights:
    """Return each node's votes and the quorum under `configuration`. A quorum device counts as one more node."""
    votes = configuration.votes
    quorum = configuration.quorum
    if quorum.device_model is not None:
        votes[DEVICE_NODEID] = quorum.device_votes
    # A witness is left out, because it never votes against a change that adds or removes it (see `witness.py`).
    expected = quorum.expected_votes if quorum.witness is None else 0
    return VotingRights(votes, max(expected, sum(votes.values())) // 2 + 1, quorum)


def overlap(old: VotingRights, new: VotingRights) -> bool:
    """Return whether every majority under the `old` votes shares a node with every majority under `new`.

    If so, changing the votes cannot cause split brain.
    """
    left = old.total - old.quorum
    if left < 0:
        return True
    if old.total > EXACT_VOTES_MAX:
        more = sum(max(0, votes - old.votes.get(nodeid, 0)) for nodeid, votes in new.votes.items())
        return left + more < new.quorum
    return _max_new_votes(old.votes, new.votes, left) < new.quorum


def with_votes(rights: VotingRights, nodeid: NodeId, votes: int) -> VotingRights:
    """Return a copy of the cluster's vote assignment (`rights`) in which node `nodeid` has `votes` votes.

    This is valid only if quorum is a plain majority, without options such as two_node.
    """
    changed = {**rights.votes, nodeid: votes}
    return VotingRights(changed, sum(changed.values()) // 2 + 1, rights.options)


def next_votes(rights: VotingRights, nodeid: NodeId, target: int) -> int:
    """Return a node's next vote count when its votes are changed to `target` in steps.

    Each step is small enough that the old and the new configuration cannot give two partitions quorum.
    """
    current = rights.votes[nodeid]
    direction, step = (1 if target > current else -1), abs(target - current)
    while step > 1 and not overlap(rights, with_votes(rights, nodeid, current + direction * step)):
        step //= 2
    return current + direction * step


def _max_new_votes(old: Mapping[NodeId, int], new: Mapping[NodeId, int], left: int) -> int:
    """Return the most votes that a set of nodes can have after a change, if it had at most `left` votes before.

    `old` and `new` give each node's votes before and after the configuration change. The caller uses the result to
    check that no minority can become a majority, which would risk split brain.
    """
    # This is a knapsack problem.
    free = 0
    best = [0] * (left + 1)
    for nodeid, votes in new.items():
        price = old.get(nodeid, 0)
        if price == 0:
            free += votes
            continue
        for budget in range(left, price - 1, -1):
            best[budget] = max(best[budget], best[budget - price] + votes)
    return best[left] + free


def problem(old: Configuration, new: Configuration, members: Collection[NodeId]) -> str | None:
    """Return why a switch from configuration `old` to `new` risks split brain or loss of quorum; None if it is safe.

    `members` are the nodes in the current ring.
    """
    objection = witness_problem(old, new, members)
    if objection is not None or new.quorum.witness is not None:
        return objection
    before, after = voting_rights(old), voting_rights(new)
    total = after.total + sum(_pending_votes(new, node) for node in new.nodes)
    written = new.entries.get("quorum.expected_votes")
    is_fixed = written is not None and written.value != 0
    if new.quorum.provider is not None and is_fixed and new.quorum.expected_votes < total:
        return (
            f"quorum.expected_votes is {new.quorum.expected_votes}, fewer than the total of {total} votes, so two "
            "partitions could both have quorum; remove expected_votes to have the votes counted automatically"
        )
    if _tie_breaker_differs(old.quorum, new.quorum):
        return (
            "cannot change auto_tie_breaker_node directly: two partitions could both have quorum until all nodes "
            "have restarted; switch auto_tie_breaker off, restart all nodes, then switch it on with the new value"
        )
    if not overlap(before, after):
        return (
            "too many votes change at once: nodes with the old configuration and nodes with the new one could form "
            "two quorate partitions; change one vote at a time"
        )
    had, needed = (1 if votes.options.two_node else votes.quorum for votes in (before, after))
    device = {DEVICE_NODEID}
    if before.present({*members, *device}) >= had and after.present({*members, *device}) < needed:
        return (
            f"the {len(members)} present nodes would lose quorum: they would have {after.present(members)} of "
            f"{after.total} votes, and {needed} are needed"
        )
    return None


def _pending_votes(configuration: Configuration, node: NodeEntry) -> int:
    """Return the number of quorum votes that a newly added node will gain once it has entered the ring."""
    wanted = joining_votes(configuration, node)
    return 0 if wanted is None else max(0, wanted - node.quorum_votes)


def _tie_breaker_differs(old: QuorumSettings, new: QuorumSettings) -> bool:
    """Return whether `old` and `new` both enable auto_tie_breaker, but choose the tie-breaking node differently."""
    # While nodes switch from one rule to the other, both halves of a split cluster could have quorum.
    if TieBreaker.NONE in (old.tie_breaker, new.tie_breaker):
        return False
    return (old.tie_breaker, old.tie_breaker_nodes) != (new.tie_breaker, new.tie_breaker_nodes)


def lacks_own_majority(configuration: Configuration, members: Collection[NodeId]) -> str:
    """Return an error message if `members` lack a majority without the quorum device's votes; otherwise ""."""
    # Configuration changes need such a majority. A quorum device may give quorum first to one partition and then to a
    # disjoint one. The device stores no configuration, so the second partition would miss the first one's changes.
    votes = configuration.votes
    total, present = sum(votes.values()), sum(votes.get(nodeid, 0) for nodeid in members)
    if 2 * present > total:
        return ""
    return (
        f"changing the configuration needs more than half of all node votes, but only {present} of {total} are "
        "present: the quorum device's vote does not count for changes. If the other nodes are permanently off, use "
        "`totemctl cluster recover` to let the remaining ones continue"
    )


def can_decide_without_others(configuration: Configuration, nodes: Collection[NodeId]) -> bool:
    """Return whether `nodes` alone may decide on a change to corosync.conf.

    They need more than half of all nodes' votes. With two_node, one vote is enough.
    """
    # Every future ring that can commit changes must then include one of them, and so learns their decision.
    votes = configuration.votes
    present = sum(votes.get(nodeid, 0) for nodeid in nodes)
    return present > 0 if configuration.quorum.two_node else 2 * present > sum(votes.values())


def can_go_back(old: Configuration, new: Configuration) -> bool:
    """Return whether a node can safely roll back from configuration `new` to `old` on its own.

    This is safe only if both configurations have the same votes and quorum rules.
    """
    before, after = voting_rights(old), voting_rights(new)
    if before.quorum != after.quorum or _quorum_options(old.quorum) != _quorum_options(new.quorum):
        return False
    return _nonzero_votes(before.votes) == _nonzero_votes(after.votes) and witness_terms(old) == witness_terms(new)


def _nonzero_votes(votes: Mapping[NodeId, int]) -> dict[NodeId, int]:
    return {nodeid: count for nodeid, count in votes.items() if count}


def _quorum_options(settings: QuorumSettings) -> tuple[object, ...]:
    return settings.two_node, settings.wait_for_all, settings.tie_breaker, settings.tie_breaker_nodes
