"""OWN-42: a proposed payload that runs on the pinned node, or that an absent node would start at its boot."""

import pytest
from test_ha_decisions import RunnerWorld, running
from test_ha_observation import findings, status

from totemd.documents import encode
from totemd.ha.core.model.definitions import Policy
from totemd.ha.core.model.observation import CLEAR, combine, pinned_here, unseen
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ownership.rules import Terms, UnitPayload, reservation
from totemd.ownership.states import State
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
    assert entry.stray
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


def return_unexamined(cluster):
    """Let node 3 boot. Its runner has yet to look at the host."""
    node = cluster.nodes[3]
    node.workloads["web"].state = State.UNKNOWN
    node.restart("second")
    node.has_runner = True
    return node


@pytest.mark.parametrize("boots", [1, 2])
def test_the_wait_for_a_returned_node_lasts_until_it_has_looked_for_the_copy(boots):
    cluster = with_absent_node("docker:web")
    cluster.change(started=True)
    for _ in range(boots):
        cluster.nodes[3].has_runner = False
        assert cluster.run(10) == []
        node = return_unexamined(cluster)
        assert cluster.run(100) == []
    node.workloads["web"].state = State.STOPPED
    assert cluster.run(10) == [1]


def test_a_returned_node_without_such_a_copy_holds_nothing_up():
    cluster = with_absent_node()
    return_unexamined(cluster)
    cluster.run()
    cluster.change(started=True)
    assert cluster.run(100) == [1]


def test_a_returned_node_stops_reporting_the_copy_of_a_removed_service():
    cluster = with_absent_node("docker:web")
    return_unexamined(cluster)
    cluster.run()
    assert cluster.snapshot.fitness[3]["web"].unobserved
    del cluster.files[f"{DEFINITIONS}/web"]
    cluster.run()
    assert "web" not in cluster.snapshot.fitness[3]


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


def running_beside_absent_node(dormant, **settings):
    """The service runs on node 1, which has confirmed docker:web."""
    cluster, node = running(**settings)
    node.units = (ManagedUnit(UNIT, payloads=(UnitPayload(UNIT, "docker:web", True),)),)
    cluster.nodes[3].units = (ManagedUnit(UNIT, dormant=dormant),)
    cluster.run()
    cluster.nodes[3].has_runner = False
    cluster.run()
    return cluster


def test_one_confirmed_payload_does_not_excuse_another():
    cluster = running_beside_absent_node(("docker:db", "docker:web"))
    cluster.change(started=False)
    cluster.run()
    cluster.change(started=True)
    assert cluster.run(100) == []


def test_a_restart_in_place_waits_too_because_it_may_confirm_a_new_payload():
    cluster = running_beside_absent_node(("docker:db",))
    assert cluster.nodes[1].state is State.RUNNING
    cluster.nodes[1].state = State.FAILED
    assert cluster.run(10) == []
    assert status(cluster).state == State.WAITING
    assert "acknowledge web dormant:3" in status(cluster).reason
    cluster.nodes[3].has_runner = True
    assert cluster.run(10) == [1]


def test_a_drain_leaves_the_service_running_while_no_other_node_may_start_it():
    cluster = running_beside_absent_node(("docker:db",))
    cluster.put(POLICY, encode(Policy(drained=(1,))))
    assert cluster.run(100) == []
    assert cluster.nodes[1].state is State.RUNNING
    cluster.nodes[3].has_runner = True
    assert len(cluster.run(10)) == 1
    assert cluster.nodes[1].state is not State.RUNNING


@pytest.mark.parametrize(("has_run", "starts"), [(False, []), (True, [1])])
def test_with_names_only_the_first_start_waits(has_run, starts):
    cluster = running_beside_absent_node(("docker:db",), payloads=("docker:db",))
    cluster.change(started=False)
    cluster.run()
    if not has_run:
        cluster.put(f"{OWNERS}/web", encode(replace(cluster.record, ran_on=0)))
    cluster.change(started=True)
    assert cluster.run(100) == starts


def test_a_pin_accounts_only_for_the_dormant_copy_of_the_pinned_node():
    cluster = pinned_to_first_node(CLEAR)
    for node in cluster.nodes.values():
        node.units = (ManagedUnit(UNIT, dormant=("docker:web",)),)
    cluster.run()
    assert [cluster.snapshot.fitness[nodeid]["web"].dormant for nodeid in (1, 2)] == [(), ("docker:web",)]


def test_a_node_that_has_claimed_does_not_start_beside_a_payload_that_is_reported_meanwhile():
    cluster = pinned_to_first_node(CLEAR)
    cluster.change(started=True, allow=(2,), acknowledged=(f"unguarded:{UNIT}",))
    for _ in range(100):
        assert cluster.run(0.1, steps=1) == []
        if cluster.record.owner.instance:
            break
    assert cluster.record.owner == cluster.nodes[2].me
    cluster.nodes[2].store_hangs = True
    cluster.nodes[1].probed = PROPOSED
    assert cluster.run() == []
    cluster.nodes[2].store_hangs = False
    assert cluster.run(10) == []
    assert status(cluster).state == State.WAITING


def test_an_active_copy_is_adopted_despite_an_absent_node():
    cluster = with_absent_node("docker:web")
    cluster.put(f"{OWNERS}/web", encode(reservation(1, Terms())))
    cluster.change(started=True, adopt=1)
    cluster.nodes[1].state = State.STRAY
    # Only what a runner finds at its first look is adopted.
    cluster.nodes[1].restart()
    assert cluster.run(200, steps=200) == []
    assert cluster.nodes[1].state is State.RUNNING
