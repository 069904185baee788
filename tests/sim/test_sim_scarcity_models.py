"""The simulator's ports and CPU quotas behave like the real ones."""

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simulator.scarcity.cpu import PERIOD_S, Cpu
from simulator.scarcity.ports import FRAME_MAX, Queue, frames
from simulator.schedules.schedule import decode_schedule
from simulator.trace import Trace
from simulator.world import World


def world_of(*lines, nodes=3, trace=None):
    head = [f"nodes {nodes}", "totem silence 1000", "link delay_s 0.00025", "link reordering 0", "calm 20"]
    starts = [f"at 0 start {nodeid}" for nodeid in range(1, nodes + 1)]
    return World(decode_schedule("\n".join([*head, *starts, *lines])), trace)


@pytest.mark.parametrize(("size", "wire"), [(1, [84]), (1472, [1538]), (1473, [1538, 84]), (3000, [1538, 1538, 106])])
def test_a_datagram_is_cut_into_ethernet_frames(size, wire):
    assert frames(size) == wire


@given(st.integers(1, 1000), st.integers(2, 64), st.lists(st.tuples(st.floats(0, 0.001), st.integers(1, 9000))))
def test_a_queue_is_no_faster_than_its_speed_and_holds_no_more_than_its_size(megabits, kib, datagrams):
    queue, now, last = Queue(), 0.0, 0.0
    queue.limit(megabits, kib * 1024, now)
    for gap_s, size in datagrams:
        now += gap_s
        dropped = queue.dropped_frames
        left_at = queue.add(size, now)
        assert (left_at is None) == (queue.dropped_frames > dropped)
        if left_at is not None:
            assert max(last, now) < left_at <= now + kib * 1024 / queue.bytes_per_s + 1e-9
            assert queue.sent_bytes <= left_at * queue.bytes_per_s + 1e-3
            last = left_at
    assert queue.offered_bytes == sum(sum(frames(size)) for _, size in datagrams)


def test_a_queue_drops_only_what_it_has_no_room_for():
    queue = Queue()
    queue.limit(1, 10.5 * FRAME_MAX, 0.0)
    assert [queue.add(1472, 0.0) is not None for _ in range(12)] == [True] * 10 + [False] * 2


@given(st.floats(0.001, 1), st.floats(0, 0.99), st.lists(st.floats(1e-6, 0.01), min_size=1))
def test_work_under_a_quota_takes_as_long_as_the_share_says(share, phase, costs):
    cpu = Cpu(share, 0.0, phase)
    for cost_s in costs:
        cpu.spend(cost_s, 0.0)
    assert cpu.free_at == pytest.approx(sum(costs) / share, abs=2 * PERIOD_S)
    assert cpu.free_at == pytest.approx(cpu.used_s + cpu.throttled_s)


@pytest.mark.parametrize(("transport", "copies"), [("one_socket 0", 1), ("one_socket 1", 3), ("links 1", 3)])
def test_only_a_multicast_passes_the_uplink_once(transport, copies):
    world = world_of(transport, "at 0 port 1 0 0 0", "at 3 stream 1 2 200000 0", nodes=4)
    world.run_until(5)
    switch = world.network.switch
    assert world.lives[1].process.own_heard == 2
    assert switch.outbound[1].sent_bytes / switch.inbound[3].sent_bytes == pytest.approx(copies, rel=0.2)


@pytest.mark.parametrize("megabits", [0, 10, 1000])
def test_ports_keep_the_order_of_packets(megabits):
    world, arrived = world_of(f"at 0 port 1 {megabits} {megabits} 4096", "link jitter 0.9"), []
    for number in range(500):
        deliver = partial(arrived.append, number)
        world.at(1 + number * 1e-5, partial(world.carry, world.network, 1, 2, bytes(1400), deliver, unicast=True))
    world.run_until(2)
    assert arrived == list(range(500))


def test_a_slow_port_delays_delivery_until_the_faults_end():
    world = world_of("at 3 port 1 0 1 4096", "at 3 stream 1 1 30000 0")
    world.run_until(3.2)
    assert not any(getattr(event, "digest", None) and event.node == 2 for event in world.history)
    world.run_until(4)
    assert any(getattr(event, "digest", None) and event.node == 2 for event in world.history)
    world.run_until(20.1)
    assert not world.network.switch.is_limited(1)


def test_a_budget_is_a_multiple_of_the_use_so_far():
    world = world_of("at 2 cpu 1 1", "at 2 stream 2 200 64 0.01", "at 4 budget 1 1.5")
    world.run_until(3.9999)
    use = world.hosts[1].cpu.use(world.now)
    world.run_until(4)
    assert 0.02 < use < 0.1
    assert world.hosts[1].cpu.share == pytest.approx(1.5 * use, rel=0.01)


def test_a_daemon_far_over_its_quota_is_told_that_it_stalled(monkeypatch):
    world, stalls = world_of("at 3 cpu 3 0.001", "at 3 stream 1 50 1000 0"), []
    world.run_until(2)
    monkeypatch.setattr(world.lives[3].node, "stood_still", lambda seconds, *_: stalls.append(seconds))
    world.run_until(10)
    assert len(stalls) == 1
    assert stalls[0] > 0.5


def test_a_simulation_with_scarcity_replays():
    traces = Trace(None), Trace(None)
    for trace in traces:
        world_of("at 2 cpu 2 0.02", "at 2 port 3 2 2 64", "at 2 stream 1 50 2000 0.01", trace=trace).run_until(4)
    assert traces[0].digest == traces[1].digest
