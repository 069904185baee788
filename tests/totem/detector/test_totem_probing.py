"""Which nodes are sent probes."""

from hypothesis import given
from hypothesis import strategies as st

from totemd.totem.detector.probing import FAN_OUT, neighbours, share

NODES = st.lists(st.integers(1, 1000), min_size=2, max_size=32, unique=True)


@given(NODES)
def test_neighbours_are_few_mutual_and_include_the_successor(nodes):
    ring = sorted(nodes)
    probed = {me: neighbours(me, set(nodes) - {me}) for me in nodes}
    for place, me in enumerate(ring):
        assert len(set(probed[me])) == min(FAN_OUT, len(nodes) - 1)
        assert ring[(place + 1) % len(ring)] in probed[me]
        assert all(me in probed[other] for other in probed[me])


@given(NODES, st.data())
def test_a_majority_probes_every_node_on_probation(nodes, data):
    split = data.draw(st.integers(1, len(nodes) - 1))
    members, tested = nodes[:split], nodes[split:]
    shares = [share(me, members, tested) for me in members]
    assert all(len(one) <= FAN_OUT for one in shares)
    if len(members) > len(tested):
        assert all(sum(nodeid in one for one in shares) == min(FAN_OUT, len(members)) for nodeid in tested)
