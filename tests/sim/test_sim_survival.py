"""What the status says about a takeover, against what generated clusters do when the owner loses power."""

from random import Random

import pytest

from totemd.client.records import decode_nodes, decode_status
from totemd.ha.status import View
from totemd.ha.survival import Replica
from totemd.sim.schedules.schedule import decode_schedule
from totemd.sim.services.files import is_writable, read
from totemd.sim.world import World
from worlds.noting import as_sent

pytestmark = [pytest.mark.slow, pytest.mark.simulation]


def generated(seed):
    """Return a cluster whose service prefers node 1, which loses power at 16 s. The others have faults before."""
    random = Random(seed)
    has_witness = random.random() < 0.3
    votes = [1, 1] if has_witness else [random.choice((1, 1, 1, 2, 3)) for _ in range(random.randint(2, 5))]
    votes += [0] * (random.random() < 0.2)
    random.shuffle(votes)
    lines = [f"seed {seed}", f"nodes {len(votes)}", f"votes {' '.join(map(str, votes))}", "locks 1", "calm 200"]
    lines += [f"totem cluster_id {1:032x}", "totem config_version 1", "totem crypto_cipher none", "link delay_s 0.001"]
    lines += ["quorum witness 1"] * has_witness + [f"at 0 start {n + 1}" for n in range(len(votes))]
    lines.append("at 4 service_add 0 3 0.5 0 1 0")
    faults = ["off {} 0", "respawn {} 100 0", "runner_kill {} 100", "service_policy 0 {}"]
    for nodeid in range(2, len(votes) + 1):
        if random.random() < 0.3:
            lines.append("at 8 " + random.choice(faults).format(nodeid))
    if has_witness and random.random() < 0.4:
        lines.append(f"at 8 witness_cut {random.randint(1, len(votes))} 100 0")
    return World(decode_schedule("\n".join([*lines, "at 16 off 1 0"])))


def statuses(world):
    """Yield the service's status on each node that can write."""
    rings = {life.nodeid: decode_status(as_sent(life.node.status())) for life in world.living}
    views = {nodeid: ring.witness for nodeid, ring in rings.items()}
    for store in filter(is_writable, world.file_checker.current_stores()):
        replica, ring = store.replica, rings[store.nodeid]
        replicas = [Replica(one.nodeid, key in replica.present) for key, one in replica.state.copies.items()]
        nodes = decode_nodes(as_sent({"nodes": world.lives[store.nodeid].node.nodes()}))
        yield View(read(store), ring, nodes, ring.service_runners, "", replicas, witness_views=views).service("s0")


@pytest.mark.parametrize("seed", range(60))
def test_the_takeover_is_automatic_exactly_if_the_status_says_so(seed):
    world = generated(seed)
    world.run_until(15.9)
    claims, starts = [*statuses(world)], world.services.checker.starts
    assert {(one.state, one.nodeid) for one in claims} <= {("running", 1)}
    has_moved = world.run_until(28, lambda: world.services.checker.starts > starts)
    assert ({not one.no_takeover for one in claims} or {False}) == {has_moved}, claims
