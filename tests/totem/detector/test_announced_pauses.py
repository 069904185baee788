"""The others go on during an announced pause, and leave the paused node what it owns."""

import time
from random import Random
from unittest.mock import Mock

import pytest

from simulator.schedules.schedule import decode_schedule
from simulator.verbs import HOST_ACTIONS
from simulator.world import World
from totemd.client import files, open_files
from totemd.client.blocking import connect
from totemd.testing import Cluster
from totemd_lab.waiting import wait_until
from worlds.detector_world import announce_pause, formed, lost_quorum, overlaps, rings, went_on_without

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


@pytest.mark.parametrize("seed", range(8))
def test_the_others_go_on_and_repeated_pauses_cause_no_quarantine(seed):
    random = Random(seed)
    count, timeout_s = random.randint(3, 6), random.choice([1, 3, 5])
    world = formed(count, seed, silence_ms=1000 * timeout_s)
    for nodeid in [random.randint(1, count)] * 3 + [1, 2]:
        announce_pause(world, nodeid, 60, hold=False)
        began, seconds = world.now, random.uniform(timeout_s + 2, 20)
        HOST_ACTIONS["stall"](world, world.hosts[nodeid], seconds)
        world.run(timeout_s + 1)
        assert went_on_without(world, nodeid)
        world.run(began + seconds - world.now)
        assert world.run(2.5, world.whole)
        assert lost_quorum(world, began) <= {nodeid}
        world.run(1)
    assert not overlaps(world)


@pytest.mark.parametrize(
    ("count", "paused", "cause"),
    [(2, [2], "votes"), (3, [1, 2, 3], "votes"), (3, [2], "leave"), (3, [2], "libcpg")],
)
def test_the_ring_waits_if_it_must(count, paused, cause):
    world = formed(count)
    if cause == "libcpg":
        world.lives[2].node.cpg.connect(Mock())
    for nodeid in paused:
        announce_pause(world, nodeid, 20, hold=False)
    if cause == "leave":
        world.leave(3)
        world.run(2)
    began = world.now
    for nodeid in paused:
        world.hosts[nodeid].stand(5 * nodeid, world.now)
    world.run(30)
    assert not rings(world, began)
    assert not lost_quorum(world, began)


def with_service_on_node_1(count, timeout_s):
    # With this seed, no runner plays an older release.
    lines = ["seed 1", f"nodes {count}", f"totem silence {1000 * timeout_s}", "locks 1", "calm 200"]
    if count == 2:
        lines += ["votes 1 1", "quorum witness 1", f"totem cluster_id {1:032x}", "totem config_version 1"]
    lines += ["totem crypto_cipher none", "link delay_s 0.001", *(f"at 0 start {one + 1}" for one in range(count))]
    world = World(decode_schedule("\n".join([*lines, "at 4 service_add 0 3 2 0 1 0", "at 8 stepout 1 20 0 1"])))
    world.run_until(9)
    return world


@pytest.mark.parametrize("timeout_s", [1, 5])
@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("seconds", [7, 18, 40])
def test_a_service_fails_over_only_after_the_announced_time(count, timeout_s, seconds):
    world = with_service_on_node_1(count, timeout_s)
    services = world.services
    HOST_ACTIONS["stall"](world, world.hosts[1], seconds)
    world.run_until(9 + timeout_s + 1.5)
    assert went_on_without(world, 1)
    assert world.lives[2].node.has_quorum
    assert not world.run_until(33, lambda: services._not_running() or not services._not_running(without=1))
    world.run_until(37)
    assert (not services._not_running(without=1)) == (seconds > 20)


def test_writes_go_on_and_the_paused_node_keeps_its_lock():
    with Cluster(3) as cluster, open_files(cluster.nodes[0].files_socket) as other:
        node = cluster.nodes[2]
        with connect(node.socket) as daemon, open_files(node.files_socket) as own:
            daemon.pause(30, step_out=True)
            began = time.monotonic()
            own.call(files.lock_acquire("held", 4000))
            node.pause()
        other.put("/written", b"", timeout_s=25)
        assert wait_until(lambda: not other.locks(), 45, 0.5)
        assert time.monotonic() - began > 30
