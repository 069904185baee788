"""What a side without quorum still delivers of its own: to libcpg clients such as pmxcfs, and under a sequencer."""

from random import Random

import pytest

from markers import slow
from simulator.history import Delivered, GroupChanged, QuorumChanged
from simulator.process import Guest
from simulator.schedules.schedule import NetworkPath
from totemd.totem.sequencing.sequencer import DOMINANT_SCORE
from totemd.wire.packets import PacketType
from worlds.detector_world import cut_off, events, just_formed, links_of
from worlds.node_world import World

MAJORITY_WRITES = 2


def database(world, nodeid, began):
    """Return the writes that pmxcfs applies on a node: all that it is delivered while it has quorum."""
    writes, quorate = [], True
    for event in events(world, Delivered | QuorumChanged, began):
        if event.node == nodeid and isinstance(event, QuorumChanged):
            quorate = event.quorate
        elif event.node == nodeid and quorate:
            writes.append(event.message)
    return writes


def write(world, nodeid, seconds, gap_s, size, *, waits):
    """Write every `gap_s`. A writer that `waits` begins a write only when it has the last one back, as pmxcfs does."""
    end, back = world.now + seconds, None
    while world.now < end:
        since = world.history[back:] if back and waits else None
        if since is None or any(isinstance(event, Delivered) and event.node == nodeid for event in since):
            back = len(world.history)
            world.send(nodeid, size)
        world.run(gap_s)


def join_through_libcpg(life):
    client = Guest()
    life.node.cpg.connect(client)
    life.call(lambda: life.node.cpg.join(client, b"of the library", 4711))


def split_under_a_writer(
    nodes, side, writer, *, seed, way="both", delay_s=0.0002, far_s=0.0, libcpg=False, gap_s, size, waits, prelude
):
    """Cut `side` off while `writer` writes, after `prelude` writes. The other side is `far_s` further away.

    Return the world, and the time of the first write.
    """
    world = just_formed(nodes, seed)
    if libcpg:
        for life in world.living:
            join_through_libcpg(life)
    usual, across = world.network.arrivals, links_of(world, side, "both")
    world.network.arrivals = lambda source, target, now: [
        at + far_s * ((source, target) in across) for at in usual(source, target, now)
    ]
    world.network.path = NetworkPath(delay_s=delay_s, jitter=0.1, reordering=0)
    world.run(2 + Random(seed).random())
    began = world.now
    for _ in range(prelude):
        world.send(writer, size)
        world.run(max(gap_s, 4 * (delay_s + far_s)))
        if libcpg:
            assert world.run(1, lambda: world.lives[writer].process.settled)
    world.network.blocked = links_of(world, side, way)
    write(world, writer, 0.6, gap_s, size, waits=waits)
    world.run(8)
    return world, began


@pytest.mark.parametrize("seed", [*range(5), *slow(*range(5, 150))])
def test_pmxcfs_on_a_node_that_is_cut_off_does_not_win_the_merge(seed):
    random = Random(seed)
    nodes = random.choice((3, 3, 4, 5))
    writer = random.choice((1, random.randint(1, nodes)))
    world, began = split_under_a_writer(
        nodes,
        {writer},
        writer,
        seed=seed,
        way=random.choice(("both", "both", "from it")),
        delay_s=random.choice((0.0001, 0.001, 0.008)),
        gap_s=random.choice((0.001, 0.005, 0.02)),
        size=random.choice((40, 900, 5000)),
        libcpg=True,
        waits=True,
        prelude=random.choice((0, 3, 3 * DOMINANT_SCORE)),
    )
    other = writer % nodes + 1
    assert len(set(database(world, writer, began)) - set(database(world, other, began))) <= 1
    assert world.send(other, count=MAJORITY_WRITES) == MAJORITY_WRITES
    world.run(0.5)
    # The database with the highest version, which counts the writes, replaces all others.
    assert len(database(world, other, began)) > len(database(world, writer, began))
    world.check()


@pytest.mark.parametrize("prelude", [0, *slow(3), 3 * DOMINANT_SCORE])
@pytest.mark.parametrize(("nodes", "writer"), [(5, 1), (5, 2), *slow((7, 3))])
@pytest.mark.parametrize(("delay_s", "far_s"), [(0.001, 0.0), (0.0002, 0.008)])
def test_a_minority_with_the_sequencer_stops_ordering_within_two_round_trips(nodes, writer, prelude, delay_s, far_s):
    side = set(range(1, nodes // 2 + 1))
    world, began = split_under_a_writer(
        nodes, side, writer, seed=0, delay_s=delay_s, far_s=far_s, gap_s=0.0002, size=200, waits=True, prelude=prelude
    )
    alone = set(database(world, writer, began)) - set(database(world, nodes, began))
    times = [event.time for event in events(world, Delivered, began) if event.node == writer and event.message in alone]
    round_trip_s = 2 * (delay_s + far_s)
    assert times[-1] - times[0] < 2 * round_trip_s


@pytest.mark.parametrize("size", [40, *slow(900), 5000])
@pytest.mark.parametrize(("writer", "prelude"), [(1, 0), (1, 5), (2, 0), (2, 5), (3, 3 * DOMINANT_SCORE)])
def test_a_node_that_is_cut_off_sends_only_one_more_message_in_that_ring(writer, prelude, size):
    world, began = split_under_a_writer(
        3, {writer}, writer, seed=0, gap_s=0.005, size=size, waits=False, prelude=prelude
    )
    world_events = events(world, Delivered | GroupChanged, began)
    own = [event for event in world_events if event.node == writer]
    before_change = own[: next(place for place, event in enumerate(own) if isinstance(event, GroupChanged))]
    assert len({event.message for event in before_change} - set(world.heard(writer % 3 + 1))) <= 1


@pytest.mark.parametrize("side", [{1}, *slow({3}, {1, 2})], ids=str)
def test_safe_messages_that_the_majority_lacks_are_delivered_only_without_quorum(side):
    world, writer = just_formed(2 * len(side) + 1), max(side)
    world.run(2)
    began = world.now
    world.network.blocked = links_of(world, side, "both")
    assert world.send(writer, count=5, safe=True) == 5
    world.run(4)
    assert (database(world, writer, began), len(world.heard(writer))) == ([], 5)


@pytest.mark.slow
@pytest.mark.parametrize("writer", [1, 2])
def test_without_a_sequencer_a_node_that_is_cut_off_gets_back_only_one_token_visit(writer):
    world = World(3, totem=(("token", "3000"), ("silence", "1000"), ("direct_token", "no")))
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    world.run(2)
    began, transmit = world.now, world.transmit

    def cut_behind_the_token(host, target, data, *, unicast):
        transmit(host, target, data, unicast=unicast)
        if target == writer and data[3] == PacketType.ORF_TOKEN:
            cut_off(world, writer)

    world.transmit = cut_behind_the_token
    write(world, writer, 0.6, 0.005, 40, waits=False)
    world.run(4)
    alone = set(database(world, writer, began)) - set(world.heard(3))
    assert len({event.time for event in events(world, Delivered, began) if event.message in alone}) == 1


@pytest.mark.parametrize("writer", [*slow(1), 2])
def test_a_waiting_writer_in_a_minority_leads_by_two_messages_at_the_membership_change(writer):
    world, began = split_under_a_writer(5, {1, 2}, writer, seed=0, gap_s=0.005, size=40, waits=True, prelude=0)
    assert len(database(world, writer, began)) <= 1
    assert len(set(world.heard(writer)) - set(world.heard(5))) == 2
