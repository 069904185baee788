"""A finding lasts exactly as long as its cause, whatever the history says."""

from random import Random

import pytest

from totemd.client.records import FileFault, HostFacts, decode_events
from totemd.diagnosis.ring import ring_problems
from totemd.ipc.native.events import history_map
from totemd.node.reporting.conditions import conditions
from totemd.services.history.event import DEPTH_MAX, is_json_compatible
from worlds.noting import HistoryWorld, as_sent


def reported(life, faults=()):
    sent = as_sent({"events": conditions(life.node, life.node.reporter)})
    assert is_json_compatible(sent, DEPTH_MAX)
    return HostFacts(1, 0.0, 1, None, faults=faults, conditions=decode_events(sent))


def named(cluster, check, hosts, *, has_history=True, later_s=0.0):
    events = decode_events(as_sent({"events": [*map(history_map, cluster.events(1))]})) if has_history else ()
    now = cluster.lives[1].node.now + later_s
    return {each.nodes[0] for each in ring_problems(*cluster.seen(1), events, now, hosts) if each.check == check}


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 15))])
def test_a_disk_is_named_while_it_is_full(seed):
    random, cluster, full = Random(seed), HistoryWorld(), set()
    for _ in range(8):
        nodeid, step = random.choice((2, 3)), random.choice(("fill", "fill", "free", "crash", "leave"))
        full.discard(nodeid)
        if not cluster.lives[nodeid].alive:
            cluster.start(nodeid)
        elif step in ("crash", "leave"):
            getattr(cluster, step)(nodeid)
        else:
            cluster.reporter(nodeid).disk("room", "no space" if step == "fill" else None)
            full |= {nodeid} if step == "fill" else set()
        cluster.run(3.0)
        hosts = {nodeid: reported(life) for nodeid, life in cluster.lives.items() if life.alive}
        assert named(cluster, "state_disk", hosts) == named(cluster, "state_disk", hosts, has_history=False) == full
        assert named(cluster, "state_disk", hosts, later_s=random.choice((2, 30)) * 3600.0) == full


def test_the_fault_of_a_member_that_sends_no_report_ends_with_its_daemon():
    cluster = HistoryWorld()
    cluster.reporter(2).disk("room", "no space")
    for step, expected in ((cluster.run, {2}), (cluster.leave, set()), (cluster.start, set())):
        step(2)
        cluster.run(3.0)
        assert named(cluster, "state_disk", {}) == expected


def test_a_rejected_file_that_is_restored_needs_no_reload():
    cluster = HistoryWorld()
    cluster.reporter(2).reload_rejected("line 3 is wrong")
    for faults, expected in (((FileFault("configuration_invalid", "f"),), {2}), ((), set())):
        assert named(cluster, "configuration_file", {2: reported(cluster.lives[2], faults)}) == expected
