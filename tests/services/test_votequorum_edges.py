"""Single rules of votequorum whose effect the outcome of a whole membership change can hide."""

from dataclasses import replace
from itertools import combinations

import pytest

from totemd.config.model import QuorumSettings, TieBreaker
from totemd.ids import RingId
from totemd.services.votequorum.arithmetic import meets_rules, recalculate
from totemd.services.votequorum.forced import TIMER
from totemd.services.votequorum.rules import enter_configuration
from totemd.services.votequorum.service import VoteQuorum
from totemd.services.votequorum.ties import Rule
from totemd.wire.votequorum import (
    FUNCTION_NODEINFO,
    NODE_FIRST,
    NODE_QUORATE,
    NODE_WAITING_FOR_ALL,
    RECONFIGURE_CANCEL_WAIT_FOR_ALL,
    Reconfigure,
    decode_reconfigure,
)
from worlds.voting_cluster import VotingCluster, VotingHost

PROVISIONAL = NODE_QUORATE | NODE_WAITING_FOR_ALL


def formed(size, **options):
    cluster = VotingCluster(size, QuorumSettings(expected_votes=size, **options))
    cluster.form(range(1, size + 1))
    return cluster


def listen(node):
    """Return a list that will get the function and the sender of each message that the node receives."""
    heard, receive = [], node.votes.receive

    def note(function, sender, message):
        heard.append((function, sender))
        receive(function, sender, message)

    node.votes.receive = note
    return heard


@pytest.mark.parametrize("size", [1, 2, 3])
def test_a_node_is_first_until_it_meets_another(size):
    assert bool(formed(size)[1].votes.electorate.own.flags & NODE_FIRST) == (size == 1)


@pytest.mark.parametrize(
    ("size", "wait_for_all", "members", "stayed", "flags"),
    [
        (4, False, (1, 2), (1, 2), NODE_QUORATE),
        (4, False, (1, 2), (1,), 0),
        (5, False, (1, 2, 3), (1,), NODE_QUORATE),
        (5, True, (1, 2, 3), (1, 2, 3), NODE_QUORATE),
        (5, True, (1, 2, 3), (1,), PROVISIONAL),
        (5, True, (1, 2, 3, 4), (1,), NODE_QUORATE),
    ],
)
def test_members_from_another_ring_count_only_if_the_absent_cannot_win_a_tie(
    size, wait_for_all, members, stayed, flags
):
    before = formed(size, tie_breaker=TieBreaker.LOWEST, wait_for_all=wait_for_all)[1].votes.electorate
    assert enter_configuration(before, members, stayed).own.flags == flags


@pytest.mark.parametrize("flags", [0, NODE_QUORATE, NODE_WAITING_FOR_ALL, PROVISIONAL])
def test_the_smaller_half_follows_only_a_member_whose_quorum_is_certain(flags):
    cluster = formed(5, tie_breaker=TieBreaker.LOWEST, wait_for_all=True)
    cluster.form((1, 2))
    electorate = cluster[1].votes.electorate
    assert meets_rules(electorate.with_voter(replace(electorate.voter(2), flags=flags))) == (flags == NODE_QUORATE)


@pytest.mark.parametrize("votes", [4, 5, 6])
def test_only_all_votes_can_do_without_the_last_survivors(votes):
    assert Rule((1, 0), 8, voters=(8, 9)).is_met(range(1, 5), votes, 5) == (votes >= 5)


@pytest.mark.parametrize(
    ("members", "older", "breakers"), [((2, 3, 4), {4}, [2]), ((3, 4), {4}, []), ((2, 3, 4), (), [])]
)
def test_a_new_tie_breaker_binds_unasked_only_in_a_majority_with_corosync(members, older, breakers):
    cluster = formed(4, tie_breaker=TieBreaker.LOWEST)
    cluster.older = older
    cluster.begin(members)
    assert [rule.breaker for rule in cluster[3].votes.electorate.ties.proposed] == breakers


@pytest.mark.parametrize("device_votes", [0, 1, 2])
def test_a_device_counts_as_one_node_when_the_expected_votes_follow_the_nodes(device_votes):
    electorate = formed(3)[1].votes.electorate.with_device_votes(device_votes)
    after = recalculate(electorate, allow_decrease=True, by_current_nodes=True)
    assert after.own.expected_votes == 3 + min(1, device_votes)


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_quorum_needs_the_leases_of_a_majority_with_or_without_the_own(size):
    node = formed(size)[1]
    for count in range(size + 1):
        for granted in combinations(range(1, size + 1), count):
            node.votes.count_only(granted, set(range(1, size + 1)) - set(granted))
            assert node.quorate == (2 * count > size)


def test_withheld_votes_count_where_two_sides_can_have_quorum_anyway():
    node = formed(2, two_node=True)[1]
    node.votes.count_only((), (1, 2))
    assert node.quorate


def test_the_members_take_turns_to_end_a_forced_quorum():
    cluster = VotingCluster(7)
    cluster.form((2, 4, 5))
    cluster[4].votes.force_expected(3, 60, yes=True)
    cluster.settle()
    assert [node.host.timers[TIMER][0] for node in cluster.nodes.values()] == pytest.approx([60, 60.2, 60.4])


def test_the_message_that_cancels_wait_for_all():
    node = formed(2)[2]
    node.votes.cancel_wait_for_all()
    assert list(map(decode_reconfigure, node.host.queue)) == [Reconfigure(2, 0, RECONFIGURE_CANCEL_WAIT_FOR_ALL)]


@pytest.mark.parametrize("unlisted", [0, 1, 3])
def test_unlisted_votes_are_expected_before_a_ring_synchronizes(unlisted):
    settings = QuorumSettings(expected_votes=3)
    votes = VoteQuorum(VotingHost(1, {}), settings, quorum_changed=lambda _: None, unlisted_votes=lambda _: unlisted)
    votes.sync_init((1,), (1, 9), RingId(1, 4))
    assert votes.get_info().expected_votes == 3 + unlisted


@pytest.mark.parametrize("tracking", [False, True])
def test_an_ordinary_ring_change_resets_no_expected_votes(tracking):
    cluster = formed(3, expected_votes_tracking=tracking)
    heard = listen(cluster[1])
    cluster.form((1, 2))
    cluster[1].votes.retry_pending()
    cluster.settle()
    assert {function for function, _ in heard} == {FUNCTION_NODEINFO}


def test_nobody_answers_the_announcement_of_a_node_with_other_votes():
    cluster = VotingCluster(3, votes={2: 2})
    cluster.form((1, 2, 3))
    heard = listen(cluster[1])
    cluster[2].votes.announce()
    cluster.settle()
    assert heard == [(FUNCTION_NODEINFO, 2)]


def test_the_last_man_standing_forgets_its_reduction_when_sides_without_quorum_merge():
    cluster = formed(5, last_man_standing=True)
    cluster.form((1, 2, 3))
    cluster.fire("votequorum.window")
    cluster.form((1,))
    assert cluster[1].votes.electorate.own.expected_votes == 3
    cluster.form((1, 5))
    cluster[1].votes.retry_pending()
    cluster.settle()
    assert (cluster[1].votes.electorate.own.expected_votes, cluster.quorate()) == (5, [])
