"""How the other nodes learn that a node is shutting down."""

import pytest

from simulator.history import Configured, GroupChanged
from totemd.totem.api import MembershipKind
from totemd.totem.membership.state import State
from totemd.wire import packets


@pytest.mark.parametrize(("crash", "reason"), [(False, "procdown"), (True, "nodedown")], ids=["stop", "crash"])
def test_groups_hear_whether_a_node_was_stopped_or_lost(formed_world, crash, reason):
    world = formed_world(3)
    for host in world.hosts.values():
        host.disk_has_spikes = False
    began = world.now
    (world.crash if crash else world.leave)(2)
    assert world.run(5.0, lambda: not world.lives[2].alive and world.settled())
    changes = [event for event in world.history if isinstance(event, GroupChanged) and event.node == 1]
    assert [(nodeid, why) for event in changes for nodeid, _, why in event.left] == [(2, reason)]
    if not crash:
        assert world.now - began < 0.1
    world.check()


def test_nodes_stopped_together_cause_one_ring_change(formed_world):
    """This holds even if each node first waits for its clients to leave their groups."""
    world = formed_world(5)
    began = world.now
    for nodeid in (2, 3, 4):
        world.leave(nodeid)
    assert world.run(5.0, lambda: len(world.living) == 2 and world.settled())
    rings = {
        event.ring
        for event in world.history
        if isinstance(event, Configured) and event.kind is MembershipKind.REGULAR and event.time > began
    }
    assert len(rings) == 1
    world.check()


def test_corosync_nodes_are_sent_no_leave_during_recovery(formed_world, monkeypatch):
    """corosync would exit if it received that ring's token after the leave message."""
    world = formed_world(3, totem=(("silence", "0"),))
    # corosync appends no announcement to its joins.
    monkeypatch.setattr(packets, "_encode_tail", lambda features, nodelist, hearing: b"")
    world.crash(3)
    world.start(3)
    ring = world.lives[1].node.ring
    until = world.now + 5
    while ring.state is not State.RECOVERY:
        world.run(0.0005)
        assert world.now < until
    told = world.now
    world.leave(1)
    assert world.run(5.0, lambda: not world.lives[1].alive and world.settled())
    installed = [event for event in world.history if isinstance(event, Configured) and event.node == 1]
    assert installed[-1].time > told
    world.check()
