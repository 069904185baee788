"""The "changes" service under random faults keeps one history, and one version per partition.

Nodes crash between any two steps, disks stall, and rings break during attempts and synchronization, while clients keep
proposing. See the chapter "Replicated configuration".
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from worlds.changes_histories import CUTS, NODES, Histories

pytestmark = pytest.mark.simulation

_node = st.sampled_from(NODES)
_steps = st.integers(0, 40)
_partition = st.lists(st.integers(0, 2), min_size=len(NODES), max_size=len(NODES))
ACTION = st.one_of(
    st.tuples(st.just("form"), _partition, st.integers(0, 3)),
    st.tuples(st.just("edit"), _node, st.integers(1000, 9000)),
    st.tuples(st.just("vote"), _node, _node, st.integers(0, 2)),
    st.tuples(st.just("crash"), _node),
    st.tuples(st.just("hold"), _node),
    st.tuples(st.just("full"), _node),
    st.tuples(st.just("cut"), st.sampled_from(CUTS), _partition, st.lists(_node, max_size=2), st.integers(0, 4)),
    st.tuples(st.just("release"), _node),
    st.tuples(st.just("refuse"), _node),
    st.tuples(st.just("turns"), st.lists(_node, max_size=60)),
    st.tuples(st.just("steps"), _steps),
    st.tuples(st.just("wait"), st.sampled_from((1.0, 12.0, 40.0))),
)


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(st.lists(ACTION, max_size=30))
def test_all_nodes_agree_on_one_history(actions: list[tuple[object, ...]]) -> None:
    histories = Histories()
    histories.cluster.ring.form(set(NODES))
    histories.do_steps(30)
    for action in actions:
        histories.play(action)
    histories.end()
