"""Pure functions that apply votequorum's messages and events to a node's quorum state (protocol/, chapter "Services").

Every node applies the same messages in the same order, so the members of one ring reach the same result.
"""

from collections.abc import Mapping
from typing import Final

from totemd.config.model import QuorumSettings, TieBreaker
from totemd.ids import NodeId
from totemd.record import replace
from totemd.services.votequorum.arithmetic import (
    expect,
    has_tie_breaker,
    recalculate,
    with_own_verdict_flags,
)
from totemd.services.votequorum.electorate import Electorate, Voter, Voters, VoterState, configured_device_votes
from totemd.wire.votequorum import (
    DEVICE_NODEID,
    NODE_FIRST,
    NODE_LEAVING,
    NODE_QUORATE,
    NODE_WAITING_FOR_ALL,
    RECONFIGURE_CANCEL_WAIT_FOR_ALL,
    RECONFIGURE_EXPECTED_VOTES,
    RECONFIGURE_FORCED,
    RECONFIGURE_NODE_VOTES,
    NodeInfo,
    Reconfigure,
)

BY_FILES: Final = 0
"""The marker for a change of expected votes that comes from corosync.conf rather than from an operator's command.

It is sent in the `nodeid` field of votequorum's RECONFIGURE message.
"""


def enter_configuration(
    electorate: Electorate, members: tuple[NodeId, ...], stayed: tuple[NodeId, ...] | None = None
) -> Electorate:
    """Return the quorum state at the start of a new ring. Nodes outside `members` are marked as dead.

    `stayed` lists the members that were also in this node's previous ring; None means all members.
    """
    here = frozenset((electorate.own_nodeid, *members))
    electorate = replace(
        electorate,
        constant=electorate.constant & here,
        companions=electorate.companions.intersection(members if stayed is None else stayed),
        unsettled=electorate.unsettled.union(electorate.members if electorate.synchronizing else ()),
        provisional=False,
        members=members,
        previous=electorate.activated,
        synchronizing=True,
    )
    if len(members) > 1:
        electorate = electorate.with_own_flags(clear=NODE_FIRST)
    # Quorum is recalculated at once, so that a node that has lost its majority does not announce itself as quorate to
    # the new ring.
    with_all = _counting_only(electorate, here)
    votes, expected = with_all.voters.votes, electorate.own.expected_votes
    is_majority = votes >= electorate.quorum and 2 * votes > expected
    # Of an odd number of votes, even a majority can leave enough outside to win a tie. That needs wait_for_all.
    leaves_half = electorate.settings.wait_for_all and 0 < expected - votes == expected // 2
    if electorate.settings.tie_breaker is TieBreaker.NONE or (is_majority and not leaves_half):
        return with_all
    # The other members may come from a ring that has split meanwhile, with the absent half winning the tie.
    with_companions = _counting_only(electorate, electorate.companions)
    if not is_majority:
        return with_companions
    # A moment without quorum would make a healthy majority wait for all nodes, so their announcements decide.
    with_constant = _counting_only(electorate, electorate.constant)
    provisional = with_constant.quorate and not with_companions.quorate
    return with_own_verdict_flags(replace(with_constant, provisional=provisional))


def expects_quorum(entered: Electorate, members: Mapping[NodeId, int]) -> bool:
    """Return whether a ring has quorum if its newcomers announce the votes that `members` gives them.

    `entered` is the result of `enter_configuration` for that ring.
    """
    if entered.quorate:
        return True
    for nodeid in members.keys() - {voter.nodeid for voter in entered.present()}:
        newcomer = Voter(nodeid, VoterState.MEMBER, members[nodeid], entered.own.expected_votes, 0)
        entered = entered.with_voter(newcomer)
    return recalculate(entered).quorate


def _counting_only(electorate: Electorate, nodes: frozenset[NodeId]) -> Electorate:
    voters = Voters(
        voter
        if voter.nodeid in nodes or voter.nodeid == electorate.own_nodeid or voter.state is VoterState.DEAD
        else replace(voter, state=VoterState.DEAD)
        for voter in electorate.voters
    )
    return recalculate(replace(electorate, voters=voters))


def activate_configuration(electorate: Electorate) -> Electorate:
    """Return the quorum state once a new ring has synchronized (corosync's sync_activate).

    By then, every member has announced its votes.
    """
    # A quorate member ends this node's wait_for_all, but only at this point. Earlier, its "quorate" flag could be left
    # over from an aborted synchronization, when that member was still in a larger partition.
    others = (voter for voter in electorate.present() if voter.nodeid != electorate.own_nodeid)
    claimed = sum(voter.votes for voter in electorate.present() if voter.flags & NODE_QUORATE)
    breaks_ties = electorate.settings.tie_breaker is not TieBreaker.NONE
    confirmed = any(_needs_no_waiting(voter.flags) for voter in others) or (
        breaks_ties and claimed >= electorate.quorum
    )
    electorate = replace(
        electorate,
        activated=electorate.members,
        constant=frozenset(electorate.members),
        companions=frozenset(electorate.members),
        unsettled=frozenset(),
        provisional=False,
        synchronizing=False,
        waiting_for_all=(electorate.waiting_for_all or electorate.provisional) and not confirmed,
    )
    return recalculate(electorate)


def opens_window(electorate: Electorate) -> bool:
    """Return whether the latest membership change must restart the last_man_standing_window timer."""
    if not electorate.last_man_standing:
        return False
    somebody_left = bool(set(electorate.previous) - set(electorate.members))
    count = len(electorate.members)
    if count >= electorate.quorum and somebody_left:
        return True
    breaks_ties = electorate.tie_breaker is not TieBreaker.NONE
    return count <= electorate.quorum and breaks_ties and has_tie_breaker(electorate)


def window_expired(electorate: Electorate) -> Electorate:
    """Return the quorum state after last_man_standing_window has expired.

    A quorate partition lowers its expected votes to the number of nodes present.
    """
    if not (electorate.last_man_standing and electorate.quorate):
        return electorate
    return recalculate(electorate, allow_decrease=True, by_current_nodes=True)


def apply_nodeinfo(electorate: Electorate, sender: NodeId, info: NodeInfo) -> Electorate:
    """Return the quorum state after applying a member's announcement of its votes and flags (NODEINFO)."""
    if info.nodeid == DEVICE_NODEID:
        return _apply_device_info(electorate, sender, info)
    before = electorate.voter(info.nodeid)
    own = info.nodeid == electorate.own_nodeid
    says_quorate = bool(info.flags & NODE_QUORATE)
    # A node's own state is newer than its own message, so only other nodes can lead it to quorum. After synchronization
    # all members have applied the same messages, so one queued before a change adds nothing.
    follow = says_quorate and not own and not electorate.quorate and electorate.synchronizing
    if follow:
        electorate = _adopt_expected(electorate, info.expected_votes)
    use_announced = electorate.synchronizing and (says_quorate or electorate.settings.expected_votes_tracking)
    expected_votes = info.expected_votes if use_announced and not own else electorate.own.expected_votes
    if says_quorate and not own and not use_announced and before is not None and before.state is VoterState.MEMBER:
        # The stored value already includes all changes applied since the message was sent.
        expected_votes = before.expected_votes
    leaving = bool(info.flags & NODE_LEAVING)
    now = Voter(
        nodeid=info.nodeid,
        state=VoterState.LEAVING if leaving else VoterState.MEMBER,
        votes=electorate.own.votes if own else info.votes,
        expected_votes=expected_votes,
        flags=electorate.own.flags if own else info.flags,
        # A returning node announces its current device votes in its next message.
        device_votes=before.device_votes if before is not None and before.state is VoterState.MEMBER else 0,
    )
    electorate = electorate.with_voter(now)
    if info.votes > 1 and electorate.last_man_standing:
        electorate = replace(electorate, last_man_standing=False)
    if own or now != before or info.flags & NODE_FIRST:
        downscale = leaving and electorate.settings.allow_downscale and electorate.quorate
        electorate = recalculate(electorate, allow_decrease=follow or downscale, by_current_nodes=downscale)
    # This includes the sender if it has since lost quorum in this ring, or it alone would keep waiting.
    ends_waiting = _needs_no_waiting(info.flags) and (not own or info.ring_seq != 0)
    if electorate.waiting_for_all and ends_waiting and not electorate.synchronizing:
        electorate = recalculate(_stop_waiting(electorate))
    return electorate


def _adopt_expected(electorate: Electorate, expected_votes: int) -> Electorate:
    """Adopt a quorate member's `expected_votes` on this inquorate node, and return the new quorum state."""
    # The value is also recorded for the other inquorate members, so that the result does not depend on the order in
    # which members announce their votes.
    if not electorate.settings.expected_votes_tracking:
        for voter in electorate.present():
            if not voter.flags & NODE_QUORATE and voter.expected_votes != expected_votes:
                electorate = electorate.with_voter(replace(voter, expected_votes=expected_votes))
    return electorate.with_own(expected_votes=expected_votes)


def _apply_device_info(electorate: Electorate, sender: NodeId, info: NodeInfo) -> Electorate:
    voter = electorate.voter(sender)
    if voter is None or sender == electorate.own_nodeid or voter.device_votes == info.votes:
        return electorate
    return recalculate(electorate.with_voter(replace(voter, device_votes=info.votes)))


def apply_reconfigure(electorate: Electorate, change: Reconfigure) -> Electorate:
    """Return the quorum state after applying the RECONFIGURE message `change`.

    The message changes votes, changes the expected votes, or cancels wait_for_all. It is ignored if it names an unknown
    node or parameter.
    """
    match change.param:
        case p if p == RECONFIGURE_EXPECTED_VOTES:
            return _expect(electorate, change.value, passing=change.nodeid == BY_FILES)
        case p if p == RECONFIGURE_FORCED and change.nodeid:
            return _expect(electorate, change.nodeid, passing=True)
        case p if p == RECONFIGURE_NODE_VOTES and change.nodeid == DEVICE_NODEID:
            return recalculate(electorate.with_device_votes(change.value), allow_decrease=True)
        case p if p == RECONFIGURE_NODE_VOTES:
            voter = electorate.voter(change.nodeid)
            if voter is None:
                return electorate
            return recalculate(electorate.with_voter(replace(voter, votes=change.value)), allow_decrease=True)
        case p if p == RECONFIGURE_CANCEL_WAIT_FOR_ALL:
            return recalculate(_stop_waiting(electorate))
        case _:
            return electorate


def _expect(electorate: Electorate, votes: int, *, passing: bool = False) -> Electorate:
    electorate = replace(expect(electorate, votes), expected_barrier=votes, passing=votes if passing else 0)
    if electorate.settings.expected_votes_tracking:
        electorate = electorate.with_own(expected_votes=max(votes, electorate.tracked_expected))
    return recalculate(electorate, allow_decrease=True)


def tracks_more(electorate: Electorate, votes: int) -> bool:
    """Return whether the option expected_votes_tracking keeps the expected votes from dropping to `votes`.

    With that option, the expected votes stay at the highest value ever seen.
    """
    # The expected votes never drop below the votes present, so only an excess over both values is due to tracking.
    present = sum(voter.votes for voter in electorate.present()) + electorate.device_votes
    return electorate.own.expected_votes > max(votes, present)


def _needs_no_waiting(flags: int) -> bool:
    return flags & (NODE_QUORATE | NODE_WAITING_FOR_ALL) == NODE_QUORATE


def _stop_waiting(electorate: Electorate) -> Electorate:
    return with_own_verdict_flags(replace(electorate, waiting_for_all=False))


def apply_listed(
    electorate: Electorate, settings: QuorumSettings, votes: Mapping[NodeId, int], *, keeps_expected: bool
) -> Electorate:
    """Apply a new version of the replicated corosync.conf to the quorum state, and return the new state.

    `votes` maps each node in the new nodelist to its votes. Pass `keeps_expected` to ignore the file's expected votes,
    for example because an operator has overridden them.
    """
    # All nodes call this at the same point in the total order. The quorum options, votes and expected votes change in
    # one step, so that quorum does not depend on the order in which nodes announce their votes.
    electorate = apply_settings(electorate, settings).with_device_votes(configured_device_votes(settings))
    for voter in electorate.voters:
        electorate = electorate.with_voter(replace(voter, votes=votes.get(voter.nodeid, 0)))
    if not keeps_expected:
        return _expect(electorate, settings.expected_votes)
    return recalculate(electorate, allow_decrease=True)


def apply_settings(electorate: Electorate, settings: QuorumSettings) -> Electorate:
    """Return the quorum state with the options of a reloaded configuration."""
    # A reload may change two_node, wait_for_all, the quorum device and whether auto_tie_breaker applies. Node votes and
    # expected votes are not changed here: they are multicast, so that all members change them at the same point.
    old = electorate.settings
    merged = replace(
        old,
        votes=settings.votes,
        expected_votes=settings.expected_votes,
        two_node=settings.two_node,
        tie_breaker=settings.tie_breaker,
        tie_breaker_nodes=settings.tie_breaker_nodes,
        breaks_ties=settings.breaks_ties,
        wait_for_all=settings.wait_for_all,
        device_model=settings.device_model,
        device_votes=settings.device_votes,
        uncast_votes=settings.uncast_votes,
        device_timeout_s=settings.device_timeout_s,
        device_sync_timeout_s=settings.device_sync_timeout_s,
        witness=settings.witness,
    )
    # A quorate cluster must not start waiting because an option was enabled.
    waiting = merged.wait_for_all and (electorate.waiting_for_all or not electorate.quorate)
    device_votes = configured_device_votes(merged)
    if not electorate.agreed:
        # Keep the old device votes: nodes outside this ring may have quorum through them.
        device_votes = max(device_votes, electorate.own.device_votes)
    electorate = electorate.with_voter(replace(electorate.own, device_votes=device_votes))
    barrier = electorate.expected_barrier
    electorate = replace(
        electorate,
        settings=merged,
        # The barrier follows the file unless an operator has set it.
        expected_barrier=settings.expected_votes if barrier == old.expected_votes else barrier,
        waiting_for_all=waiting,
        device_vote=configured_device_votes(merged),
        broke_ties=electorate.broke_ties or (old.breaks_ties and not electorate.agreed),
    )
    return with_own_verdict_flags(electorate)
