"""Background packets stay within the ring's budget, and come in no bursts (protocol/, "Background packets")."""

from dataclasses import replace
from random import Random

import pytest

from markers import slow
from totemd.totem.detector.speed import PAIR_PADDING, Speed
from totemd.wire.packets import PacketType
from worlds.detector_world import cut_off, lost_quorum, power_off, rings, stall, went_on_without
from worlds.traffic_world import TrafficWorld, apply, busiest_port_bits, peak, why

pytestmark = pytest.mark.simulation

# A burst from all nodes to all others exceeds the limits only in a large ring.
SIZES = [*slow(2, 5), 12, *slow(20, 32)]


@pytest.mark.slow
@pytest.mark.parametrize("count", SIZES)
@pytest.mark.parametrize("links", [0, 1])
def test_a_fresh_ring_sends_no_bursts(count, links):
    """[BACK-1] [BACK-2] A token's rotation and a few multicasts may coincide, but not the turns of all nodes."""
    world = TrafficWorld(count, seed=count, totem=() if links else (("silence", "1000"),), links=links)
    world.run(1)
    assert peak(world.watch(35 if links else 65)) <= (10 if links else 6) * count + 10


@pytest.mark.slow
@pytest.mark.parametrize("count", SIZES[1:])
def test_an_absent_node_is_looked_for_without_bursts(count):
    """[BACK-2]"""
    world = TrafficWorld(count, seed=count)
    world.run(3)
    power_off(world, 2)
    assert world.run(3, lambda: went_on_without(world, 2))
    world.run(0.5)
    assert peak(world.watch(20)) <= 6 * count + 10


@pytest.mark.parametrize("count", [2, 3, *slow(9)])
def test_all_members_learn_each_others_side_ports(count):
    """[PATH-3]"""
    world = TrafficWorld(count)
    for life in world.living:
        life.node.paths.enable(side_port=1000 + life.nodeid)
    world.run(count * count / 20 + 0.5)
    for life in world.living:
        others = [nodeid for nodeid in world.hosts if nodeid != life.nodeid]
        assert [life.node.paths.peer(nodeid).side_port for nodeid in others] == [1000 + nodeid for nodeid in others]


def is_quorate(world):
    return world.whole() and all(life.node.has_quorum for life in world.living)


def under_quota(count, limited, factor=1.3):
    """Return an idle ring in which the `limited` daemons get `factor` times the CPU time that they use."""
    world = TrafficWorld(count, seed=count)
    world.run(4)
    for nodeid in limited:
        apply(world, "cpu", nodeid, 1)
    world.run(10)
    for nodeid in limited:
        apply(world, "budget", nodeid, factor)
    world.run(5)
    return world


@pytest.mark.parametrize(
    ("count", "limited"), [(2, (1, 2)), (3, (3,)), *slow((3, (1, 2, 3)), (4, (1, 2, 3, 4)), (4, (1, 4)))]
)
def test_late_daemons_are_one_ring_again_after_a_split_and_blame_no_link(count, limited):
    """[BACK-3] [BACK-4] [BACK-5]"""
    world = under_quota(count, limited)
    usual = len(world.watch(10))
    cut_off(world, count)
    world.run(3)
    world.network.heal()
    world.run(1.5)
    for nodeid in world.hosts:
        causes = {each.root_cause or each.cause for each in why(world, nodeid)}
        assert "overload" in causes
        assert not causes & {"delay", "mtu", "flapping", "slow_link"}
    assert world.run(13.5, lambda: is_quorate(world))
    merged_at = world.now
    world.run(15)
    assert len(world.watch(10)) < 1.5 * usual
    assert is_quorate(world)
    assert not lost_quorum(world, merged_at)


@pytest.mark.parametrize("count", [2, 3, *slow(5)])
def test_a_late_node_loses_quorum_as_soon_as_any_other(count):
    """[BACK-4]"""
    world = under_quota(count, range(1, count + 1))
    for life in world.living:
        life.node.ring.core.detector.back_off(life.node.now, for_peer=False)
    began = world.now
    cut_off(world, 1)
    # One more period of the quota may pass until the daemon runs.
    world.run(1.57 + 0.1)
    assert 1 in lost_quorum(world, began)


OFTEN_LATE = pytest.mark.xfail(reason="one of five nodes is back in time after only about half of the splits near 9 s")


@pytest.mark.parametrize(
    ("count", "within_s", "split_s"),
    [
        (4, 15, 3.3),
        *slow((4, 15, 9), (5, 15, 3.3), (7, 30, 3.3), (7, 30, 9)),
        pytest.param(5, 15, 9, marks=[pytest.mark.slow, OFTEN_LATE]),
    ],
)
def test_one_late_node_passes_its_probation_with_a_healthy_majority(count, within_s, split_s):
    """[BACK-4] [BACK-5] Echoes and probes at the members' own pace would be more than it can read."""
    world = under_quota(count, (count,))
    cut_off(world, count)
    world.run(split_s)
    world.network.heal()
    assert world.run(within_s, lambda: is_quorate(world))


@pytest.mark.parametrize("split_s", [3.3, *slow(9, 15)])
def test_a_node_that_was_late_once_is_missed_as_soon_as_any_other(split_s):
    """[BACK-5] Its last heartbeat before the merge may have announced rare ones."""
    world = under_quota(2, (1, 2), 2.2)
    cut_off(world, 2)
    world.run(split_s)
    world.network.heal()
    assert world.run(15, lambda: is_quorate(world))
    world.run(10)
    cut_off(world, 2)
    missing = set()

    def both_miss_the_other():
        for life in world.living:
            detector = life.node.ring.core.detector
            if detector.links[3 - life.nodeid].is_silent(life.node.now, detector.timing):
                missing.add(life.nodeid)
        return len(missing) == 2

    assert world.run(1.5, both_miss_the_other)


def backing_off(count, absent=0):
    """Return an idle ring whose daemons have all been late, and will back off for about three more seconds."""
    world = TrafficWorld(count + absent, seed=count)
    for nodeid in range(count, count + absent):
        world.crash(nodeid + 1)
    world.run(15 if absent else 5)
    for life in world.living:
        life.node.ring.core.detector.back_off(life.node.now, for_peer=False)
    world.run(0.5)
    return world


def count_of(kind, packets):
    return sum(data[3:4] == bytes([kind]) for _, _, data in packets)


@pytest.mark.parametrize("seconds", [0.6, *slow(0.3, 0.9, 1.2)])
@pytest.mark.parametrize("count", [3, *slow(4, 7)])
def test_late_daemons_without_quorum_do_not_flood_a_slow_member_with_tokens(count, seconds):
    """[BACK-4] Waiting must cost them no more than the idle ring's rotations."""
    world = backing_off(count, absent=count)
    stall(world, count, seconds)
    assert count_of(PacketType.ORF_TOKEN, world.watch(seconds)) <= count * (1 + seconds / 0.25)


@pytest.mark.parametrize("count", [3, 4, *slow(7)])
def test_late_daemons_replace_a_lost_token_before_their_leases_expire(count):
    """[BACK-4]"""
    world = backing_off(count)
    began = world.now
    cut_off(world, count)
    world.run(0.3)
    world.network.heal()
    world.run(5)
    assert not lost_quorum(world, began)
    assert not rings(world, began)


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 6))])
def test_a_late_daemon_on_a_lossy_network_costs_nobody_quorum(seed):
    """[BACK-4]"""
    world = TrafficWorld(5, seed=seed)
    world.run(3)
    began = world.now
    world.network.path = replace(world.network.path, loss=0.1)
    for _ in range(15):
        for life in world.living:
            life.node.ring.core.detector.back_off(life.node.now, for_peer=life.nodeid != 2)
        world.run(2)
    assert not lost_quorum(world, began)


@pytest.mark.parametrize("seconds", [0.1, 0.5, 2.0])
def test_one_stall_does_not_make_a_node_late(seconds):
    """[BACK-3]"""
    world = TrafficWorld(3)
    world.run(3)
    stall(world, 1, seconds)
    assert not world.run(5, lambda: any(life.node.ring.core.detector.timing.backs_off for life in world.living))


@pytest.mark.slow
@pytest.mark.parametrize("links", [0, 1])
@pytest.mark.parametrize("count", [3, 6, 15, 32])
def test_a_probation_fits_through_one_megabit(count, links):
    """[BACK-1]"""
    world = TrafficWorld(count, links=links)
    world.run(3)
    cut_off(world, 2)
    assert world.run(5, lambda: went_on_without(world, 2))
    world.run(1)
    # The node hears nobody, so its probation does not end.
    cut_off(world, 2, "to it")
    world.run(8)
    assert world.lives[1].node.ring.is_quarantined(2)
    assert busiest_port_bits(world.watch(4)) < 1_000_000


@pytest.mark.slow
@pytest.mark.parametrize("links", [0, 1])
@pytest.mark.parametrize(("inbound", "outbound"), [(0.05, 0), (0, 0.05), (0.1, 0.1), (0.02, 0)])
def test_a_node_behind_a_slow_link_is_reported_with_its_speed(inbound, outbound, links):
    """[LATE-28]"""
    world = TrafficWorld(3, links=links)
    world.run(3)
    apply(world, "port", 3, inbound, outbound, 64)
    cut_off(world, 3)
    world.run(3)
    world.network.heal()
    world.run(30)
    first = why(world, 1)[0]
    assert (first.nodes, first.cause, first.root_cause) == ((3,), "quarantined", "slow_link")
    mbit = float(first.facts["reason"].removeprefix("slow link: it carries about ").removesuffix(" Mbit/s"))
    assert mbit == pytest.approx(inbound or outbound, rel=0.25)


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 5])
def test_a_peers_slow_uplink_does_not_count_as_this_nodes_slow_link(count):
    """[LATE-28] Otherwise it would be given as the reason for any fault of this node in the next minutes."""
    world = TrafficWorld(count)
    world.run(3)
    apply(world, "port", count, 0, 0.05, 64)
    cut_off(world, count)
    world.run(3)
    world.network.heal()
    world.run(30)
    assert any(why(world, nodeid)[0].root_cause == "slow_link" for nodeid in range(1, count))
    assert not any(link.inbound_kbit for life in world.living for link in life.node.ring.core.detector.links.values())


@pytest.mark.parametrize("jitter_s", [0.01, *slow(0.0001, 0.3)])
def test_jitter_seldom_looks_like_a_slow_link(jitter_s):
    """[LATE-28]"""
    random, slow = Random(1), 0
    for _ in range(200):
        speed = Speed()
        for pair in range(10):
            probes = [(2 * pair + 1, PAIR_PADDING), (2 * pair + 2, 1400)]
            for at, probe in sorted((pair + jitter_s * random.random(), probe) for probe in probes):
                speed.probe_arrived(*probe, at)
        slow += bool(speed.kbit(10))
    assert slow <= 10
