"""OWN-42: a proposed payload that runs on the pinned node, or that an absent node would start at its boot."""

import pytest
from test_ha_decisions import RunnerWorld, running
from test_ha_observation import findings, status

from totemd.documents import encode
from totemd.ha.core.model.observation import CLEAR, combine, pinned_here, unseen
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ownership.rules import UnitPayload
from totemd.record import replace

UNIT = "a.service"
PROPOSED = pinned_here("web is running")


def pinned_to_first_node(seen):
    cluster, node = running()
    cluster.change(started=False)
    cluster.run()
    cluster.put(f"{OWNERS}/web", encode(replace(cluster.record, pinned_to=1, pinned_by=(UNIT,))))
    node.probed = seen
    cluster.run()
    return cluster


@pytest.mark.parametrize("acknowledged", [(), (f"unguarded:{UNIT}",), (f"unguarded:{UNIT}", "unobserved:1")])
def test_a_running_proposed_payload_bars_all_but_the_pinned_node(acknowledged):
    cluster = pinned_to_first_node(PROPOSED)
    cluster.change(started=True, allow=(2, 3), prefer=(2,), acknowledged=acknowledged)
    assert cluster.run(100) == []
    entry = cluster.snapshot.fitness[1]["web"]
    assert entry.stray, "release 0.5.0 must wait too"
    assert entry.unobserved
    cluster.change(allow=())
    assert cluster.run(10) == [1]


def test_an_acknowledgement_frees_the_others_once_the_payload_has_stopped():
    cluster = pinned_to_first_node(PROPOSED)
    cluster.change(started=True, allow=(2,), acknowledged=(f"unguarded:{UNIT}",))
    assert cluster.run(10) == []
    cluster.nodes[1].probed = CLEAR
    assert cluster.run(10) == [2]


def test_an_acknowledgement_frees_the_others_from_a_mere_suspect():
    cluster = pinned_to_first_node(pinned_here("web is running", bars_others=False))
    cluster.change(started=True, allow=(2,), acknowledged=(f"unguarded:{UNIT}",))
    assert cluster.run(10) == [2]


def test_a_pinned_node_that_cannot_look_bars_itself_and_the_others():
    seen = combine(PROPOSED, unseen("no memory", CLEAR))
    assert seen.bar
    assert seen.suggests_copy


def with_absent_node(*dormant):
    cluster = RunnerWorld(revision=1, prefer=(1,), started=False)
    cluster.run()
    cluster.nodes[3].workloads["web"].units = (ManagedUnit(UNIT, dormant=dormant),)
    cluster.run()
    cluster.nodes[3].has_runner = False
    return cluster


@pytest.mark.parametrize("way_out", ["return", "acknowledgement"])
def test_a_start_waits_for_an_absent_node_with_a_dormant_copy(way_out):
    cluster = with_absent_node("docker:web")
    cluster.change(started=True)
    assert cluster.run(100) == []
    assert "acknowledge web dormant:3" in status(cluster).reason
    if way_out == "return":
        cluster.nodes[3].has_runner = True
    else:
        cluster.change(acknowledged=("dormant:3",))
    assert cluster.run(10) == [1]


def test_a_name_gives_the_absent_node_no_guard():
    cluster = with_absent_node("docker:web")
    cluster.change(started=True, payloads=("docker:web",))
    assert cluster.run(100) == []


def test_an_absent_node_without_such_a_copy_holds_nothing_up():
    cluster = with_absent_node()
    cluster.change(started=True)
    assert cluster.run(100) == [1]
    assert "service_failover.dormant" not in findings(cluster)


def test_a_confirmed_payload_starts_and_health_names_the_node_that_has_missed_its_guard():
    cluster = with_absent_node("docker:web")
    cluster.nodes[3].has_runner = True
    cluster.nodes[1].workloads["web"].units = (ManagedUnit(UNIT, payloads=(UnitPayload(UNIT, "docker:web", True),)),)
    cluster.change(started=True)
    assert cluster.run(10) == [1]
    cluster.nodes[3].has_runner = False
    cluster.change(allow=(2,))
    assert cluster.run(10) == [2]
    assert "service_failover.dormant" in findings(cluster)
