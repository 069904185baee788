"""A reloaded failure timeout comes into force without a new ring, and never breaks a lease ([LATE-29], [LEASE-13])."""

import pytest

from totemd.errors import BadPacket
from totemd.node.timeout_changes import TIMEOUT_READY_FUNCTION, TIMEOUT_WANTED_FUNCTION, encode_step
from totemd.totem.detector import heartbeats
from totemd.wire.heartbeat import SHORTENS, Heartbeat
from worlds.detector_world import (
    announce_pause,
    cut_off,
    form_anew,
    formed,
    lost_quorum,
    overlaps,
    quorum_reported_by,
    rings,
    stall,
    went_on_without,
)

ALL = (1, 2, 3)


def reload(world, nodes, **settings):
    """Edit the files of `nodes` and begin to reload them. Return the list that collects the results."""
    results = []
    for nodeid in nodes:
        for key, value in settings.items():
            world.set_totem(nodeid, key, str(value))
        life = world.lives[nodeid]
        life.call(lambda life=life: life.node.request_reload(results.append))
    return results


def reloaded(world, nodes, **settings):
    results = reload(world, nodes, **settings)
    assert world.run(4, lambda: len(results) == len(nodes))
    assert results == [None] * len(nodes)


def reported(world, field="ring_seconds"):
    return [life.node.status()["failure_timeout"][field] for life in world.living]


def outlasts(world, nodeid, seconds):
    """Cut a node off for a while. Return whether the ring and everybody's quorum have stayed."""
    since = world.now
    cut_off(world, nodeid)
    world.run(seconds)
    world.network.blocked = frozenset()
    world.run(2)
    return not rings(world, since) and not lost_quorum(world, since)


def failover_s(world, nodeid):
    since = world.now
    cut_off(world, nodeid)
    assert world.run(40, lambda: went_on_without(world, nodeid))
    assert lost_quorum(world, since) == {nodeid}
    assert overlaps(world) == []
    return world.now - since


@pytest.mark.parametrize("victim", ALL)
@pytest.mark.parametrize(
    ("silence_ms", "settings"),
    [(1000, {"silence": 8000}), (None, {"token": 8000}), (None, {"token_coefficient": 5000})],
)
def test_a_raised_timeout_is_in_force_when_the_reload_ends(silence_ms, settings, victim):
    world = formed(3, victim, silence_ms=silence_ms)
    since = world.now
    reloaded(world, ALL, **settings)
    assert world.now - since < 0.5
    assert reported(world) == [8, 8, 8]
    assert outlasts(world, victim, 7.5)
    assert not rings(world, since)
    assert not quorum_reported_by(world, since)
    assert 8 < failover_s(world, victim) < 9


@pytest.mark.parametrize("nodeid", ALL)
def test_one_member_raises_the_timeout_for_all(nodeid):
    world = formed(3, nodeid)
    reloaded(world, [nodeid], silence=5000)
    world.run(0.05)
    assert reported(world) == [5, 5, 5]
    assert outlasts(world, nodeid % 3 + 1, 4.5)


def test_the_last_member_lowers_the_timeout():
    world = formed(3, silence_ms=5000)
    since = world.now
    for nodeid in ALL:
        assert reported(world) == [5, 5, 5]
        reloaded(world, [nodeid], silence=500)
        world.run(1)
    assert reported(world) == [0.5, 0.5, 0.5]
    world.run(5)
    assert not rings(world, since)
    assert not quorum_reported_by(world, since)
    assert failover_s(world, 2) < 1.1


@pytest.mark.parametrize("victim", ALL)
def test_grants_of_the_longer_timeout_run_out_and_status_says_so(victim):
    world = formed(3, victim, silence_ms=8000)
    reloaded(world, ALL, silence=500)
    world.run(1)
    (expected_s, *_) = reported(world, "failover_seconds")
    assert 7 < expected_s < 8
    assert failover_s(world, victim) == pytest.approx(expected_s, abs=0.4)


@pytest.mark.parametrize("delay_ms", range(0, 24, 2))
@pytest.mark.parametrize(("before_ms", "after_ms"), [(500, 4000), (4000, 500)])
def test_a_partition_during_the_change_causes_no_overlap(before_ms, after_ms, delay_ms):
    world = formed(3, delay_ms, silence_ms=before_ms)
    reload(world, ALL, silence=after_ms)
    world.run(delay_ms / 500)
    failover_s(world, delay_ms % 3 + 1)
    world.run(1)
    assert reported(world) == [after_ms / 1000] * 3


def test_the_longer_timeout_waits_for_every_disk():
    world = formed(3)
    since = world.now
    world.hosts[3].disk_delay_s = 5.0
    results = reload(world, [1], silence=8000)
    world.run(3.5)
    assert results == [None]
    assert reported(world) == [1, 1, 1]
    assert reported(world, "pending") == [True, True, True]
    world.run(12)
    assert reported(world) == [8, 8, 8]
    assert reported(world, "pending") == [False, False, False]
    assert not quorum_reported_by(world, since)


@pytest.mark.parametrize(("before_ms", "after_ms"), [(1000, 30_000), (30_000, 1000)])
def test_a_restarted_node_keeps_the_longer_promises(before_ms, after_ms):
    world = formed(3, silence_ms=before_ms)
    reloaded(world, [1] if after_ms > before_ms else ALL, silence=after_ms)
    # Long enough for the stored bound to be reviewed.
    world.run(12)
    cut_off(world, 1)
    for nodeid in (2, 3):
        world.crash(nodeid)
        world.start(nodeid)
    assert world.run(40, lambda: world.lives[2].node.has_quorum)
    assert not world.lives[1].node.has_quorum
    assert overlaps(world) == []


def test_a_failing_disk_keeps_the_old_timeout_but_not_the_old_failover_time():
    world = formed(3)
    world.hosts[3].disk_refuses = True
    reloaded(world, ALL, silence=8000)
    assert reported(world) == [1, 1, 1]
    expected_s = reported(world, "failover_seconds")
    assert expected_s == pytest.approx([failover_s(world, 3)] * 3, abs=0.5)


def test_the_timeout_of_the_start_is_not_relied_on_once_a_shorter_one_was_in_the_file():
    world = formed(3, silence_ms=4000)
    reloaded(world, ALL, silence=500)
    # Long enough for the stored bound to be lowered.
    world.run(11)
    for nodeid in (2, 3):
        world.hosts[nodeid].disk_delay_s = 60.0
        world.hosts[nodeid].in_flight_survives = False
    reload(world, ALL, silence=4000)
    world.run(0.1)
    form_anew(world, 1)
    world.run(0.5)
    cut_off(world, 1)
    for nodeid in (2, 3):
        world.crash(nodeid)
        # The longer timeout has reached neither the stored bound nor the file.
        world.set_totem(nodeid, "silence", "500")
        world.hosts[nodeid].disk_delay_s = 0.0
        world.start(nodeid)
    assert world.run(10, lambda: world.lives[2].node.has_quorum)
    assert not world.lives[1].node.has_quorum


def agree_on(world, nodeid, timeout_s, *, ready):
    """Take one node through a round, of which the others know nothing. The members in `ready` say that they are."""
    ring = world.lives[nodeid].node.ring
    ring.bound_stored(timeout_s, world.now)
    ring.timeout_wanted(3, ring.ring.seq, timeout_s, world.now)
    assert ring.prepare_timeout(world.now)
    for sender in ready:
        ring.timeout_ready(sender, ring.ring.seq, ring.core.detector.agreement.round, world.now)


def test_a_raise_does_not_lengthen_the_grants_of_a_rotation_that_began_before_it():
    world = formed(3)
    detector = world.lives[2].node.ring.core.detector
    visited_at = detector.visited_at
    agree_on(world, 2, 4.0, ready=ALL)
    assert world.run(1, lambda: detector.visited_at > visited_at)
    assert max(detector.lease.held_until().values()) < world.now + 2
    assert world.run(1, lambda: max(detector.lease.held_until().values()) > world.now + 4)


def test_a_round_that_begins_voids_the_last_step_of_the_one_before():
    world = formed(3)
    agree_on(world, 2, 4.0, ready=ALL)
    agree_on(world, 2, 9.0, ready=(2, 3))
    world.run(1)
    assert max(world.lives[2].node.ring.core.detector.lease.held_until().values()) < world.now + 2


def test_a_late_heartbeat_that_gives_back_a_pause_does_not_cut_a_promise_of_the_longer_timeout():
    world = formed(3, silence_ms=8000)
    reloaded(world, ALL, silence=500)
    core = world.lives[1].node.ring.core
    held_until = world.lives[2].node.ring.core.detector.lease.held_until()[1]
    assert held_until > world.now + 7
    heartbeats.receive(core, Heartbeat(2, SHORTENS, core.detector.ring, 1, (), 0))
    assert core.detector.lease.promised_until(2) >= held_until


def test_the_stored_bound_follows_a_lowered_timeout():
    world = formed(3, silence_ms=8000)
    reloaded(world, ALL, silence=1000)
    world.run(21)
    assert [life.node.ring.core.detector.stored_bound_s for life in world.living] == pytest.approx([1] * 3, abs=0.3)


def test_a_change_that_is_taken_back_at_once_leaves_the_old_timeout():
    world = formed(3)
    since = world.now
    world.hosts[3].disk_delay_s = 1.0
    reload(world, [1], silence=8000)
    world.run(0.2)
    reloaded(world, [1], silence=1000)
    world.run(3)
    assert reported(world) == [1, 1, 1]
    assert not rings(world, since)


def test_a_pause_outlasts_a_lowered_timeout():
    world = formed(3, silence_ms=2000)
    since = world.now
    announce_pause(world, 2, 8)
    reloaded(world, ALL, silence=500)
    stall(world, 2, 6)
    world.run(8)
    assert not rings(world, since)
    assert not lost_quorum(world, since)


@pytest.mark.parametrize("apart_s", [0, 2])
def test_a_ring_turns_the_lease_off_and_on(apart_s):
    world = formed(3)
    since = world.now
    for silence_ms, in_force in ((0, None), (2000, 2)):
        for nodeid in ALL:
            reload(world, [nodeid], silence=silence_ms)
            world.run(apart_s)
        world.run(2)
        assert reported(world) == [in_force] * 3
        assert reported(world, "pending") == [False] * 3
    assert len(rings(world, since)) == (4 if apart_s else 2)
    assert not lost_quorum(world, since)
    assert 2 < failover_s(world, 1) < 3


def test_without_a_lease_a_reload_forms_no_ring():
    world = formed(3, silence_ms=0)
    since = world.now
    reloaded(world, ALL, token=9000)
    world.run(3)
    assert outlasts(world, 2, 5)
    assert not rings(world, since)


def test_a_node_that_is_alone_takes_its_new_timeout():
    world = formed(1)
    since = world.now
    reloaded(world, [1], silence=4000)
    assert reported(world) == [4]
    assert not rings(world, since)


def test_messages_of_another_ring_or_round_and_bad_ones_change_nothing():
    world = formed(3)
    node = world.lives[1].node
    changes, ring_seq = node.timeout_changes, node.ring.ring.seq
    changes.receive_wanted(2, encode_step(TIMEOUT_WANTED_FUNCTION, ring_seq - 4, 9000))
    changes.receive_wanted(7, encode_step(TIMEOUT_WANTED_FUNCTION, ring_seq, 9000))
    for message in (b"short", encode_step(TIMEOUT_WANTED_FUNCTION, ring_seq, 0)):
        with pytest.raises(BadPacket):
            changes.receive_wanted(2, message)
    assert not changes.is_pending
    changes.receive_wanted(2, encode_step(TIMEOUT_WANTED_FUNCTION, ring_seq, 9000))
    for sender in ALL:
        changes.receive_ready(sender, encode_step(TIMEOUT_READY_FUNCTION, ring_seq, 2))
        changes.receive_ready(sender, encode_step(TIMEOUT_READY_FUNCTION, ring_seq - 4, 1))
    assert node.ring.core.detector.agreement.unready == set(ALL)
