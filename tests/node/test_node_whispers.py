"""Unordered unicast to one node's clients bypasses the total order, or falls back to multicast."""

import pytest

from totemd.errors import ServiceError
from totemd.services.cpg import CpgDelivered, CpgWhispered
from totemd.totem import capabilities
from totemd.wire.cpg import MCAST_OVERHEAD
from worlds.node_world import World

GROUP = b"g"


class Member:
    """A process in the group."""

    def __init__(self, life):
        self.life = life
        self.heard = []
        life.call(lambda: life.node.cpg.join(self, GROUP, 7))

    def push(self, event):
        if isinstance(event, CpgDelivered | CpgWhispered):
            self.heard.append((type(event), event.nodeid, event.pid, event.data))

    def push_run(self, run):
        self.heard += [
            (CpgDelivered, run.nodeid, head.pid, body[MCAST_OVERHEAD:])
            for head, body in zip(run.heads, run.bodies, strict=True)
        ]

    def whisper(self, nodeid, data):
        self.life.call(lambda: self.life.node.cpg.whisper(self, nodeid, data))


def members(*, early=None):
    """Create a group member on each of three nodes. Node `early` does not support unordered unicast."""
    world = World(3)
    for nodeid in (1, 2, 3):
        world.start(nodeid)
    if early is not None:
        world.lives[early].node.ring.records.declare(capabilities.TOTEMD, supported=False)
    world.run(5)
    found = {nodeid: Member(life) for nodeid, life in world.lives.items()}
    world.run(1)
    return world, found


def test_unordered_unicast_reaches_one_node_without_the_token():
    world, found = members()
    before = found[1].life.node.ring.core.ordering.high
    found[2].whisper(1, b"done")
    world.run(0.1)
    assert [one.heard for one in found.values()] == [[(CpgWhispered, 2, 7, b"done")], [], []]
    assert found[1].life.node.ring.core.ordering.high == before


@pytest.mark.parametrize(("early", "to", "size"), [(1, 1, 4), (None, 2, 4), (None, 1, 5000), (None, 9, 4)])
def test_unordered_unicast_falls_back_to_multicast(early, to, size):
    """The cases: a corosync node, the sender's own node, a node outside the ring, and an oversized message."""
    world, found = members(early=early)
    found[2].whisper(to, bytes(size))
    world.run(0.1)
    assert [one.heard for one in found.values()] == [[(CpgDelivered, 2, 7, bytes(size))]] * 3


def test_unordered_unicast_requires_group_membership():
    world, found = members()
    found[2].life.node.cpg.disconnect(found[2])
    with pytest.raises(ServiceError):
        found[2].whisper(1, b"x")
    world.run(0.1)
    # Nothing is delivered on a node that no longer has a group member.
    found[1].life.node.cpg.whispered(2, 7, GROUP, b"x")
    assert found[1].heard == []
