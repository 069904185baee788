"""The addresses of a running service change without a restart (OWN-43)."""

import pytest
from test_ha_crashes import crash
from test_ha_decisions import RunnerWorld, running

from totemd.documents import encode
from totemd.ha.core.lifecycle.examination import NO_RUNNER_WAIT_S, SILENT_RUNNER_WAIT_S
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import CLEAR, maybe_present
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ownership.rules import Terms
from totemd.ownership.states import State
from totemd.record import replace


def resources(*hosts, unit="a.service"):
    return Resources((unit,), tuple(f"192.0.2.{host}/24" for host in hosts))


def change(cluster, *hosts):
    revision = cluster.snapshot.definitions["web"].revision + 1
    cluster.change(resources=resources(*hosts), revision=revision, request=revision)


def test_added_reordered_and_removed_addresses_restart_nothing():
    cluster, owner = running()
    for hosts in ([1], [1, 2], [2, 1], [2], []):
        change(cluster, *hosts)
        assert (cluster.run(), owner.resources) == ([], resources(*hosts))
        assert (cluster.record.state, cluster.record.ran_with.parts) == ("running", resources(*hosts).checksum)
        assert cluster.placement.sightings.fitness.keys() == {1, 2, 3}


@pytest.mark.parametrize(("lacks", "wait_s"), [("has_runner", NO_RUNNER_WAIT_S), ("has_store", SILENT_RUNNER_WAIT_S)])
def test_a_new_address_waits_for_a_silent_member_while_the_units_run(lacks, wait_s):
    cluster, owner = running()
    setattr(cluster.nodes[3], lacks, False)
    change(cluster, 1)
    assert (cluster.run(wait_s - 1, 100), owner.state, owner.resources) == ([], State.RUNNING, resources())
    assert "web" in cluster.snapshot.unexplained_owners
    assert (cluster.run(3), owner.resources) == ([], resources(1))
    change(cluster)
    assert (cluster.run(), owner.resources) == ([], resources())


def test_a_new_address_waits_while_a_node_cannot_rule_it_out():
    cluster, owner = running()
    cluster.nodes[2].probed = maybe_present("no answer")
    change(cluster, 1)
    assert (cluster.run(100, 100), owner.state, owner.resources) == ([], State.RUNNING, resources())
    cluster.nodes[2].probed = CLEAR
    assert (cluster.run(), owner.resources) == ([], resources(1))


def test_an_unchanged_service_is_not_said_to_wait_for_new_addresses():
    cluster, _ = running()
    cluster.nodes[2].probed = maybe_present("no answer")
    cluster.run()
    assert "new addresses" not in cluster.record.reason
    change(cluster, 1)
    cluster.run()
    assert "its new addresses wait" in cluster.record.reason


def test_a_new_address_waits_while_another_node_has_it():
    cluster, owner = running()
    cluster.nodes[2].is_slow = True
    change(cluster, 1)
    cluster.nodes[2].runner.observe(cluster.snapshot, cluster.now, cluster.now)
    cluster.nodes[2].runner.step(cluster.now)
    cluster.nodes[2].state = State.STRAY
    assert (cluster.run(100, 100), owner.state, owner.resources) == ([], State.RUNNING, resources())
    cluster.nodes[2].state = State.STOPPED
    assert (cluster.run(), owner.resources) == ([], resources(1))


def give_address_to_s1(cluster):
    other = replace(cluster.snapshot.definitions["s1"], resources=resources(1, unit="s1.service"), revision=9)
    cluster.put(f"{DEFINITIONS}/s1", encode(other))


def beside_s1():
    """Return a cluster in which web runs on node 1, and s1 on node 2."""
    cluster, _ = running(terms=Terms(grace_s=200))
    cluster.put(f"{DEFINITIONS}/s1", encode(Definition(resources(unit="s1.service"), prefer=(2,), revision=1)))
    assert cluster.run() == [2]
    return cluster


def test_a_removed_address_is_not_added_elsewhere_before_a_lost_owner_must_have_stopped():
    cluster = beside_s1()
    change(cluster, 1)
    cluster.run()
    cluster.nodes[1].has_runner = False
    change(cluster)
    give_address_to_s1(cluster)
    taker = cluster.nodes[2].workloads["s1"]
    cluster.run(199, 100)
    assert (taker.state, taker.resources.addresses) == (State.RUNNING, ())
    cluster.run(30, 30)
    assert taker.resources.addresses == resources(1).addresses


def test_an_address_that_the_record_does_not_show_is_not_added():
    """Once the definition is as before, nothing else would make the address's next service wait."""
    cluster = beside_s1()
    giver, taker = cluster.nodes[1], cluster.nodes[2].workloads["s1"]
    giver.write = lambda *_: None
    change(cluster, 1)
    cluster.run()
    giver.has_runner = False
    change(cluster)
    give_address_to_s1(cluster)
    cluster.run(100, 100)
    assert (giver.resources.addresses, taker.resources.addresses) == ((), resources(1).addresses)


def test_a_restart_does_not_add_an_address_that_the_record_does_not_show():
    cluster = beside_s1()
    change(cluster, 2)
    cluster.run()
    giver, taker = cluster.nodes[1], cluster.nodes[2].workloads["s1"]
    giver.write = lambda path, *rest, write=giver.write: None if path.startswith(OWNERS) else write(path, *rest)
    change(cluster, 1)
    cluster.run()
    giver.has_runner = False
    change(cluster, 2)
    give_address_to_s1(cluster)
    cluster.run(100, 100)
    assert (giver.state, taker.resources.addresses) == (State.STOPPED, resources(1).addresses)


def test_two_services_gain_addresses_at_once():
    cluster = RunnerWorld(2, revision=1)
    cluster.run()
    change(cluster, 1)
    other = replace(cluster.snapshot.definitions["s1"], resources=resources(2, unit="s1.service"), revision=2)
    cluster.put(f"{DEFINITIONS}/s1", encode(other))
    assert (cluster.run(), cluster.snapshot.unexplained_owners) == ([], {})


@pytest.mark.parametrize("cause", ["replaced", "guest", "failure"])
def test_otherwise_the_service_restarts(cause):
    cluster, owner = running()
    change(cluster, 1)
    cluster.run()
    if cause == "guest":
        owner.units = (ManagedUnit("ha-qemu@vm.service"),)
    elif cause == "failure":
        owner.state = State.FAILED
    hosts = [2] if cause == "replaced" else [1, 2]
    change(cluster, *hosts)
    assert (cluster.run(SILENT_RUNNER_WAIT_S + 5, 100), owner.resources) == ([1], resources(*hosts))


def test_a_crash_of_the_runner_leaves_a_service_running_while_its_new_address_waits():
    cluster, owner = running()
    token = owner.token
    cluster.nodes[2].probed = maybe_present("no answer")
    change(cluster, 1)
    cluster.run()
    crash(owner)
    assert (cluster.run(100, 100), owner.state, owner.resources) == ([], State.RUNNING, resources())
    cluster.nodes[2].probed = CLEAR
    assert (cluster.run(), owner.resources, owner.token) == ([], resources(1), token)


def test_a_new_runner_restarts_a_service_whose_units_have_changed_meanwhile():
    cluster, owner = running()
    crash(owner)
    cluster.change(resources=resources(unit="b.service"), revision=9)
    assert (cluster.run(), owner.state, owner.resources) == ([1], State.RUNNING, resources(unit="b.service"))
