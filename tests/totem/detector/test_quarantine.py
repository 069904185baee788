"""When an excluded node may return to a simulated ring (protocol/, "Quarantine")."""

import pytest

from simulator.history import Configured
from totemd.errors import ServiceError
from totemd.totem.detector.quarantine import LONG_PROBATION_S, Reason
from worlds import detector_world
from worlds.detector_world import cut_off, events, form_anew, lost_quorum, power_off, went_on_without

pytestmark = [pytest.mark.slow, pytest.mark.simulation]


def formed(count):
    return detector_world.formed(count, quarantine_wait_ms=300_000)


def evict_for_loss(world, nodeid):
    """Get a node evicted for packet loss, then repair its link at once."""
    world.impairments.apply("drop", nodeid, world.now, 0.6, 0.6)
    assert world.run(60, lambda: went_on_without(world, nodeid))
    world.impairments.apply("cure", nodeid, world.now)


def seconds_to_return(world):
    began = world.now
    assert world.run(400, world.whole)
    return world.now - began


def with_a_long_wait(count):
    """Return a ring whose last node is healthy again, and has to wait for 20 s."""
    world = formed(count)
    quarantines = [life.node.ring.core.detector.quarantine for life in world.living if life.nodeid != count]
    for quarantine in quarantines:
        # Record two earlier evictions without simulating them.
        quarantine.exclude(count, Reason.LOSS, world.now).strikes = 2
        quarantine.close(count, world.now)
    evict_for_loss(world, count)
    assert quarantines[0].cases[count].not_before - world.now == pytest.approx(20, abs=0.5)
    return world


def test_the_wait_doubles_with_each_eviction():
    world = formed(3)
    began = world.now
    for wait_s in (5, 10, 20):
        evict_for_loss(world, 1)
        probation_s = 1 if wait_s == 5 else LONG_PROBATION_S
        assert -0.5 < seconds_to_return(world) - wait_s - probation_s < 3
    assert lost_quorum(world, began) == {1}


@pytest.mark.parametrize("how", ["crash", "reboot"])
def test_crashes_and_reboots_cost_no_wait(how):
    world = formed(3)
    for _ in range(3):
        world.hosts[2].is_on = how == "crash"
        world.crash(2)
        assert world.run(3, lambda: went_on_without(world, 2))
        world.start(2)
        assert seconds_to_return(world) < 0.5
        world.run(1)


def test_a_first_outage_costs_only_a_probation():
    world = formed(3)
    cut_off(world, 2)
    world.run(4)
    assert went_on_without(world, 2)
    world.network.heal()
    assert seconds_to_return(world) < 4


def test_a_quarantined_node_starts_no_gather():
    world = with_a_long_wait(3)
    world.run(1)
    gathers = [world.lives[nodeid].node.ring.stats.gather_entered for nodeid in (1, 2)]
    for _ in range(10):
        world.send(3)
        form_anew(world, 3)
        world.run(1)
    world.crash(3)
    world.start(3)
    world.run(5)
    assert [world.lives[nodeid].node.ring.stats.gather_entered for nodeid in (1, 2)] == gathers


@pytest.mark.parametrize("how", ["leave", "power failure"])
def test_quarantine_is_lifted_when_the_vote_is_needed(how):
    world = with_a_long_wait(3)
    if how == "leave":
        world.leave(2)
    else:
        power_off(world, 2)
    node = world.lives[1].node
    assert world.run(5, lambda: node.ring.members == (1, 3) and node.has_quorum)


def test_readmit_on_one_member_ends_the_wait_on_all():
    world = with_a_long_wait(3)
    life = world.lives[2]
    life.call(lambda: life.node.readmissions.request(3))
    assert seconds_to_return(world) < 4
    with pytest.raises(ServiceError, match="node 3 is not quarantined"):
        life.call(lambda: life.node.readmissions.request(3))


def test_readmit_does_not_skip_the_probation():
    world = with_a_long_wait(3)
    world.impairments.apply("blackhole", 3, world.now, 1000, 1000)
    life, began = world.lives[2], world.now
    life.call(lambda: life.node.readmissions.request(3))
    world.run(30)
    assert not [event for event in events(world, Configured, began) if event.node != 3]


@pytest.mark.parametrize("restarted", [1, 4])
def test_a_restarted_member_does_not_bring_a_quarantined_node_back(restarted):
    world = with_a_long_wait(5)
    began = world.now
    world.leave(restarted)
    world.run(1)
    world.start(restarted)
    world.run(12)
    assert [life.node.ring.members for life in world.living] == [(1, 2, 3, 4)] * 4 + [(5,)]
    assert lost_quorum(world, began) <= {restarted, 5}
    others = [event for event in events(world, Configured, began) if event.node not in (restarted, 5)]
    assert not [event for event in others if 5 in event.members]
    assert seconds_to_return(world) < 10 + LONG_PROBATION_S


@pytest.mark.parametrize("remaining_s", [0, 0.25])
@pytest.mark.parametrize("delay_s", [0.5, 0.85])
@pytest.mark.parametrize("count", [3, 5])
def test_late_members_keep_a_node_out_until_its_delay_ends(count, delay_s, remaining_s):
    """[QUAR-7] They call no path slow, and would otherwise readmit a node that stalls their ring."""
    world = detector_world.formed(count)
    world.impairments.apply("delay", count, world.now, delay_s, delay_s, 0)
    assert world.run(30, lambda: went_on_without(world, count))
    healthy = [life.node.ring.core.membership for life in world.living if life.nodeid != count]

    def run_late(seconds, until):
        for _ in range(seconds):
            for life in world.living:
                life.node.ring.core.detector.back_off(life.node.now, for_peer=False)
            if world.run(1, until):
                return True
        return False

    assert not run_late(20, lambda: any(count in membership.proc for membership in healthy))
    world.impairments.apply("cure", count, world.now)
    # A round trip that is too long for punctual members is acceptable to late ones.
    world.impairments.apply("delay", count, world.now, remaining_s, remaining_s, 0)
    assert run_late(20, lambda: all(count in membership.memb for membership in healthy))
