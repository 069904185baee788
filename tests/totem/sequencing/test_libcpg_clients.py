"""The token orders while a libcpg client is in a group, unless the configuration says otherwise ([SEQ-36])."""

from random import Random

import pytest

from markers import slow
from simulator.history import Delivered, GroupChanged, QuorumChanged
from simulator.process import Guest
from totemd.config.model import CmapEntry, CmapType
from totemd.services.cpg.local import EndpointState
from totemd.totem.ordering.token import REPAIR_WAIT_S
from totemd.totem.sequencing.state import TOKEN
from totemd.wire.packets import PacketType
from worlds.detector_world import events, links_of
from worlds.node_world import World

GROUP = b"of the library"
MANAGED = (("cluster_id", f"{'5ea':0<32}"), ("crypto_cipher", "none"))
in_every_ring = pytest.mark.parametrize("totem", [(), MANAGED], ids=["by hand", "managed"])


def formed(count, seed=0, *, totem=()):
    world = World(count, seed, totem=(("token", "3000"), ("silence", "1000"), *totem))
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    world.run(2)
    return world


def connect(world, nodeid):
    client = Guest()
    world.lives[nodeid].node.cpg.connect(client)
    return client


def join(world, nodeid, client, pid=4711):
    life = world.lives[nodeid]
    life.call(lambda: life.node.cpg.join(client, GROUP, pid))


def disconnect(world, nodeid, client):
    life = world.lives[nodeid]
    life.call(lambda: life.node.cpg.disconnect(client))


def packets_without_token(world):
    return sum(life.node.ring.stats.token_ask_tx + life.node.ring.stats.direct_mcast_tx for life in world.living)


def has_sequencer(world):
    """Let the ring settle, and return whether messages are then ordered without the token."""
    world.run(2)
    before = packets_without_token(world)
    for nodeid in world.hosts:
        assert world.send(nodeid) == 1
    world.run(0.2)
    return packets_without_token(world) > before


def check_no_message_after_quorum(world, nodeid, began):
    """Check that the node delivers nothing between its loss of quorum and the membership change."""
    kinds = [
        type(event) for event in events(world, Delivered | GroupChanged | QuorumChanged, began) if event.node == nodeid
    ]
    assert Delivered not in kinds[kinds.index(QuorumChanged) : kinds.index(GroupChanged)]


@in_every_ring
def test_the_token_orders_from_the_first_join_to_the_last_leave(totem):
    world = formed(3, totem=totem)
    first, second = connect(world, 2), connect(world, 2)
    join(world, 3, Guest())
    assert has_sequencer(world), "neither a connection nor a native client's group needs the token"
    join(world, 2, first, pid=1)
    join(world, 2, second, pid=2)
    assert not has_sequencer(world)
    assert all(life.node.ring.core.sequencing.capable for life in world.living)
    disconnect(world, 2, first)
    assert not has_sequencer(world)
    life = world.lives[2]
    life.call(lambda: life.node.cpg.leave(second))
    assert has_sequencer(world)
    world.check()


@pytest.mark.parametrize("nodeid", [1, 3], ids=["sequencer", "member"])
def test_no_sequencer_orders_the_join_or_what_follows_it(nodeid):
    world = formed(3)
    assert has_sequencer(world)
    before = packets_without_token(world)
    client = connect(world, nodeid)
    join(world, nodeid, client)
    assert world.send(nodeid) == 1
    process = world.lives[nodeid].process
    assert world.run(0.02, lambda: process.settled), "the token has gone on resting"
    assert packets_without_token(world) == before


def test_a_written_yes_keeps_the_sequencer_until_a_reload_removes_it():
    world = formed(3, totem=(("direct_token", "yes"),))
    join(world, 2, connect(world, 2))
    assert has_sequencer(world)
    life = world.lives[2]
    for word, is_expected in (("auto", False), ("yes", True)):
        world.set_totem(2, "direct_token", word)
        life.call(lambda: life.node.request_reload(lambda error: None))
        assert has_sequencer(world) == is_expected


def test_one_client_brings_the_token_back_although_the_other_members_would_keep_the_sequencer():
    """A managed cluster is such a ring during its upgrade, because 0.6.0 reads `auto` as `yes` there."""
    world = formed(3, totem=(("direct_token", "yes"),))
    for nodeid in world.hosts:
        join(world, nodeid, connect(world, nodeid))
    assert has_sequencer(world)
    world.leave(3)
    world.run(2)
    world.set_totem(3, "direct_token", "auto")
    world.start(3)
    assert world.run(60, world.whole)
    assert has_sequencer(world)
    join(world, 3, connect(world, 3))
    assert not has_sequencer(world)
    assert {life.node.ring.core.sequencing.term.sequencer for life in world.living} == {TOKEN}
    world.check()


def test_the_token_goes_on_ordering_after_a_timeout_is_set_in_the_cmap():
    world = formed(3)
    join(world, 2, connect(world, 2))
    life = world.lives[2]
    life.call(lambda: life.node.cmap.set("totem.join", CmapEntry(CmapType.U32, 66)))
    assert not has_sequencer(world)
    assert life.node.configuration.totem.join_timeout_s == 0.066


def test_the_token_goes_on_ordering_in_the_next_ring():
    world = formed(3)
    join(world, 3, connect(world, 3))
    world.run(1)
    world.leave(2)
    world.run(2)
    before = packets_without_token(world)
    world.start(2)
    assert world.run(60, world.whole)
    assert not has_sequencer(world)
    assert packets_without_token(world) == before


@in_every_ring
@pytest.mark.parametrize("cut_steps", [1, 10], ids=["at once", "link by link"])
@pytest.mark.parametrize("seed", [0, 7, *slow(*range(1, 7), *range(8, 40))])
def test_a_minority_gets_no_message_between_its_loss_of_quorum_and_the_membership_change(seed, cut_steps, totem):
    random = Random(seed)
    world = formed(5, seed, totem=totem)
    for nodeid in world.hosts:
        join(world, nodeid, connect(world, nodeid))
    side = random.sample(sorted(world.hosts), 2)
    links = sorted(links_of(world, set(side), "both"))
    random.shuffle(links)
    cut_at = random.randint(5, 25)
    began = world.now
    for step in range(50):
        if step >= cut_at:
            world.network.blocked = set(links[: (step + 1 - cut_at) * len(links) // cut_steps])
        for nodeid in random.sample(sorted(world.hosts), 3):
            world.send(nodeid)
        world.run(0.002)
    world.run(5)
    for nodeid in side:
        check_no_message_after_quorum(world, nodeid, began)


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 12))])
def test_the_token_protects_a_client_from_the_moment_that_it_has_joined(seed):
    random = Random(seed)
    world = formed(5, seed, totem=MANAGED)
    side = random.sample(sorted(world.hosts), 2)
    client = connect(world, side[0])
    cpg = world.lives[side[0]].node.cpg
    began = world.now

    def keep_busy(steps, until=lambda: False):
        for _ in range(steps):
            if until():
                return True
            for nodeid in random.sample(sorted(world.hosts), 3):
                world.send(nodeid)
            world.run(0.0002)
        return False

    keep_busy(20)
    assert packets_without_token(world) > 0
    join(world, side[0], client)
    assert keep_busy(1000, until=lambda: cpg.state(client) is EndpointState.JOIN_COMPLETED)
    world.network.blocked = set(links_of(world, set(side), "both"))
    keep_busy(100)
    world.run(5)
    check_no_message_after_quorum(world, side[0], began)


def test_a_node_that_keeps_missing_messages_still_sends():
    world = formed(3)
    join(world, 3, connect(world, 3))
    world.run(1)
    transmit, sent_at = world.transmit, []

    def lose_messages_for_3(host, target, data, *, unicast):
        is_message = data[3] == PacketType.MCAST
        if is_message and host is world.hosts[3]:
            sent_at.append(world.now)
        if not (is_message and target == 3):
            transmit(host, target, data, unicast=unicast)

    world.transmit = lose_messages_for_3
    began = world.now
    world.send(1)
    world.run(0.02)
    world.send(3)
    assert world.run(0.2, lambda: sent_at)
    assert sent_at[0] > began + REPAIR_WAIT_S
