"""A node whose disk fails stays until a ring needs a write (protocol/, "A disk that fails")."""

from struct import unpack

import pytest

from simulator.history import End, Ended
from totemd.diagnosis.incidents import lacked_disk
from totemd.node.disk_faults import RETRY_S
from totemd.node.voting import BOUND_FILE
from totemd.totem.membership.state import RING_SEQ_MARGIN
from worlds.detector_world import events, form_anew, lost_quorum, power_off, went_on_without
from worlds.node_world import World

SICK = 2


def with_a_bad_disk():
    world = World(3, totem=[("token", "1000"), ("silence", "500"), ("seqno_unchanged_const", "2")], history=True)
    world.ring_seq_margin = RING_SEQ_MARGIN
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(10, world.whole)
    world.run(1)
    world.hosts[SICK].disk_refuses = True
    return world


def recorded(world, nodeid, kind):
    return world.lives[nodeid].node.reporter.history.find(kinds=[kind], limit=100)


def exits(world):
    return [event.node for event in events(world, Ended, 0) if event.how is End.EXIT]


def test_a_bad_disk_and_a_lost_host_cost_no_quorum():
    world = with_a_bad_disk()
    began = world.now
    power_off(world, 3)
    assert world.run(5, lambda: went_on_without(world, 3))
    for _ in range(20):
        form_anew(world, 1)
        world.run(0.1)
    assert [life.node.ring.members for life in world.living] == [(1, SICK)] * 2
    assert not lost_quorum(world, began)
    assert [event.node for event in recorded(world, 1, "disk_failed")] == [SICK]
    world.check()


def test_failed_writes_are_repeated_when_the_disk_is_back():
    world = with_a_bad_disk()
    life, host = world.lives[SICK], world.hosts[SICK]
    life.call(lambda: life.node.files.persist("any", b"old", None))
    life.call(lambda: life.node.files.persist("any", b"new", None))
    form_anew(world, 1)
    world.run(1)
    host.files.pop("any", None)
    host.disk_refuses = False
    world.run(RETRY_S + 0.5)
    assert host.files["any"] == b"new"
    assert host.ring_seq == life.node.ring.core.membership.stored.durable == life.node.ring.ring.seq + RING_SEQ_MARGIN
    assert not life.node.reporter.standing
    assert [event.node for event in recorded(world, 1, "disk_works")] == [SICK]


@pytest.mark.parametrize("restarted", [1, 3])
def test_the_others_record_why_a_node_without_ring_numbers_has_left(restarted):
    world = with_a_bad_disk()
    world.crash(restarted)
    world.run(1)
    world.start(restarted)
    world.run(3)
    assert exits(world) == [SICK]
    assert sum(lacked_disk(SICK, event) for event in recorded(world, restarted, "membership")) == 1
    world.start(SICK)
    assert world.run(5, world.whole)
    world.check()


def test_a_node_that_is_stopped_does_not_blame_its_disk():
    world = with_a_bad_disk()
    form_anew(world, 1)
    world.run(1)
    world.leave(SICK)
    world.run(2)
    last = recorded(world, 1, "membership")[-1]
    assert last.details["left"] == {"left": [SICK]}
    assert not lacked_disk(SICK, last)


def test_a_bound_that_was_not_written_is_not_relied_on():
    world = with_a_bad_disk()
    life = world.lives[SICK]
    life.call(lambda: life.node.voting.store_bound(30.0))
    world.run(0.5)
    assert life.node.ring.core.detector.stored_bound_s == 0.5
    world.hosts[SICK].disk_refuses = False
    world.run(RETRY_S)
    assert life.node.ring.core.detector.stored_bound_s == 30
    assert unpack("<I", world.hosts[SICK].files[BOUND_FILE]) == (30_000,)


@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("raiser", [1, SICK])
def test_a_node_that_cannot_store_the_longer_timeout_of_a_ring_leaves(raiser, hangs):
    world = with_a_bad_disk()
    world.set_totem(raiser, "silence", "4000")
    life = world.lives[raiser]
    life.call(lambda: life.node.request_reload(lambda error: None))
    world.run(1)
    assert not exits(world)
    if hangs:
        world.hosts[SICK].disk_delay_s = 600.0
    form_anew(world, 1)
    assert world.run(RETRY_S + 2, lambda: went_on_without(world, SICK))
    assert exits(world) == [SICK]
    assert world.lives[1].node.has_quorum
