"""Which nodes a ring excludes, given its faulty links."""

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simulator.checkers.links import largest_ring
from totemd.totem.detector.blame import Measurement, blocking_cut, culprits
from totemd.wire.heartbeat import Condition

GOOD = Measurement(Condition.GOOD, 0.0, 0.0, 0.0)
STRAINED = Measurement(Condition.GOOD, 0.14, 0.0, 0.14)
CUT = Measurement(Condition.SILENT, 1.0, 0.0, 1.0)


def paths(nodes, cuts):
    return {path: CUT if path in cuts else GOOD for path in permutations(nodes, 2)}


@st.composite
def clusters(draw):
    """Votes by node, and broken paths."""
    count = draw(st.integers(2, 6))
    votes = {nodeid: draw(st.integers(0, 3)) for nodeid in range(1, count + 1)}
    return votes, draw(st.sets(st.sampled_from(list(permutations(votes, 2))), max_size=6))


def shuffled_nodes(least):
    return st.integers(least, 7).flatmap(lambda count: st.permutations(range(1, count + 1)))


@given(clusters())
def test_only_ends_of_faulty_links_are_evicted_and_the_rest_works(cluster):
    votes, cuts = cluster
    found = culprits(votes, paths(votes, cuts))
    rest = set(votes).difference(found)
    assert rest
    assert blocking_cut(rest, cuts) is None
    assert set(found) <= {nodeid for cut in cuts for nodeid in cut}
    assert bool(found) == (blocking_cut(votes, cuts) is not None)


@given(clusters(), st.randoms(use_true_random=False))
def test_the_order_of_the_reports_does_not_matter(cluster, random):
    votes, cuts = cluster
    order = random.sample(list(votes), len(votes))
    assert culprits({nodeid: votes[nodeid] for nodeid in order}, paths(order, cuts)) == culprits(
        votes, paths(votes, cuts)
    )


@given(shuffled_nodes(2), st.booleans())
def test_one_link_costs_one_node_at_most(nodes, both_ways):
    one, other, *_ = nodes
    cuts = {(one, other), (other, one)} if both_ways else {(one, other)}
    left = len(nodes) - len(culprits(dict.fromkeys(nodes, 1), paths(nodes, cuts)))
    assert left == largest_ring(sorted(nodes), cuts) >= len(nodes) - 1


@given(shuffled_nodes(3), st.sampled_from([(0,), (1,), (0, 1)]), st.integers(1, 3))
def test_a_node_with_only_faulty_links_is_always_evicted(nodes, ends, own_votes):
    sick = nodes[0]
    cuts = {path for path in permutations(nodes, 2) if any(path[end] == sick for end in ends)}
    assert culprits(dict.fromkeys(nodes, 1) | {sick: own_votes}, paths(nodes, cuts)) == [sick]


def test_the_link_end_with_worse_other_links_is_evicted():
    measured = paths((1, 2, 3), {(1, 3), (3, 1)}) | {(1, 2): STRAINED, (2, 1): STRAINED}
    assert culprits({1: 2, 2: 1, 3: 1}, measured) == [1]


@pytest.mark.parametrize(
    ("votes", "cuts", "expected"),
    [
        ({1: 1, 2: 1, 3: 1}, {(1, 3), (3, 1)}, [3]),
        ({1: 1, 2: 1, 3: 2}, {(1, 3), (3, 1)}, [1]),
        ({1: 1, 2: 1, 3: 1, 4: 1}, {(1, 2), (1, 3)}, [1]),
        ({1: 1, 2: 1, 3: 1, 4: 1}, {(1, 3), (2, 4)}, []),
    ],
)
def test_more_cuts_then_fewer_votes_then_the_higher_id(votes, cuts, expected):
    assert culprits(votes, paths(votes, cuts)) == expected
