"""A minority gives libcpg clients no message between the end of its quorum lease and the membership change."""

from functools import partial
from random import Random

import pytest

from markers import slow
from totemd.sim.history import Configured, Delivered, QuorumChanged
from totemd.wire.packets import PacketType
from worlds.detector_world import events, formed, links_of


@pytest.mark.parametrize("seed", [*range(3), *slow(*range(3, 40))])
def test_a_message_that_only_one_node_of_the_minority_has(seed):
    random = Random(seed)
    world = formed(5, seed)
    for life in world.living:
        life.call(partial(life.node.ring.set_serves_libcpg, True))
    world.run(1)
    first, second, sender = random.sample(sorted(world.hosts), 3)
    began = world.now
    transmit = world.transmit

    def cut_within_a_multicast(host, target, data, *, unicast):
        is_message = data[3] == PacketType.MCAST
        if not (is_message and target == first and host is world.hosts[sender]):
            transmit(host, target, data, unicast=unicast)
        if is_message and target == second:
            world.network.blocked = links_of(world, {first, second}, "both")

    world.transmit = cut_within_a_multicast
    world.send(sender)
    world.run(4)

    assert world.heard(first) == world.heard(second) != []
    seen = [event for event in events(world, Delivered | QuorumChanged | Configured, began) if event.node == first]
    assert [type(event) for event in seen[:3]] == [Delivered, QuorumChanged, Configured]
    world.check()
