"""A minority gives libcpg clients no message between the end of its quorum lease and the membership change."""

from functools import partial
from itertools import pairwise
from random import Random

import pytest

from markers import slow
from simulator.history import Configured, Delivered, QuorumChanged
from totemd.totem.detector.state import NoVoting
from totemd.wire.packets import Mcast, OrfToken, PacketType, decode_packet
from worlds.detector_world import events, formed, links_of, stall
from worlds.scripted_membership import NEW, leased_node
from worlds.scripted_ring import mcast


@pytest.mark.parametrize("seed", [*range(3), *slow(*range(3, 40))])
def test_a_message_that_only_one_node_of_the_minority_has(seed):
    random = Random(seed)
    world = serving_libcpg(5, seed)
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


def test_only_the_minority_asks_once_per_heartbeat_interval_for_all_after_its_first_gap():
    world = serving_libcpg(5, 0)
    core = world.lives[4].node.ring.core
    interval_s = core.detector.timing.interval_s
    ring = core.membership.ring
    first_missing = core.ordering.aru + 1
    requests = []
    transmit = world.transmit

    def note_requests(host, target, data, *, unicast):
        if data[3] == PacketType.GAP and decode_packet(data).ring == ring:
            requests.append((world.now, target, decode_packet(data)))
        transmit(host, target, data, unicast=unicast)

    world.transmit = note_requests
    world.network.blocked = links_of(world, {4, 5}, "both")
    core.ordering.high += 3
    assert world.run(4, lambda: not core.detector.voting.claims_quorum())

    assert {(gap.sender, target) for _, target, gap in requests} == {(4, 5), (5, 4)}
    assert {(gap.first, gap.count) for _, _, gap in requests} == {(first_missing, 44)}
    times = [time for time, _, gap in requests if gap.sender == 4]
    assert len(times) > 1
    assert all(later - earlier > 0.99 * interval_s for earlier, later in pairwise(times))


def serving_libcpg(count, seed):
    world = formed(count, seed)
    for life in world.living:
        life.call(partial(life.node.ring.set_serves_libcpg, True))
    world.run(1)
    return world


def write_everywhere(world, seconds):
    for _ in range(round(seconds / 0.05)):
        for nodeid, host in world.hosts.items():
            if host.busy_until <= world.now:
                world.send(nodeid)
        world.run(0.05)


def delivered_without_lease(world, nodeid, began):
    """Return what a node has delivered without quorum in a ring with a majority, and whether it has lost quorum."""
    found = []
    is_quorate = has_majority = True
    has_lost = False
    for event in events(world, Delivered | QuorumChanged, began):
        if event.node != nodeid:
            continue
        if isinstance(event, QuorumChanged):
            is_quorate = event.quorate
            has_majority = 2 * len(event.members) > len(world.hosts)
            has_lost |= not is_quorate
        elif has_majority and not is_quorate:
            found.append(event)
    return found, has_lost


@pytest.mark.parametrize("seed", [*range(2), *slow(*range(2, 30))])
def test_a_daemon_that_stalls_beyond_its_lease(seed):
    random = Random(seed)
    world = serving_libcpg(3, seed)
    began = world.now
    write_everywhere(world, 0.1)
    world.send(1, count=3)
    world.run(random.uniform(0, 0.002))
    # If all stall, the ring may go on afterwards.
    stalled = random.choice(((2,), (3,))) if seed % 2 else (1, 2, 3)
    for nodeid in stalled:
        stall(world, nodeid, random.uniform(1.7, 2.5))
    write_everywhere(world, 3)
    assert world.run(20, lambda: world.whole() and all(life.process.settled for life in world.living))
    for nodeid in stalled:
        found, has_lost = delivered_without_lease(world, nodeid, began)
        assert has_lost
        if len(stalled) > 1:
            # A recovery must deliver what the node's companions have delivered.
            recoveries = {event.time for event in events(world, Configured, began) if event.node == nodeid}
            found = [event for event in found if event.time not in recoveries]
        assert found == []
    world.check()


def test_a_node_whose_lease_has_ended_neither_takes_nor_sends_messages_for_one_lease():
    node = leased_node(token_for_libcpg=True)
    core = node.core
    core.detector.use_voting(VotesOfThree())
    node.ring.synchronized()
    node.ring.set_serves_libcpg(True)
    lease_s = core.detector.timing.lease_s
    node.send()
    node.now += 2 * lease_s
    node.ring.check_lease(node.now)
    assert not core.detector.voting.claims_quorum()
    ended_at = node.now
    message = mcast(core.ordering.high + 1, ring=NEW)

    # The ring goes on, but the node's quorum does not return.
    for after_s, is_held in ((0, True), (0.99 * lease_s, True), (lease_s, False)):
        node.now = ended_at + after_s
        node.ring.receive(message, node.now)
        node.ring.receive(node.token(), node.now)
        assert node.packets(OrfToken)
        assert len(node.packets(Mcast)) == (0 if is_held else 1)
        assert len(node.delivered) == (0 if is_held else 2)


class VotesOfThree(NoVoting):
    """Loses quorum with the grants of both peers, and never regains it."""

    is_quorate = True

    def claims_quorum(self):
        return self.is_quorate

    def count_only(self, granted, withheld):
        if granted is not None and len(granted) < 2:
            self.is_quorate = False
