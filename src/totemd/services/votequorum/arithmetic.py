"""Quorum arithmetic: pure functions on a node's quorum state; see votequorum(5) and protocol/, chapter "Services".

Let E be the expected votes and S the sum of all nodes' votes. Quorum is E/2 + 1 (integer division), or a majority of
the votes present if that is more. Without options, and with the same E >= S on every node, two partitions can never be
quorate at once, whatever splits, merges, crashes and restarts occur.

Other setups can lead to split brain:

- E < S: nodes that have not met since they started can form separate partitions of E/2 + 1 votes. Seeing more votes
  raises E, but the raised E survives a restart only with expected_votes_tracking.
- Changes at run time: the operator lowers E, or changes a node's votes, in one partition. Other partitions do not learn
  of the change until they merge.
- two_node: one vote is enough for quorum. After a split both nodes are quorate, and fencing must stop one of them.
  Nodes that start separately stay inquorate only with wait_for_all, which two_node enables by default.
- auto_tie_breaker without wait_for_all, with nodes that do not share `ties`: after several membership changes, two
  halves can disagree on which node breaks the tie. A node that was cut off earlier remembers an older tie breaker, and
  a restarted node remembers none. If several tie breaker nodes are listed, each half may rely on a different one.
- last_man_standing, even with wait_for_all: nodes that were cut off before E was lowered still use the old E. They can
  merge with nodes that were lost later, and form a majority of the old E.
- allow_downscale: the risk is the same as with last_man_standing. When a node shuts down cleanly, E drops to the number
  of voters still present, but never below the configured value. E then omits the nodes that have left or were cut off.
  Those nodes may later form a quorate partition of their own.
- A quorum device, with or without master_wins: the device wrongly votes for both partitions at once.

These cases are safe:

- auto_tie_breaker among nodes that share `ties`, also with last_man_standing.
- auto_tie_breaker, if a quorate partition splits once. Only one of two equal halves has the tie breaker. If E is odd,
  the smaller half stays inquorate whenever the absent nodes could be quorate.
- auto_tie_breaker with wait_for_all, as long as no votes change. A node that has lost quorum waits for all nodes.
- last_man_standing, as long as partitions only shrink and cut-off nodes return to the quorate partition.
- expected_votes_tracking.
- wait_for_all, unless the operator cancels the wait.

Eight rules are stricter than in corosync 3.1. Their only visible effect is that a node may stay inquorate for longer:

- two_node is ignored if more than two nodes with votes are listed; corosync counts the nodes present.
- A clean exit lowers E only in a quorate partition; otherwise two minorities could both shrink until they are quorate.
- auto_tie_breaker considers how many votes the absent nodes have, not only how many nodes are absent.
- auto_tie_breaker remembers the membership in which this node was last quorate, and the rings that broke since.
- Quorum is recalculated when a configuration begins, before NODEINFO is sent (see `rules.enter_configuration`).
- A quorate peer ends wait_for_all only once synchronization is complete (see `rules.activate_configuration`).
- If members configure different votes for the quorum device, the highest value applies, not the last one announced.
- While the nodes' nodelists differ, auto_tie_breaker is off. Another partition may still have won a tie under the old
  nodelist. To gain quorum, a ring needs enough votes to rule that out (`Electorate.half_may_win_elsewhere`).

Unlike corosync 3.1, totemd does not truncate the number of votes needed for quorum to eight bits.
"""

from totemd.config.model import TieBreaker
from totemd.ids import NodeId
from totemd.record import record, replace
from totemd.services.votequorum.electorate import Electorate, Voter, Voters
from totemd.wire.votequorum import (
    NODE_QDEVICE_CAST_VOTE,
    NODE_QDEVICE_MASTER_WINS,
    NODE_QUORATE,
    NODE_WAITING_FOR_ALL,
    U32_MAX,
)


@record
class Tally:
    """A partition's vote count: votes present, nodes present, and the highest expected votes of any member.

    A quorum device that has cast its vote counts as a node.
    """

    votes: int
    nodes: int
    highest_expected: int


def tally(electorate: Electorate) -> Tally:
    """Count the members' votes; a quorum device that casts its vote for this node counts as one more node."""
    voters = electorate.voters
    votes, nodes = voters.votes + electorate.witness_votes, len(voters.present)
    if electorate.own.flags & NODE_QDEVICE_CAST_VOTE:
        votes += electorate.device_vote
        nodes += 1
    return Tally(votes, nodes, voters.highest_expected)


def calculate_quorum(electorate: Electorate, *, allow_decrease: bool, max_expected: int = 0) -> int:
    """Return the number of votes needed for quorum.

    The calculation uses the highest expected votes of any member, or `max_expected` if that is nonzero. The result
    never drops below the current threshold, unless `allow_decrease` is set or two_node applies.
    """
    count = tally(electorate)
    expected = max_expected or count.highest_expected
    quorum = max((expected + 2) // 2, (count.votes + 2) // 2)
    if electorate.half_may_win_elsewhere:
        # The absent nodes must be fewer than half of a nodelist that differs by one node.
        quorum = max(quorum, (expected + 3) // 2)
    # Quorum normally never decreases, so that a node cannot become quorate just by forgetting absent nodes.
    if not allow_decrease:
        quorum = max(quorum, electorate.quorum)
    if electorate.two_node and count.nodes - _count_nonvoting(electorate) <= 2:
        return 1
    return quorum


def _count_nonvoting(electorate: Electorate) -> int:
    """Return the number of members with zero votes, such as nodes that are still joining the cluster."""
    return sum(voter.votes == 0 for voter in electorate.present())


def recalculate(electorate: Electorate, *, allow_decrease: bool = False, by_current_nodes: bool = False) -> Electorate:
    """Recompute the expected votes, the quorum threshold and whether this node is quorate.

    `allow_decrease` lets the threshold drop. With `by_current_nodes`, the expected votes become the number of voting
    nodes present.
    """
    present = electorate.present()
    votes = electorate.voters.votes + electorate.device_votes
    if votes > electorate.own.expected_votes:
        electorate = electorate.with_own(expected_votes=votes)
    if electorate.settings.expected_votes_tracking and electorate.own.expected_votes != electorate.passing:
        tracked = max(electorate.tracked_expected, electorate.own.expected_votes)
        electorate = replace(electorate, tracked_expected=tracked)
    max_expected = 0
    if by_current_nodes:
        # Counting nodes without a vote would only raise the quorum.
        max_expected = max(1, sum(voter.votes > 0 for voter in present) + (electorate.device_votes > 0))
    least = max_expected
    if by_current_nodes and electorate.settings.allow_downscale and allow_decrease:
        # As in corosync, the barrier bounds the quorum but not the expected votes that are announced to peers.
        least = max(max_expected, electorate.expected_barrier)
    quorum = calculate_quorum(electorate, allow_decrease=allow_decrease, max_expected=least)
    if max_expected:
        electorate = expect(electorate, max_expected)
    return are_we_quorate(replace(electorate, quorum=quorum))


def expect(electorate: Electorate, expected_votes: int) -> Electorate:
    """Set the expected votes of every member, including this node."""
    members = {present.nodeid for present in electorate.present()} | {electorate.own_nodeid}
    voters = Voters(
        replace(voter, expected_votes=expected_votes) if voter.nodeid in members else voter
        for voter in electorate.voters
    )
    return replace(electorate, voters=voters)


def are_we_quorate(electorate: Electorate) -> Electorate:
    """Decide whether this node is quorate, and update the wait_for_all and tie breaker state."""
    count = tally(electorate)
    settings = electorate.settings
    if settings.wait_for_all and electorate.waiting_for_all and count.votes != electorate.own.expected_votes:
        return _with_verdict(electorate, False)
    majority = electorate.quorum <= count.votes
    # Members of a ring that breaks during synchronization have seen different announcements, or none.
    if majority and not electorate.synchronizing:
        present = electorate.present()
        lowest, highest = (present[0].nodeid, present[-1].nodeid) if present else (0, 0)
        electorate = replace(electorate, lowest=lowest, highest=highest)
    if electorate.shares_ties:
        return _with_verdict(electorate, meets_rules(electorate))
    quorate = majority or _wins_tie(electorate, count) or _device_master_is_here(electorate)
    quorate = quorate or _has_won_tie(electorate, count)
    return _with_verdict(electorate, quorate)


def meets_rules(electorate: Electorate, *, without: NodeId = 0) -> bool:
    """Return whether the members, but for node `without`, have quorum by every rule of `ties` that may be in force."""
    ties, count = electorate.ties, tally(electorate)
    present = {voter.nodeid: voter.votes for voter in electorate.present() if voter.nodeid != without}
    votes = sum(present.values())
    all_votes = max(electorate.settings.expected_votes, count.highest_expected)
    is_smaller_half = electorate.settings.wait_for_all and 2 * votes + 1 == all_votes
    if is_smaller_half and (electorate.quorum <= votes or _wins_tie(electorate, count) or _follows(electorate)):
        # The absent nodes have lost quorum one group after the other, so they wait for all.
        all_votes -= 1
    # As with corosync, nodes that have just started need a majority, or half of the votes and a listed tie breaker.
    enough_at_start = 2 * votes + (electorate.tie_breaker is TieBreaker.LIST) > all_votes
    rules = (rule if electorate.last_man_standing else replace(rule, voters=()) for rule in ties.rules)
    return (ties.has_had_majority or enough_at_start) and all(rule.is_met(present, votes, all_votes) for rule in rules)


def awaited_survivors(electorate: Electorate) -> list[NodeId]:
    """Return the nodes that last_man_standing still counts, if a majority lacks quorum without more of them."""
    if electorate.quorate or not electorate.shares_ties or tally(electorate).votes < electorate.quorum:
        return []
    return sorted({nodeid for rule in electorate.ties.rules for nodeid in rule.voters if nodeid})


def _follows(electorate: Electorate) -> bool:
    """Return whether another member has brought quorum into this ring. It knows best which nodes have lost quorum."""
    others = (voter for voter in electorate.present() if voter.nodeid != electorate.own_nodeid)
    claims = (voter.flags & (NODE_QUORATE | NODE_WAITING_FOR_ALL) == NODE_QUORATE for voter in others)
    return not electorate.synchronizing and any(claims)


def _with_verdict(electorate: Electorate, quorate: bool) -> Electorate:
    electorate = replace(electorate, quorate=quorate, waiting_for_all=electorate.settings.wait_for_all and not quorate)
    if quorate:
        electorate = replace(electorate, last_quorate=tuple(voter.nodeid for voter in electorate.present()))
    return with_own_verdict_flags(electorate)


def with_own_verdict_flags(electorate: Electorate) -> Electorate:
    """Return the quorum state with this node's "quorate" and "waiting for all" flags brought up to date.

    The node announces these flags to its peers.
    """
    waits = electorate.waiting_for_all or electorate.provisional
    flags = (NODE_QUORATE if electorate.quorate else 0) | (NODE_WAITING_FOR_ALL if waits else 0)
    if electorate.own.flags & (NODE_QUORATE | NODE_WAITING_FOR_ALL) == flags:
        return electorate
    return electorate.with_own_flags(set_=flags, clear=NODE_QUORATE | NODE_WAITING_FOR_ALL)


def _wins_tie(electorate: Electorate, count: Tally) -> bool:
    """Return whether this partition is the half that wins under auto_tie_breaker."""
    if electorate.tie_breaker is TieBreaker.NONE or count.votes != electorate.own.expected_votes // 2:
        return False
    absent = _absent(electorate)
    votes_by_id = {voter.nodeid: voter.votes for voter in electorate.voters}
    absent_votes = sum(votes_by_id.get(nodeid, 1) for nodeid in absent)
    if max(len(absent), absent_votes) >= electorate.quorum:
        return False  # the absent nodes may be quorate without a tie breaker
    return has_tie_breaker(electorate)


def _has_won_tie(electorate: Electorate, count: Tally) -> bool:
    """Return whether this partition stays quorate while auto_tie_breaker is suspended.

    totemd suspends that option while the nodes' corosync.conf files differ. A partition that was already quorate stays
    so if it has lost no member and has at least half of the expected votes.
    """
    if not (electorate.quorate and electorate.unsure_of_ties) or 2 * count.votes < electorate.own.expected_votes:
        return False
    return {voter.nodeid for voter in electorate.present()}.issuperset(electorate.last_quorate)


def _absent(electorate: Electorate) -> set[NodeId]:
    here = {voter.nodeid for voter in electorate.present()} if electorate.synchronizing else set(electorate.members)
    return {*electorate.previous, *electorate.last_quorate} - here | _left_unsettled(electorate)


def _left_unsettled(electorate: Electorate) -> frozenset[NodeId]:
    """Return the nodes that left a ring during its synchronization, and have not returned."""
    return electorate.unsettled.difference(electorate.members)


def has_tie_breaker(electorate: Electorate) -> bool:
    """Return whether the node that breaks ties (auto_tie_breaker) is in this partition."""
    if electorate.shares_ties:
        return all(rule.breaker in electorate.members for rule in electorate.ties.rules)
    # If auto_tie_breaker_node lists several nodes, the first of them that was a member before the split breaks ties.
    # A node that left a ring during its synchronization may have become the tie breaker in the meantime.
    gone = _left_unsettled(electorate)
    match electorate.tie_breaker:
        case TieBreaker.NONE:
            return False
        case TieBreaker.LOWEST:
            return _is_present(electorate, electorate.lowest) and all(node > electorate.lowest for node in gone)
        case TieBreaker.HIGHEST:
            return _is_present(electorate, electorate.highest) and all(node < electorate.highest for node in gone)
        case TieBreaker.LIST:
            absent, waits = _absent(electorate), electorate.settings.wait_for_all
            for nodeid in electorate.settings.tie_breaker_nodes:
                # A listed node that returns must not decide: the absent half does not know that it is back.
                if nodeid in electorate.members and (nodeid in electorate.previous or not waits):
                    return True
                if nodeid in absent:
                    return False
            return False


def _is_present(electorate: Electorate, nodeid: NodeId) -> bool:
    return nodeid != 0 and any(voter.nodeid == nodeid for voter in electorate.present())


def _device_master_is_here(electorate: Electorate) -> bool:
    if not electorate.own.flags & NODE_QDEVICE_MASTER_WINS:
        return False
    both = NODE_QDEVICE_MASTER_WINS | NODE_QDEVICE_CAST_VOTE
    return any(_has(voter, both) for voter in electorate.present())


def _has(voter: Voter, flags: int) -> bool:
    return voter.flags & flags == flags


def may_expect(electorate: Electorate, expected_votes: int) -> bool:
    """Return whether an operator may set the expected votes to the given value.

    The value must be at least the number of votes present, and must not make a quorate cluster lose quorum.
    """
    votes = tally(electorate).votes
    if expected_votes < max(votes, 1):
        return False
    quorum = calculate_quorum(electorate, allow_decrease=True, max_expected=expected_votes)
    return not (electorate.quorate and quorum > votes)


def may_give_device(electorate: Electorate, votes: int) -> bool:
    """Return whether the operator may set the quorum device's votes to `votes`. This is refused if a quorate cluster
    would lose quorum."""
    then = recalculate(electorate.with_device_votes(votes), allow_decrease=True)
    return then.own.expected_votes <= U32_MAX and (then.quorate or not electorate.quorate)


def may_have_votes(electorate: Electorate, changed: Voter) -> bool:
    """Return whether an operator may change a node's votes. `changed` is the node's entry with the new votes.

    The members must still be able to reach quorum, and the total votes must fit in 32 bits.
    """
    then = electorate.with_voter(changed)
    quorum = calculate_quorum(then, allow_decrease=True)
    return tally(then).votes // 2 <= quorum <= tally(then).votes <= U32_MAX
