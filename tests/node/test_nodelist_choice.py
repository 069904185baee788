"""Choosing among conflicting nodelists: nodes that received the same announcements make the same choice."""

from hypothesis import given
from hypothesis import strategies as st

from totemd.node.nodelist.choice import nodes_to_follow
from totemd.wire.nodelists import Nodelist, StatedNode


def stated(*nodeids, version=0, quorate=False, votes=1):
    nodes = tuple(StatedNode(nodeid, votes, f"10.0.0.{nodeid}") for nodeid in sorted(nodeids))
    return Nodelist(1, version, bytes(8), nodes, quorate)


def groups(lists):
    """Return, for each node, the nodes with which it may form a ring."""
    return {me: {node.nodeid for node in nodes_to_follow(me, lists)} for me in lists}


@st.composite
def statements(draw):
    """Generate up to six nodes, each announcing a nodelist that includes itself."""
    speakers = draw(st.sets(st.integers(1, 6), min_size=1))
    return {
        me: stated(
            me,
            *draw(st.sets(st.integers(1, 7))),
            version=draw(st.integers(0, 2)),
            quorate=draw(st.booleans()),
            votes=draw(st.integers(0, 2)),
        )
        for me in speakers
    }


@given(statements())
def test_peer_choice_is_symmetric(lists):
    found = groups(lists)
    for one in lists:
        assert one in found[one]
        for other in found[one] & lists.keys():
            assert found[other] == found[one]


@given(st.integers(3, 9), st.data())
def test_one_differing_file_does_not_separate_the_other_nodes(count, data):
    """Whatever its length, votes or version, the differing nodelist can win over only the nodes that it lists."""
    everybody = set(range(1, count + 1))
    odd = data.draw(st.sampled_from(sorted(everybody)))
    lists = {me: stated(*everybody) for me in everybody}
    lists[odd] = stated(odd, *data.draw(st.sets(st.sampled_from(sorted(everybody)))))
    found = groups(lists)
    assert all(everybody - {odd} <= found[me] for me in everybody - {odd})


def test_a_quorate_ring_beats_a_newer_or_longer_nodelist():
    lists = {
        1: stated(1, 2, 3, 4, version=9),
        2: stated(1, 2, 3, quorate=True),
        3: stated(1, 2, 3, quorate=True),
        4: stated(1, 2, 3, 4, version=9),
    }
    assert groups(lists) == {1: {1, 2, 3}, 2: {1, 2, 3}, 3: {1, 2, 3}, 4: {4}}


def test_without_quorum_the_newest_list_decides_then_the_votes():
    newest = {1: stated(1, 2, 3, version=5), **{me: stated(1, 2, 3, 4, version=4) for me in (2, 3, 4)}}
    assert groups(newest) == {1: {1, 2, 3}, 2: {1, 2, 3}, 3: {1, 2, 3}, 4: {4}}
    most = {1: stated(1, 2, 3, 4), **{me: stated(1, 2, 3) for me in (2, 3)}}
    assert groups(most)[1] == {1, 2, 3}


def test_a_file_that_lacks_nearly_all_cannot_keep_these_apart():
    lists = {1: stated(1, version=9), **{me: stated(1, 2, 3, 4, 5) for me in (2, 3, 4, 5)}}
    assert groups(lists) == {1: {1}, **{me: {2, 3, 4, 5} for me in (2, 3, 4, 5)}}


def test_a_node_that_lists_no_active_peer_is_not_waited_for():
    lists = {1: stated(1, 2, 3, quorate=True), 3: stated(1, 2, 3, quorate=True), 2: stated(2)}
    assert groups(lists) == {1: {1, 3}, 3: {1, 3}, 2: {2}}
