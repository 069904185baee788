"""Who is left out of a ring in which some do not hear others: the same everywhere, whoever speaks first."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.sim.checkers.links import largest_ring
from totemd.totem.detector.cuts import hindrance, rings
from totemd.totem.detector.hearing import DEAF_AFTER, Hearing
from totemd.wire.hearing import table_size
from totemd.wire.packets import Join

JOIN_S = 0.05


@st.composite
def clusters(draw: Any) -> tuple[dict[int, int], set[tuple[int, int]]]:
    """Votes by node, and who does not hear whom."""
    count = draw(st.integers(2, 6))
    votes = {nodeid: draw(st.integers(0, 3)) for nodeid in range(1, count + 1)}
    return votes, draw(st.sets(st.sampled_from(list(permutations(votes, 2))), max_size=4))


@given(clusters())
def test_every_node_is_in_one_ring_that_works(cluster: tuple[dict[int, int], set[tuple[int, int]]]) -> None:
    votes, cuts = cluster
    found = rings(votes, cuts)
    assert sorted(nodeid for ring in found for nodeid in ring) == sorted(votes)
    assert [hindrance(ring, cuts) for ring in found] == [None] * len(found)


@given(st.integers(2, 7).flatmap(lambda n: st.tuples(st.just(n), st.permutations(range(1, n + 1)))), st.booleans())
def test_one_link_leaves_out_one_node_at_most(cluster: tuple[int, list[int]], both: bool) -> None:
    count, (one, other, *_) = cluster
    cuts = {(one, other), (other, one)} if both else {(one, other)}
    nodes = range(1, count + 1)
    assert len(rings(dict.fromkeys(nodes, 1), cuts)[0]) == largest_ring(nodes, cuts) >= count - 1


@pytest.mark.parametrize(
    ("votes", "cuts", "out"),
    [
        ({1: 1, 2: 1, 3: 1}, {(1, 3), (3, 1)}, 3),
        ({1: 1, 2: 1, 3: 2}, {(1, 3), (3, 1)}, 1),
        ({1: 1, 2: 1, 3: 1, 4: 1}, {(1, 2), (1, 3)}, 1),
        ({1: 1, 2: 1, 3: 1, 4: 1}, {(1, 3), (2, 4)}, None),
    ],
)
def test_more_cuts_then_fewer_votes_then_the_higher_id(
    votes: dict[int, int], cuts: set[tuple[int, int]], out: int | None
) -> None:
    assert set(votes) - set(rings(votes, cuts)[0]) == ({out} if out else set())


@given(clusters(), st.randoms(use_true_random=False))
def test_all_choose_alike_in_whatever_order_joins_come(
    cluster: tuple[dict[int, int], set[tuple[int, int]]], random: Any
) -> None:
    votes, cuts = cluster
    nodes = {nodeid: Hearing(nodeid) for nodeid in votes}
    for nodeid, node in nodes.items():
        node.votes = votes[nodeid]
    chosen = set()
    for tick in range(3 * DEAF_AFTER):
        for nodeid in random.sample(list(nodes), len(nodes)):
            node = nodes[nodeid]
            node.count(tick * JOIN_S, JOIN_S)
            if node.said > 1 and node.choose(votes, votes):
                chosen.add(node.rings)
            table = node.table(votes, waits=False)
            join = Join(nodeid, nodeid, 5, tuple(random.sample(list(votes), len(votes))), (), 0, b"", table)
            for other in random.sample(list(nodes), len(nodes)):
                if other != nodeid and (nodeid, other) not in cuts:
                    nodes[other].note(join)
    assert len(chosen) <= 1
    if len(votes) > 2 and len(cuts) < 2 and hindrance(votes, cuts) is not None:
        assert chosen == {rings(votes, cuts)}


@given(
    st.lists(
        st.tuples(st.integers(1, 5), st.lists(st.integers(1, 5), max_size=6), st.binary(max_size=30), st.booleans()),
        max_size=12,
    )
)
def test_whatever_a_table_says_it_does_no_harm(joins: list[tuple[int, list[int], bytes, bool]]) -> None:
    node = Hearing(1)
    for tick, (sender, proc, data, fits) in enumerate(joins):
        nodes = tuple(proc)
        table = data.ljust(table_size(len(nodes)), b"\1")[: table_size(len(nodes))] if fits else data
        join = Join(sender, sender, 5, nodes, (), 0, b"", table)
        node.count(tick * JOIN_S, JOIN_S)
        node.hears(sender, tick * JOIN_S, join)
        node.note(join)
        node.note_ring(sender)
        everybody = {1, sender, *nodes}
        for left_out in (node.choose(everybody, everybody), node.follow(join)):
            assert 1 not in left_out
        assert node.shows_to_work(everybody) in (True, False)
        assert node.reason_for(sender, everybody) is None or node.rings
        assert len(node.table(everybody, waits=False)) == table_size(len(everybody))
