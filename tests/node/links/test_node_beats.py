"""Members measure the packet loss between them and identify the node that causes it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from markers import slow
from totemd.node.links.reachability import SAMPLES_MIN, _Peer
from totemd.node.reporting.loss_report import EVIDENCE_LOSS, WARNING_LOSS, loss_warnings
from totemd.totem import capabilities
from totemd.wire.packets import PacketType
from worlds.node_world import World, lose


def ring_of(count):
    world = World(count)
    for nodeid in range(1, count + 1):
        world.start(nodeid)
    assert world.run(5, lambda: all(len(life.node.ring.members) == count for life in world.lives.values()))
    return world


def losses_told(node):
    return [warning["nodes"][0] for warning in node.status()["warnings"] if warning["kind"] == "loss"]


@pytest.mark.slow
def test_all_nodes_name_the_one_that_loses_packets():
    world = ring_of(4)
    world.run(30)
    assert not any(losses_told(life.node) for life in world.lives.values())
    lose(world, 3, 0.3)
    world.run(60)
    assert [losses_told(life.node) for life in world.lives.values()] == [[3]] * 4
    # Twenty beats are too few to measure a single link.
    world.run(90)
    hearing = {node["nodeid"]: node["hearing"] for node in world.lives[1].node.nodes()}
    assert hearing[1] is None
    assert hearing[2]["lost_from_percent"] == hearing[2]["lost_to_percent"] == 0
    assert hearing[3]["lost_from_percent"] > 10 < hearing[3]["lost_to_percent"]
    assert 0.2 < hearing[2]["latency_ms"] < 2


def test_no_heartbeats_are_sent_with_corosync_in_the_ring():
    world = World(3)
    for nodeid in (1, 2, 3):
        world.start(nodeid)
    world.lives[2].node.ring.records.declare(capabilities.TOTEMD, supported=False)
    world.run(10)
    first = world.lives[1].node
    assert first.ring.members == (1, 2, 3)
    assert [node["hearing"] for node in first.nodes()] == [None] * 3
    world.crash(2)
    world.run(20)
    assert first.ring.members == (1, 3)
    assert first.nodes()[2]["hearing"]["heard_ago_s"] < 5


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize(
    ("deaf", "unheard"), [(2, 1), (3, 4), (4, 2), *slow((2, 3), (2, 4), (3, 1), (3, 2), (4, 1), (4, 3))]
)
def test_a_node_that_missed_a_members_joins_still_takes_part(deaf, unheard, restarted):
    # Only the representative, node 1, needs a join from every member.
    world = ring_of(4) if restarted else World(4)
    transmit = world.transmit

    def without_joins(host, target, data, *, unicast):
        if (host.nodeid, target, data[3]) != (unheard, deaf, PacketType.JOIN):
            transmit(host, target, data, unicast=unicast)

    if restarted:
        world.leave(unheard)
        world.run(2)
    world.transmit = without_joins
    for nodeid in [unheard] if restarted else range(1, 5):
        world.start(nodeid)
    world.run(12)
    for nodeid, life in world.lives.items():
        assert life.node.ring.members == (1, 2, 3, 4)
        assert [node["nodeid"] for node in life.node.nodes() if not node["hearing"]] == [nodeid]
        assert world.send(nodeid, count=3) == 3
    world.run(1)
    assert [len(world.heard(nodeid)) for nodeid in world.lives] == [12] * 4
    world.check()


@given(st.integers(3, 9), st.data())
def test_a_node_that_loses_packets_on_all_paths_is_named(count, data):
    nodes = range(1, count + 1)
    bad = data.draw(st.sampled_from(nodes))
    ways = [(one, other) for one in nodes for other in nodes if one != other]
    share = st.floats(WARNING_LOSS, 1)
    losses = {
        way: data.draw(share) if bad in way else data.draw(st.floats(0, EVIDENCE_LOSS, exclude_max=True))
        for way in ways
    }
    (warning,) = loss_warnings(losses)
    assert warning.nodes == (bad, *(nodeid for nodeid in nodes if nodeid != bad))


@given(st.dictionaries(st.tuples(st.integers(1, 9), st.integers(10, 19)), st.floats(0, 1)))
def test_each_lossy_path_is_covered_by_a_warning(losses):
    """The warning must name both ends of the path."""
    told = [set(warning.nodes) for warning in loss_warnings(losses)]
    for way, share in losses.items():
        assert (share >= WARNING_LOSS) <= any(set(way) <= nodes for nodes in told)


def test_skipped_sequence_numbers_count_as_lost():
    peer = _Peer()
    for number in (50, 51, 53, 52, 53, *range(56, 56 + SAMPLES_MIN)):
        peer.heard(number, 1.0, needs_copies=False)
    # 52 came late: it counts as lost. So do 54 and 55.
    assert peer.losses.count == 1 + 2 + 3 + SAMPLES_MIN - 1
    assert round(peer.loss * peer.losses.count) == 3
    before = peer.losses.count
    # A new incarnation.
    assert peer.heard(1, 2.0, needs_copies=False)
    assert peer.losses.count == before
