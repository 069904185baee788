"""Two sides never claim quorum at once, also across restarts and pauses (protocol/, "Quorum lease")."""

from math import inf
from random import Random
from struct import unpack

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import markers
from simulator.checkers import check_all
from simulator.history import Configured, Limits, QuorumChanged
from simulator.schedules.schedule import NetworkPath
from totemd.node.voting import BOUND_FILE, LOWER_AFTER_S
from worlds.detector_world import (
    WAYS,
    announce_pause,
    cut_off,
    events,
    form_anew,
    formed,
    just_formed,
    links_of,
    lost_quorum,
    overlaps,
    power_off,
    stall,
    went_on_without,
)
from worlds.node_world import World

pytestmark = [pytest.mark.gate, pytest.mark.simulation]


@pytest.mark.slow
@pytest.mark.parametrize(("token_ms", "silence_ms"), [(3000, 1000), (3000, None), (10000, 1000), (10000, None)])
@pytest.mark.parametrize(("minority", "count"), [((1,), 3), ((3,), 3), ((1, 4), 5)])
def test_the_minority_installs_its_ring_no_later_than_the_majority(token_ms, silence_ms, minority, count):
    for seed in (0, 4, 8):
        world = formed(count, seed, token_ms=token_ms, silence_ms=silence_ms)
        began = world.now
        world.network.blocked = links_of(world, minority, "both")
        world.run((silence_ms or token_ms) / 1000 + 2)
        installed = events(world, Configured, began)
        own = [event for event in installed if event.node in minority]
        assert {event.node for event in own} == lost_quorum(world, began) == set(minority)
        assert {event.members for event in own} == {minority}
        assert max(event.time for event in own) <= min(event.time for event in installed if event not in own)
        assert not overlaps(world)


@pytest.mark.slow
@pytest.mark.parametrize("after_s", [1, 4])
def test_a_node_that_only_hears_one_peer_loses_quorum(after_s):
    world = formed(5)
    stall(world, 5, 2)
    world.run(after_s)
    cut_off(world, 3)
    world.network.blocked -= {(1, 3)}
    assert world.run(1.7, lambda: not world.lives[3].node.has_quorum)


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(
    count=st.integers(3, 6),
    seed=st.integers(0, 1000),
    victim=st.integers(1, 6),
    cut_s=st.floats(1.0, 10.0),
    way=st.sampled_from(WAYS),
    busy=st.booleans(),
    forming_s=st.none() | st.floats(0.0, 0.05),
)
@example(count=5, seed=0, victim=2, cut_s=3.0, way="to it", busy=False, forming_s=0.0)
@example(count=4, seed=0, victim=2, cut_s=3.0, way="to it", busy=False, forming_s=0.0003)
@example(count=3, seed=0, victim=1, cut_s=3.0, way="to it", busy=False, forming_s=0.002)
def test_quorum_never_overlaps(count, seed, victim, cut_s, way, busy, forming_s):
    world = formed(count, seed)
    victim = 1 + victim % count
    if busy:
        for nodeid in world.hosts:
            world.send(nodeid, 1000, count=40)
    if forming_s is not None:
        form_anew(world, 1 + seed % count)
        world.run(forming_s)
    cut_off(world, victim, way)
    world.run(cut_s)
    assert not overlaps(world)
    world.network.heal()
    assert world.run(60, world.whole)


def any_trouble(nodes, chance):
    """Choose a fault and the delay until the next one."""
    one, other = chance.sample(nodes, 2)
    kind = chance.choice(("forms", "stands", "stands", "link", "side", "side"))
    fault = ("forms", one)
    if kind == "stands":
        fault = (kind, one, chance.uniform(0.1, 3.5))
    elif kind == "link":
        fault = (kind, other, one)
    elif kind == "side":
        fault = (kind, chance.choice(({one}, {one, other})), chance.choice(WAYS))
    return fault, chance.uniform(0, chance.choice((0.003, 0.5, 3.5)))


def overlaps_in(count, seed, loss, troubles):
    """Inject the faults cumulatively, and return the overlapping quorum claims."""
    world = formed(count, seed)
    world.network.path = NetworkPath(delay_s=0.0003, jitter=0.4, loss=loss)
    for fault, then_s in troubles:
        match fault:
            case "forms", nodeid if world.hosts[nodeid].busy_until <= world.now:
                form_anew(world, nodeid)
            case "stands", nodeid, seconds:
                stall(world, nodeid, seconds)
            case "link", speaker, listener:
                world.network.blocked |= {(speaker, listener)}
            case "side", side, way:
                world.network.blocked |= links_of(world, side, way)
        world.run(then_s)
    world.run(8)
    return overlaps(world)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [7, 35, 44, 67, 69, 73, 84, 92, 109, 142, 180, 238, 268, 336, 365, 388, 417, 562, 579])
def test_quorum_does_not_overlap_when_faults_come_together(seed):
    chance = Random(seed)
    count, loss = chance.choice((3, 4, 5, 7)), chance.choice((0, 0.01))
    troubles = [any_trouble(range(1, count + 1), chance) for _ in range(chance.randint(2, 4))]
    assert not overlaps_in(count, seed, loss, troubles)


NARROW = {
    "it goes deaf just before it is left out": (3, 1238, 0.01, [(("link", 2, 3), 1.2162), (("link", 1, 3), 0)]),
    "one has heard it for longer than another": (
        *(5, 159, 0),
        [
            (("side", {2}, "both"), 0.0102),
            (("forms", 3), 0.1097),
            (("link", 4, 3), 0.3202),
            (("side", {4}, "both"), 0),
        ],
    ),
    "it is not heard, and goes deaf just before it is given up": (
        *(5, 0, 0),
        [
            (("side", {2}, "both"), 0.01),
            (("forms", 3), 0.3),
            (("side", {4}, "from it"), 1.4),
            (("side", {4}, "both"), 0),
        ],
    ),
    "who judges does not hear where the token has rested": (
        *(5, 1932, 0),
        [
            (("side", {5}, "both"), 1.1983),
            (("link", 1, 4), 0.5796),
            (("side", {2}, "from it"), 0.0023),
            (("stands", 1, 0.4145), 1.0217),
            (("side", {2}, "both"), 0),
        ],
    ),
    "it agrees with joins that have waited for it": (
        *(3, 20602, 0.01),
        [(("stands", 1, 0.9199), 0.0021), (("forms", 3), 0.0012), (("side", {1}, "both"), 0)],
    ),
    "it proposes a ring to which the others have agreed before it was cut off": (
        *(5, 40648, 0.01),
        [
            (("stands", 4, 1.1608), 0.001),
            (("link", 2, 4), 0.0028),
            (("forms", 3), 0.001),
            (("side", {1, 4}, "both"), 0),
        ],
    ),
    "it wakes when the others have gone on": (
        *(4, 42421, 0),
        [(("forms", 3), 1.4542), (("forms", 1), 0.0001), (("side", {2}, "both"), 1.0759), (("stands", 2, 0.5706), 0)],
    ),
    "the token comes very late from one who is cut off with it": (
        *(5, 45684, 0.01),
        [(("side", {1, 2}, "from it"), 0.0028), (("stands", 1, 1.1632), 0.216), (("stands", 2, 0.5472), 0)],
    ),
    "it gathers with joins that have waited for it": (
        *(4, 20572, 0.01),
        [(("link", 1, 2), 0.0011), (("forms", 4), 0.0839), (("stands", 1, 0.4076), 0.2857), (("side", {1}, "both"), 0)],
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", NARROW)
def test_quorum_does_not_overlap_when_a_fault_comes_at_the_worst_moment(name):
    assert not overlaps_in(*NARROW[name])


def test_an_excluded_node_that_returns_as_another_is_cut_off_does_not_overlap():
    world = formed(3)
    cut_off(world, 2)
    world.run(4)
    cut_off(world, 1)
    world.run(9)
    assert not overlaps(world)


@pytest.mark.slow
def test_quorum_ends_while_a_ring_synchronizes():
    for wait_s in (0.012, 0.018, 0.024, 0.03):
        world = formed(3, 464)
        world.crash(3)
        world.start(3)
        world.run(wait_s)
        cut_off(world, 1)
        world.run(8)
        assert not overlaps(world)
        assert not [found for found in check_all(world.history, Limits()) if found.property == "verdict in ring"]


@pytest.mark.slow
@pytest.mark.parametrize("count", [3, 5])
def test_a_node_that_is_cut_off_does_not_rely_on_the_pause_of_another(count):
    world = formed(count)
    announce_pause(world, 2, 30)
    world.hosts[2].stand(0.5, world.now)
    world.run(2)
    cut_off(world, 1)
    world.run(10)
    assert not overlaps(world)


@pytest.mark.slow
def test_a_majority_that_restarts_on_the_other_side_does_not_overlap():
    """Three of five nodes restart and are partitioned from the other two, one of which stalls just then."""
    for after_s in (0.006, 0.012, 0.018):
        world = formed(5, 0)
        for nodeid in (3, 4, 5):
            world.leave(nodeid)
        world.run(after_s)
        world.network.split("1,2|3,4,5")
        stall(world, 2, 8)
        for nodeid in (3, 4, 5):
            if world.lives[nodeid].alive:
                world.crash(nodeid)
            world.start(nodeid)
        world.run(12)
        assert not overlaps(world)
        assert world.lives[3].node.has_quorum


# Restarts

LEASE_S = 5.57
"""The lease duration for a failure timeout of 5 s."""


def restart(world, *nodes):
    for nodeid in nodes:
        world.crash(nodeid)
    for nodeid in nodes:
        world.start(nodeid)


def seconds_to_quorum(world, nodeid):
    began = world.now
    assert world.run(60, lambda: world.lives[nodeid].node.has_quorum)
    return world.now - began


def stored_bound_s(world, nodeid):
    return unpack("<I", world.hosts[nodeid].files[BOUND_FILE])[0] / 1000


def test_a_first_start_does_not_wait():
    world = World(3, totem=(("token", "3000"), ("silence", "5000")))
    world.start(1)
    world.start(2)
    assert seconds_to_quorum(world, 1) < 1


def test_restarted_nodes_withhold_their_votes_for_one_lease():
    world = formed(3, silence_ms=5000)
    power_off(world, 3)
    restart(world, 1, 2)
    assert LEASE_S - 0.01 <= seconds_to_quorum(world, 1) < LEASE_S + 0.5


@pytest.mark.parametrize(("token", "delay_s"), [("3000", 4.2), ("30000", 31.2)])
def test_the_delay_after_a_restart_is_as_documented(token, delay_s):
    world = World(3, totem=(("token", token), ("token_coefficient", "650")))
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    world.run(2)
    power_off(world, 3)
    restart(world, 1, 2)
    assert delay_s - 0.05 <= seconds_to_quorum(world, 1) < delay_s + 0.5


def test_a_restart_with_all_nodes_present_does_not_wait():
    world = formed(3, silence_ms=5000)
    restart(world, 1, 2, 3)
    assert seconds_to_quorum(world, 1) < 1


@pytest.mark.slow
def test_a_restarted_node_votes_at_once_if_the_others_have_quorum_without_it():
    world = formed(5, silence_ms=5000)
    power_off(world, 5)
    assert world.run(10, lambda: went_on_without(world, 5))
    restart(world, 4)
    assert seconds_to_quorum(world, 4) < 1
    world.run(0.5)
    began = world.now
    # From here on its vote is needed.
    world.leave(3)
    assert world.run(1, lambda: went_on_without(world, 3))
    assert not lost_quorum(world, began)


SPLITS = [(count, outside) for count in range(3, 8) for outside in range(1, (count + 1) // 2)]


@pytest.mark.parametrize(("count", "outside"), [*SPLITS[:3], *markers.slow(*SPLITS[3:])])
def test_promises_to_outsiders_end_early_only_if_the_other_members_are_a_majority(count, outside):
    """LEASE-7. Exactly half of the votes is not enough."""
    world = just_formed(count)
    me, outsiders = count - outside, range(count - outside + 1, count + 1)
    for nodeid in outsiders:
        power_off(world, nodeid)
    assert world.run(10, lambda: all(went_on_without(world, nodeid) for nodeid in outsiders))
    restart(world, me)
    detector = world.lives[me].node.ring.core.detector
    world.run(0.5)
    assert detector.lease.members == tuple(range(1, me + 1))
    is_released = 2 * (me - 1) > count
    assert {detector.lease.promised_until(nodeid) == -inf for nodeid in outsiders} == {is_released}
    assert (detector.counted is None) == is_released
    assert [life.node.has_quorum for life in world.living] == [is_released] * me
    assert world.run(2, lambda: detector.counted is None and all(life.node.has_quorum for life in world.living))


def test_the_stored_bound_outlasts_a_restart_with_a_shorter_timeout_and_is_lowered_then():
    world = formed(3, silence_ms=5000)
    assert stored_bound_s(world, 2) == 5
    cut_off(world, 1)
    for nodeid in (2, 3):
        world.set_totem(nodeid, "silence", "1000")
    restart(world, 2, 3)
    assert seconds_to_quorum(world, 2) >= LEASE_S - 0.01
    assert not overlaps(world)
    world.run(2 * LOWER_AFTER_S)
    assert stored_bound_s(world, 2) == 1
    restart(world, 2, 3)
    assert seconds_to_quorum(world, 2) < 2


def test_the_longest_failure_timeout_of_the_ring_is_stored_by_all():
    world = formed(3)
    world.set_totem(2, "silence", "5000")
    restart(world, 2)
    assert world.run(10, world.whole)
    world.run(2 * LOWER_AFTER_S)
    assert [stored_bound_s(world, nodeid) for nodeid in world.hosts] == [5, 5, 5]


def test_an_announced_pause_is_honoured_after_a_restart_and_the_bound_is_lowered_then():
    world = formed(3)
    announce_pause(world, 1, 20)
    assert stored_bound_s(world, 2) >= 20
    cut_off(world, 1)
    restart(world, 2, 3)
    assert seconds_to_quorum(world, 2) >= 20
    assert not overlaps(world)
    world.run(2 * LOWER_AFTER_S)
    assert stored_bound_s(world, 2) == 1


@pytest.mark.slow
@pytest.mark.parametrize("cut_after_s", [0.0, 0.01, 0.1, 2.0])
def test_a_shortened_pause_shortens_the_lease_without_an_overlap(cut_after_s):
    world = formed(3)
    announce_pause(world, 2, 30)
    announce_pause(world, 2, 1)
    world.run(cut_after_s)
    leases = {life.nodeid: life.node.ring.core.detector.lease for life in world.living}
    assert all(until <= leases[grantor].promised_until(2) for grantor, until in leases[2].held_until().items())
    cut_off(world, 2)
    others = [world.lives[nodeid].node for nodeid in (1, 3)]
    limit_s = 10 if cut_after_s > 1 else 40
    assert world.run(limit_s, lambda: went_on_without(world, 2) and all(node.has_quorum for node in others))
    assert not world.lives[2].node.has_quorum
    assert not overlaps(world)


@pytest.mark.parametrize("count", [2, 3, 4])
def test_a_pause_lengthens_only_the_paused_nodes_leases_and_those_that_quorum_needs(count):
    world = just_formed(count)
    announce_pause(world, 2, 20)
    leases = {life.nodeid: life.node.ring.core.detector.lease for life in world.living}
    for holder, lease in leases.items():
        now = world.hosts[holder].clock(world.now)
        assert lease.held_until().keys() == leases.keys() - {holder}
        for until in lease.held_until().values():
            pause_s = 20 if holder == 2 or count == 2 else 0
            assert pause_s < until - now < pause_s + 2


@pytest.mark.parametrize("leavers", [(3, 4, 5), (1, 2, 4)])
def test_a_ring_without_a_majority_claims_no_quorum_while_it_synchronizes(leavers):
    """A node that has left may restart and vote elsewhere before a slow synchronization ends."""
    world = formed(5)
    began = world.now
    for nodeid in leavers:
        assert lost_quorum(world, began) <= set(leavers)
        world.leave(nodeid)
        world.run(1)
    for nodeid in set(world.hosts) - set(leavers):
        installed = [event for event in events(world, Configured, began) if event.node == nodeid][-1]
        losses = [event for event in events(world, QuorumChanged, began) if event.node == nodeid and not event.quorate]
        assert losses[0].time == installed.time
    world.start(leavers[0])
    assert world.run(10, lambda: all(life.node.has_quorum for life in world.living))


def test_a_newcomer_without_a_vote_does_not_prolong_the_claim():
    world = formed(3, votes=(1, 1, 0))
    world.leave(3)
    world.run(3)
    began = world.now
    world.start(3)
    world.leave(2)
    world.run(2)
    installed = [event for event in events(world, Configured, began) if event.node == 1]
    assert [event.members for event in installed] == [(1,), (1, 3)]
    losses = [event for event in events(world, QuorumChanged, began) if event.node == 1 and not event.quorate]
    assert losses[0].time == installed[-1].time


@pytest.mark.parametrize("options", [{}, {"quorum": [("auto_tie_breaker", "1")]}, {"silence_ms": 0}])
def test_a_leave_and_a_join_in_one_change_cost_no_quorum(options):
    world = formed(3, **options)
    world.leave(3)
    world.run(3)
    began = world.now
    world.start(3)
    world.leave(2)
    world.run(2)
    assert {event.members for event in events(world, Configured, began) if event.node == 1} == {(1,), (1, 3)}
    assert 1 not in lost_quorum(world, began)
