"""OWN-41: a unit passes to another service, while its node cannot say that it is still active."""

import pytest
from test_ha_decisions import RunnerWorld
from test_ha_observation import view

from totemd import __version__
from totemd.documents import encode
from totemd.ha.core.lifecycle.examination import SILENT_RUNNER_WAIT_S
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.observation import maybe_present
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS
from totemd.ownership.rules import MANUAL, Terms
from totemd.ownership.states import State
from totemd.record import replace

LONG_S = 3 * SILENT_RUNNER_WAIT_S
PASSED = Resources(("a.service",), ("192.0.2.10/24",))
OTHER = Resources(("b.service",))


def define(cluster, name, resources, revision=1, **settings):
    cluster.put(f"{DEFINITIONS}/{name}", encode(Definition(resources, revision=revision, **settings)))


def with_former(release="", **settings):
    """Return a cluster whose only service, "former", runs on node 1 and is slow to stop."""
    cluster = RunnerWorld()
    cluster.files.clear()
    node = cluster.nodes[1]
    define(cluster, "former", PASSED, prefer=(1,), **settings)
    assert cluster.run() == [1]
    node.workloads["former"].is_slow = True
    write = node.write
    if release:
        node.write = lambda path, data, *rest: write(path, as_written_by(release, path, data), *rest)
    return cluster


def as_written_by(release, path, data):
    return data.replace(__version__.encode(), release.encode()) if path.startswith(NODES) else data


def pass_on(cluster, how="removed"):
    if how == "removed":
        del cluster.files[f"{DEFINITIONS}/former"]
    elif how == "damaged":
        cluster.put(f"{DEFINITIONS}/former", b"{")
    else:
        define(cluster, "former", OTHER, revision=1 if how == "edited in place" else 2, started=False)
    define(cluster, "web", PASSED, prefer=(2,))


def edit_record(cluster, **changes):
    path = f"{OWNERS}/former"
    changed = replace(cluster.snapshot.owners["former"], previous=cluster.files[path][0], **changes)
    cluster.put(path, encode(changed))


@pytest.mark.parametrize("how", ["removed", "edited", "edited in place"])
def test_the_successor_waits_for_the_stop_on_a_runner_that_is_too_old(how):
    cluster = with_former(release="0.5.0")
    pass_on(cluster, how)
    assert cluster.run(LONG_S, 60) == []
    assert view(cluster).state("web")[0] is State.WAITING
    cluster.nodes[1].workloads["former"].state = State.STOPPED
    assert cluster.run() == [2]


@pytest.mark.parametrize("how", ["removed", "edited", "edited in place", "damaged"])
def test_the_successor_waits_until_an_absent_owner_has_expired(how):
    terms = Terms(grace_s=LONG_S)
    cluster = with_former(terms=terms)
    cluster.nodes[1].has_runner = False
    pass_on(cluster, how)
    assert cluster.run(terms.takeover_s - 1, 60) == []
    assert cluster.run(10) == [2]


@pytest.mark.parametrize("has_reported", [False, True])
def test_an_owner_that_never_expires_must_be_released(has_reported):
    cluster = with_former()
    pass_on(cluster)
    if has_reported:
        cluster.nodes[1].probed = maybe_present("it has yet to stop")
        assert cluster.run() == []
    cluster.nodes[1].has_runner = False
    edit_record(cluster, terms=Terms(mode=MANUAL))
    assert cluster.run(LONG_S, 60) == []
    assert cluster.placement.predecessors.keys() == {"former"}
    assert "totemctl service takeover former" in view(cluster).state("web")[1]
    edit_record(cluster, owner=replace(cluster.nodes[1].me, instance=""))
    assert cluster.run() == [2]


def test_the_successor_waits_for_an_owner_that_cannot_read_the_change():
    cluster = with_former()
    cluster.nodes[1].store_hangs = True
    pass_on(cluster)
    assert cluster.run(LONG_S, 60) == []
    cluster.nodes[1].workloads["former"].is_slow = False
    cluster.nodes[1].store_hangs = False
    assert cluster.run() == [2]


def test_a_service_with_a_damaged_definition_ends_when_another_one_gets_its_unit():
    cluster = with_former()
    former = cluster.nodes[1].workloads["former"]
    cluster.put(f"{DEFINITIONS}/former", b"{")
    cluster.run()
    assert former.state is State.RUNNING
    define(cluster, "web", PASSED, started=False)
    cluster.run()
    assert former.state is State.STOPPING


def test_a_lost_service_that_keeps_its_definition_holds_up_no_other():
    cluster = with_former()
    cluster.nodes[1].has_runner = False
    edit_record(cluster, terms=Terms(mode=MANUAL))
    define(cluster, "web", OTHER, prefer=(2,))
    assert cluster.run(SILENT_RUNNER_WAIT_S, 60) == [2]


def test_a_stop_holds_up_no_other_service_if_its_node_rules_out_a_copy():
    cluster = with_former()
    del cluster.files[f"{DEFINITIONS}/former"]
    define(cluster, "web", OTHER, prefer=(2,))
    assert cluster.run() == [2]


def test_a_service_that_has_run_fails_over_whatever_becomes_of_the_others():
    cluster = with_former(release="0.5.0")
    define(cluster, "web", OTHER, prefer=(2, 3))
    assert cluster.run() == [2]
    del cluster.files[f"{DEFINITIONS}/former"]
    cluster.nodes[2].has_runner = False
    cluster.nodes[3].restart()
    assert cluster.run(15, 60) == [3]
