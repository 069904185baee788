"""Rules of congestion control that the simulator's runs with bulk traffic do not single out."""

import pytest

from markers import slow
from simulator.history import Accepted, Delivered
from simulator.schedules.schedule import NetworkPath, decode_schedule
from simulator.world import World
from totemd.wire.packets import PacketType, unbundled
from worlds.detector_world import events


def busy_ring(nodes, senders, totem=(), mbit=10, size=500_000):
    """Return a ring whose last port is slow, and whose `senders` begin to send bulk traffic now."""
    lines = [f"nodes {nodes}", "totem silence 1000", "link delay_s 0.00025", "link reordering 0", "calm 60"]
    lines += [f"totem {line}" for line in totem] + [f"at 0 start {nodeid}" for nodeid in range(1, nodes + 1)]
    lines += [f"at 2 port {nodes} {mbit} {mbit} 1024"] + [f"at 3 stream {nodeid} 30 {size} 0" for nodeid in senders]
    world = World(decode_schedule("\n".join(lines)))
    world.run_until(3)
    return world


def watch(monkeypatch, world, nodeid, is_sent):
    """Pass the mcasts that a node broadcasts to `is_sent`, and lose their datagram unless it returns True."""
    core = world.lives[nodeid].node.ring.core
    usual = type(core).broadcast

    def broadcast(self, data, *, to_self):
        messages = [each for each in unbundled(data) if each[3] == PacketType.MCAST and self is core]
        if [is_sent(core, message) for message in messages].count(False) == 0:
            usual(self, data, to_self=to_self)

    monkeypatch.setattr(type(core), "broadcast", broadcast)


def wait_s(world, nodeid, size):
    """Send a message, and return the time until all nodes have delivered it."""
    began = world.now
    world.lives[nodeid].process.send(1, size, False)
    (message,) = [event.message for event in events(world, Accepted, began - 1e-9) if event.node == nodeid]
    world.run_until(began + 0.6)
    times = [event.time for event in events(world, Delivered, began) if event.message == message]
    assert len(times) == len(world.hosts)
    return max(times) - began


@pytest.mark.parametrize("size", [4000, *slow(100)])
@pytest.mark.parametrize("totem", [[], ["direct_token no"]], ids=["capable", "plain"])
def test_a_small_message_is_sent_and_repaired_amid_bulk_traffic(monkeypatch, totem, size):
    world = busy_ring(5, (1, 2), totem)
    world.run_until(3.6)
    assert wait_s(world, 3, size) < 0.2
    sent = []
    watch(monkeypatch, world, 3, lambda core, message: sent.append(message) or len(sent) > 1)
    assert wait_s(world, 3, size) < 0.5
    assert len(sent) > 1


@pytest.mark.parametrize("senders", [(1,), (1, 2)], ids=["sequencer", "token"])
@pytest.mark.parametrize(("window", "messages"), [(1, 1), (10, 3), (50, 17)])
def test_written_limits_are_maximums(monkeypatch, senders, window, messages):
    world = busy_ring(3, senders, [f"window_size {window}", f"max_messages {messages}"], mbit=1000, size=20_000)
    sent, unstable, bursts = [], [], {}

    def note(core, message):
        if core.sequencing.term.sequencer == core.me:
            unstable.append(core.ordering.aru - core.ordering.safe_up_to)
        else:
            bursts[core.ordering.my_token_seq] = bursts.get(core.ordering.my_token_seq, 0) + 1
        sent.append(message)
        return True

    watch(monkeypatch, world, 1, note)
    world.run_until(3.2)
    assert len(sent) > 10 * messages
    # An appointment is a packet too, and waits for no window.
    assert max(unstable, default=0) <= window + 1
    assert max(bursts.values(), default=0) <= messages + 1
    assert unstable if len(senders) == 1 else bursts


@pytest.mark.parametrize("totem", [[], ["totem direct_token no"]], ids=["capable", "plain"])
def test_messages_that_the_token_overtakes_do_not_close_the_window_if_one_miss_makes_a_request(totem):
    lines = ["nodes 4", "totem miss_count_const 1", "link delay_s 0.008", "link jitter 0.4", "link reordering 1"]
    lines += [*totem, "calm 60"] + [f"at 0 start {nodeid}" for nodeid in range(1, 5)]
    lines += [f"at 3 send {nodeid} 1 300000 0" for nodeid in (2, 3, 4)]
    world = World(decode_schedule("\n".join(lines)))
    world.run_until(5.5)
    assert len(events(world, Delivered, 3)) == 3 * 4


@pytest.mark.slow
def test_many_light_senders_are_not_throttled_when_their_turns_slow_the_token():
    nodes, delay_s, per_s = 32, 0.002, 1000
    lines = [f"nodes {nodes}", "links 1", "totem silence 1000", "link delay_s 0.00025", "link reordering 0", "calm 60"]
    lines += [f"at 0 start {nodeid}" for nodeid in range(1, nodes + 1)] + ["at 3 guest 2 50"]
    count = 2 * per_s // nodes
    lines += [f"at 4 stream {nodeid} {count} 550 {nodes / per_s}" for nodeid in range(1, nodes + 1)]
    world = World(decode_schedule("\n".join(lines)))
    world.run_until(4)
    # As on overloaded hosts, the rotations are now slower than any that has shown the baseline.
    world.network.path = NetworkPath(delay_s=delay_s, jitter=0.1, reordering=0)
    world.run_until(8)
    accepted = {event.message: event.time for event in events(world, Accepted, 0)}
    waits = [event.time - accepted[event.message] for event in events(world, Delivered, 4) if event.node == 1]
    assert len(waits) == nodes * count
    assert max(waits) < 5 * nodes * delay_s
