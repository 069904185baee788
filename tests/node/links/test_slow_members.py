"""The warning that names the member that holds the ring back."""

import pytest

from markers import slow
from simulator.schedules.schedule import decode_schedule
from simulator.world import World
from totemd.node.reporting.slow_members import SLOW_MEMBER, PathQueue, slow_members


def streaming(listed, running, senders):
    """Return a ring whose last member has had a port of 0.5 Mbit/s under more traffic than that."""
    lines = [f"nodes {listed}", "totem silence 1000", "link delay_s 0.00025", "link reordering 0", "calm 60"]
    lines += [f"at 0 start {nodeid}" for nodeid in range(1, running + 1)]
    lines += [f"at {3 * running} port {running} 0.5 0.5 1024"]
    lines += [f"at {3 * running} stream {nodeid} 400 20000 0.1" for nodeid in senders]
    world = World(decode_schedule("\n".join(lines)))
    world.run_until(9 * running)
    return world


def warnings(world):
    statuses = [life.node.status() for life in world.lives.values()]
    return [warning for status in statuses for warning in status["warnings"] if warning["kind"] == SLOW_MEMBER]


@pytest.mark.parametrize("senders", [[1], *slow([1, 2])])
@pytest.mark.parametrize("nodes", [3, *slow(5)])
def test_every_member_names_the_one_behind_a_slow_port(nodes, senders):
    told = warnings(streaming(nodes, nodes, senders))
    assert [list(warning["nodes"]) for warning in told] == [[nodes]] * nodes
    assert f"totemctl node shutdown {nodes}" in told[0]["remedy"]


def test_a_member_whose_vote_is_needed_is_not_to_be_stopped():
    assert "do not stop it" in warnings(streaming(5, 3, (1,)))[0]["remedy"]


THIRD_IS_FAR = {1: {2: 1, 3: 9}, 2: {1: 1, 3: 9}, 3: {1: 9, 2: 9}}
ALL_ARE_FAR = {1: {2: 4, 3: 9}, 2: {1: 9, 3: 9}, 3: {1: 9, 2: 9}}


@pytest.mark.parametrize(
    ("delays_ms", "bytes_per_s", "round_trips_us", "expected"),
    [
        pytest.param((60, 0, 60, 60, 0, 0), 60_000, THIRD_IS_FAR, [3], id="slow member"),
        pytest.param((60, 0, 60, 60, 0, 0, 0), 60_000, THIRD_IS_FAR, [], id="repaired"),
        pytest.param((60, 60, 60, 0), 60_000, THIRD_IS_FAR, [], id="burst"),
        pytest.param((900, 0, 0, 900), 60_000, THIRD_IS_FAR, [], id="two stalls"),
        pytest.param((60,) * 6, 1000, THIRD_IS_FAR, [], id="light traffic"),
        pytest.param((60,) * 6, 60_000, ALL_ARE_FAR, [], id="all are slow"),
        pytest.param((60,) * 6, 60_000, {1: {3: 9}, 3: {1: 9}}, [], id="two nodes"),
    ],
)
def test_only_a_lasting_queue_of_the_rings_traffic_counts(delays_ms, bytes_per_s, round_trips_us, expected):
    queues = {nodeid: PathQueue() for nodeid in round_trips_us[1]}
    for beat, delay_ms in enumerate(delays_ms):
        queues[3].note(delay_ms / 1000, 2.0 * beat)
    assert slow_members(1, queues, bytes_per_s, round_trips_us) == expected
