"""What the forecast and the status say about a takeover, against what clusters do when the owner loses power."""

from random import Random

import pytest

from simulator.schedules.schedule import decode_schedule
from simulator.services.files import is_writable, read
from simulator.world import World
from totemd.client.records import decode_nodes, decode_status
from totemd.files.core.operations import Change
from totemd.files.core.steps import Put
from totemd.ha.forecast.results import Fate
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from worlds.noting import as_sent

pytestmark = [pytest.mark.slow, pytest.mark.simulation]


def generated(seed):
    """Return a cluster in which two services prefer node 1, which loses power at 20 s. Other faults come before."""
    random = Random(seed)
    has_witness = random.random() < 0.3
    votes = [1, 1] if has_witness else [random.choice((1, 1, 1, 2, 3)) for _ in range(random.randint(2, 5))]
    votes += [0] * (random.random() < 0.2)
    random.shuffle(votes)
    lines = [f"seed {seed}", f"nodes {len(votes)}", f"votes {' '.join(map(str, votes))}", "locks 1", "calm 200"]
    lines += [f"totem cluster_id {1:032x}", "totem config_version 1", "totem crypto_cipher none", "link delay_s 0.001"]
    lines += ["quorum witness 1"] * has_witness + [f"at 0 start {n + 1}" for n in range(len(votes))]
    for number, preferred in enumerate([1, 1, 2, len(votes)]):
        lines.append(f"at 4 service_add {number} 3 0.5 0 {preferred} 0")
    faults = ["off {} 0", "respawn {} 100 0", "runner_kill {} 100", "service_policy 0 {}"]
    for nodeid in range(2, len(votes) + 1):
        if random.random() < 0.3:
            lines.append("at 8 " + random.choice(faults).format(nodeid))
    for nodeid in random.sample(range(1, len(votes) + 1), random.choice((0, 0, 1, 2))):
        lines.append(f"at 19 fulldisk {nodeid} 100")
    if has_witness and random.random() < 0.4:
        lines.append(f"at 8 witness_cut {random.randint(1, len(votes))} 100 0")
    return World(decode_schedule("\n".join([*lines, "at 20 off 1 0"])))


def views(world):
    """Yield the view of each node that can write."""
    rings = {life.nodeid: decode_status(as_sent(life.node.status())) for life in world.living}
    witness = {nodeid: ring.witness for nodeid, ring in rings.items()}
    full = {life.nodeid for life in world.living if life.host.full_until > world.now}
    for store in filter(is_writable, world.file_checker.current_stores()):
        ring = rings[store.nodeid]
        replicas = []
        for key, copy in store.replica.state.copies.items():
            replicas.append(Replica(copy.nodeid, key in store.replica.present, disk_fails=copy.nodeid in full))
        nodes = decode_nodes(as_sent({"nodes": world.lives[store.nodeid].node.nodes()}))
        yield View(read(store), ring, nodes, ring.service_runners, "", replicas, witness_views=witness)


def running(world):
    """Return the node on which each service's units are active."""
    hosts = world.services._hosts.items()
    return {name: nodeid for nodeid, systemd in hosts for name, units in systemd.units.items() if units.token}


def can_write(world):
    """Return whether a change is committed within two seconds."""
    versions = []
    for store in filter(is_writable, world.file_checker.current_stores()):
        store.change(Change((Put(f"/probe{store.nodeid}", b""),)), versions.append)
    return world.run_until(world.now + 2, lambda: any(versions))


@pytest.mark.parametrize("seed", range(60))
def test_the_forecast_comes_true_on_every_node_that_can_make_one(seed):
    world = generated(seed)
    world.run_until(19.9)
    before = running(world)
    seen = [*views(world)]
    world.run_until(32)
    after = running(world)
    has_quorum = any(life.node.status()["quorate"] for life in world.living)
    is_writable_after = can_write(world)
    if not seen:
        assert after.items() <= before.items()
    for view in seen:
        forecast = view.forecast(1)
        assert (forecast.quorum.kept, forecast.files.writable) == (has_quorum, is_writable_after)
        expected = before | {row.name: row.nodeid for row in forecast.services}
        assert after == {name: nodeid for name, nodeid in expected.items() if nodeid}
        assert {row.outcome for row in forecast.services} <= {Fate.MOVES, Fate.DOWN}
        for name in view.owned_by(1):
            assert (name in after) == (not view.service(name).no_takeover)
