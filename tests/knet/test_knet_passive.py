"""Whole nodes on two healthy links: `link_mode: passive` leaves the backup link idle, whatever the traffic."""

from random import Random

import pytest

from worlds.node_world import World


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "totem"), [(2, ()), (3, ()), (3, (("token", "3000"),)), (3, (("direct_token", "no"),)), (6, ())]
)
def test_no_data_goes_over_the_backup_link(count, totem):
    world, random = World(count, totem=totem, links=2), Random(count)
    for nodeid in range(1, count + 1):
        world.start(nodeid)
    world.run(3)

    def sent(number):
        knets = [life.node.knet.knet for life in world.lives.values()]
        return sum(link.counts.sent["data"] for knet in knets for link in knet.links(number))

    first, backup = sent(0), sent(1)
    for per_second in (2, 15, 150):
        for senders in (1, count):
            for _ in range(15):
                assert world.send(random.randint(count + 1 - senders, count))
                world.run(random.expovariate(per_second))
    assert sent(0) > first + 90
    assert sent(1) == backup
