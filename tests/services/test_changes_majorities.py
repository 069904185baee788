"""Changes of votes and quorum options are refused if they could make two components quorate."""

from itertools import combinations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from totemd.config.loader import load
from totemd.config.model import Configuration, QuorumSettings
from totemd.services.changes.majorities import EXACT_VOTES_MAX, VotingRights, can_go_back, next_votes, overlap, problem
from worlds.changes_cluster import ChangesCluster, cluster_text


def configuration(votes: dict[int, int], quorum: str = "", node: str = "") -> Configuration:
    """Return a configuration with extra lines in the quorum section and in the last node's section."""
    text = cluster_text(votes).replace("corosync_votequorum\n", f"corosync_votequorum\n{quorum}\n")
    text = text.replace("    }\n}\nquorum", f"{node}\n    }}\n}}\nquorum")
    return load(text, file="test", resolve=lambda name, version: [name], local_addresses=["10.0.0.1"])


FOUR = {1: 1, 2: 1, 3: 1, 4: 1}


@pytest.mark.parametrize("expected", [1, 3])
def test_fewer_expected_votes_than_there_are_votes_are_refused(expected: int) -> None:
    after = configuration(FOUR, f"expected_votes: {expected}")
    assert "remove expected_votes" in (problem(configuration(FOUR), after, FOUR) or "")


def test_expected_votes_may_equal_the_total_or_exceed_it_by_one() -> None:
    for expected in (4, 5):
        assert problem(configuration(FOUR), configuration(FOUR, f"expected_votes: {expected}"), FOUR) is None


def test_a_node_joins_only_if_expected_votes_cover_its_future_votes() -> None:
    five = {**FOUR, 5: 0}
    before = configuration(FOUR, "expected_votes: 4")
    after = configuration(five, "expected_votes: 4", "joining_votes: 1")
    assert "fewer than the total of 5 votes" in (problem(before, after, FOUR) or "")
    assert problem(configuration(FOUR), configuration(five, node="joining_votes: 1"), FOUR) is None


def test_the_survivor_of_two_keeps_its_quorum() -> None:
    """Neither an edit nor a join may cost it quorum. two_node ends when the third node gets its vote."""
    two, third = {1: 1, 2: 1}, {1: 1, 2: 1, 3: 0}
    before, joining = configuration(two, "two_node: 1"), configuration(third, "two_node: 1", "joining_votes: 1")
    assert "would lose quorum" in (problem(before, configuration(two), [1]) or "")
    assert problem(before, configuration(two), [1, 2]) is None
    assert joining.quorum.two_node
    assert problem(before, joining, [1]) is None
    assert problem(joining, configuration({1: 1, 2: 1, 3: 1}), [1, 3]) is None
    assert "would lose quorum" in (problem(joining, configuration({1: 1, 2: 1, 3: 1}), [1]) or "")


LOWEST = "auto_tie_breaker: 1"
HIGHEST = f"{LOWEST}\nauto_tie_breaker_node: highest"
LISTED = f"{LOWEST}\nauto_tie_breaker_node: 3 4"


@pytest.mark.parametrize(("before", "after"), [(LOWEST, HIGHEST), (HIGHEST, LISTED), (LISTED, LISTED + " 1")])
def test_another_tie_breaker_is_refused_while_nodes_run_with_the_old_one(before: str, after: str) -> None:
    found = problem(configuration(FOUR, before), configuration(FOUR, after), FOUR)
    assert "switch auto_tie_breaker off" in (found or "")
    for one, other in ((before, ""), ("", after), (after, after)):
        assert problem(configuration(FOUR, one), configuration(FOUR, other), FOUR) is None


def test_nodes_come_and_go_with_a_tie_breaker_too() -> None:
    five = {**FOUR, 5: 1}
    wait = f"{LOWEST}\nwait_for_all: 1"
    assert problem(configuration(FOUR, wait), configuration(five, wait), five) is None
    assert problem(configuration(five, wait), configuration(FOUR, wait), FOUR) is None


def test_without_a_provider_the_votes_are_counted() -> None:
    text = cluster_text(FOUR).replace("    provider: corosync_votequorum\n", "")
    cluster = ChangesCluster(FOUR, text)
    cluster.ring.form(set(FOUR))
    cluster.settle()
    ident = cluster.propose(1, cluster.change(1, token="1500"))
    cluster.settle()
    assert cluster.outcomes[ident].accepted


def plain_majority(votes: dict[int, int]) -> VotingRights:
    return VotingRights(votes, sum(votes.values()) // 2 + 1, QuorumSettings())


def can_split(old: VotingRights, new: VotingRights) -> bool:
    """Try every partition for an old majority on one side and a new one on the other."""
    nodes = {*old.votes, *new.votes}
    sides = (set(side) for size in range(len(nodes) + 1) for side in combinations(nodes, size))
    return any(old.present(side) >= old.quorum and new.present(nodes - side) >= new.quorum for side in sides)


VOTES = st.dictionaries(st.integers(1, 5), st.integers(0, 5) | st.integers(EXACT_VOTES_MAX // 2, 10**6), min_size=1)


@given(VOTES, VOTES)
@example({1: 20_000, 2: 20_000, 3: 20_000}, {3: 40_002})
def test_majorities_overlap_only_if_no_partition_separates_them(votes: dict[int, int], changed: dict[int, int]) -> None:
    old, new = plain_majority(votes), plain_majority(votes | changed)
    if old.total <= EXACT_VOTES_MAX:
        assert overlap(old, new) != can_split(old, new)
    else:
        assert overlap(old, old)
        assert not (overlap(old, new) and can_split(old, new))


@given(VOTES, st.integers(0, 40), st.integers(0, 40))
def test_no_step_towards_other_votes_can_split_the_cluster(others: dict[int, int], votes: int, target: int) -> None:
    old = plain_majority(others | {9: votes})
    while votes != target:
        step = next_votes(old, 9, target)
        new = plain_majority(others | {9: step})
        assert abs(target - step) < abs(target - votes)
        assert not can_split(old, new)
        old, votes = new, step


@pytest.mark.parametrize("quorum", ["expected_votes: 7", LOWEST, "wait_for_all: 1"])
def test_a_node_does_not_roll_back_other_quorum_rules_alone(quorum: str) -> None:
    assert can_go_back(configuration(FOUR, quorum), configuration(FOUR, quorum))
    assert not can_go_back(configuration(FOUR), configuration(FOUR, quorum))
