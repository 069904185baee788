"""New units and payloads start only after every node has its guard, or its risk is accepted by name (OWN-45)."""

from types import SimpleNamespace

import pytest
from test_ha_crashes import crash
from test_ha_decisions import RunnerWorld

from totemd import __version__
from totemd.client.records import Votes
from totemd.documents import encode
from totemd.ha.admin.requests import why_pending
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.guards import needs_guards, with_guard_wait
from totemd.ha.core.model.observation import CLEAR, unable
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.warning_kinds import NO_GUARD, OBJECTION
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from totemd.ownership.rules import Contender, OwnerRecord, Setup, Terms
from totemd.ownership.states import State
from totemd.record import replace
from totemd.releases import ClusterVersion, ProgramVersion

A, B, C = "a.service", "b.service", "c.service"
OLD = Definition(Resources((A, B), shared=("x.service", "y.service")), payloads=("docker:a", "compose:p"))
LONG = 200, 200


def with_resources(definition, **changes):
    return replace(definition, resources=replace(definition.resources, **changes))


def ran_as(definition):
    return OwnerRecord(Contender(), Terms(), ran_with=Setup(parts=definition.resources.checksum))


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (OLD, False),
        (with_resources(OLD, units=(B, A)), False),
        (with_resources(OLD, units=(B,)), False),
        (with_resources(OLD, addresses=("192.0.2.1/24",)), False),
        (with_resources(OLD, shared=("x.service", "y.service", "z.service")), False),
        (replace(OLD, payloads=("compose:p/web",)), False),
        (Definition(Resources(addresses=("192.0.2.1/24",))), False),
        (with_resources(OLD, units=(A, C)), True),
        (with_resources(OLD, units=(A, B, C)), True),
        (with_resources(OLD, shared=("y.service",)), True),
        (replace(OLD, payloads=("docker:a", "docker:b")), True),
    ],
)
def test_only_a_new_unit_or_payload_needs_guards_and_ends_earlier_acceptances(new, expected):
    old = replace(OLD, revision=5, guards_since=3)
    new = replace(new, revision=9, guards_since=77, acknowledged=("frozen:a", "no-guard:4"))
    assert needs_guards(old, new, None) == expected
    stored = with_guard_wait(old, new, None, ["no-guard:5"])
    if expected:
        assert (stored.guards_since, stored.acknowledged) == (9, ("frozen:a", "no-guard:5"))
    else:
        assert stored == replace(new, guards_since=3 if new.resources.units else 0)


def test_a_return_to_what_has_run_needs_no_wait():
    ran = Definition(Resources((A,)), revision=9, guards_since=77)
    waiting = Definition(Resources((A, B)), guards_since=7)
    for old in (None, waiting):
        assert with_guard_wait(old, ran, ran_as(ran)).guards_since == 0
    assert with_guard_wait(None, ran, ran_as(waiting)).guards_since == 9
    assert with_guard_wait(waiting, ran, ran_as(waiting)).guards_since == 7
    # The record says nothing about payloads and shared units.
    assert with_guard_wait(None, replace(ran, payloads=("docker:a",)), ran_as(ran)).guards_since == 9
    assert with_guard_wait(replace(ran, guards_since=7), ran, ran_as(ran)).guards_since == 7


class World(RunnerWorld):
    """Three nodes, of which those in `off` have no power, and the further nodes `never_seen`."""

    def __init__(self, off=(), never_seen=(), accepted=()):
        super().__init__()
        self.never_seen = never_seen
        self.switch(*off, on=False)
        self.store(None, Definition(Resources((A,)), prefer=(1, 2)), accepted)

    def switch(self, *nodeids, on):
        for nodeid in nodeids:
            self.nodes[nodeid].has_runner = on
            self.nodes[nodeid].state = State.STOPPED
            self.nodes[nodeid].restart()

    def store(self, old, new, accepted=()):
        new = with_guard_wait(old, replace(new, revision=self.version + 1), self.snapshot.owners.get("web"), accepted)
        self.put(f"{DEFINITIONS}/web", encode(new))

    def edit(self, accepted=(), **changes):
        old = self.snapshot.definitions["web"]
        self.store(old, replace(old, **changes), accepted)

    def lease(self, node):
        members = tuple(sorted(self.present.values()))
        return replace(super().lease(node), members=members, listed=(*self.nodes, *self.never_seen))

    def view(self):
        nodes = [SimpleNamespace(nodeid=one, name=f"n{one}", votes=1) for one in (*self.nodes, *self.never_seen)]
        members = [node for node in nodes if node.nodeid in self.present.values()]
        ring = SimpleNamespace(provider="", nodeid=1, members=members, quorate=True, quorum_overlap="", witness=None)
        ring.cluster_version = ClusterVersion.of([ProgramVersion(1, "n1", "totemd", __version__, is_present=True)])
        ring.votes = Votes(3, 3, 3, 2)
        replicas = [Replica(node.nodeid, node in members) for node in nodes]
        return View(self.snapshot, ring, nodes, self.present, "", replicas, entries=self.entries)

    def warnings(self):
        return [warning.id for node in self.view().service("web").nodes for warning in node.warnings]


@pytest.mark.parametrize("allow", [(), (1, 2)])
def test_the_first_start_waits_for_the_return_of_a_node(allow):
    cluster = World(off=[3])
    cluster.edit(allow=allow)
    assert cluster.run(*LONG) == []
    state, reason = cluster.view().state("web")
    assert state is State.WAITING
    assert "`totemctl service acknowledge web no-guard:3`" in reason
    assert cluster.warnings() == ["no-guard:3"]
    cluster.switch(3, on=True)
    assert (cluster.warnings(), cluster.run()) == ([], [1])


def test_each_node_needs_an_acceptance_of_its_own_or_its_removal():
    cluster = World(off=[3], never_seen=(4, 5), accepted=["no-guard:4"])
    assert (cluster.run(*LONG), cluster.warnings()) == ([], ["no-guard:3", "no-guard:5"])
    cluster.change(acknowledged=("no-guard:3", "no-guard:4"))
    assert cluster.run(*LONG) == []
    cluster.never_seen = (4,)
    assert cluster.run() == [1]


@pytest.mark.parametrize("off_from_the_start", [False, True])
def test_neither_an_acceptance_nor_a_report_counts_for_a_later_unit(off_from_the_start):
    cluster = World(off=[3], accepted=["no-guard:3"]) if off_from_the_start else World()
    assert cluster.run() == [1]
    cluster.switch(3, on=False)
    cluster.edit(resources=Resources((A, B)))
    cluster.nodes[1].state = State.FAILED
    cluster.run()
    for _ in range(40):
        assert cluster.run(1, 2) == []
        assert "no-guard:3" in cluster.view().state("web")[1]
    # A change that adds nothing does not end the wait either.
    cluster.edit(prefer=(2, 1))
    assert cluster.run(*LONG) == []
    cluster.change(acknowledged=("no-guard:3",))
    assert len(cluster.run()) == 1


@pytest.mark.parametrize("units", [(A, B), (B,)])
@pytest.mark.parametrize("end", ["return", "acceptance"])
def test_a_running_service_keeps_its_former_units_until_the_new_ones_can_start(units, end):
    cluster = World(never_seen=(4,), accepted=["no-guard:4"])
    assert cluster.run() == [1]
    owner = cluster.nodes[1]
    cluster.switch(3, on=False)
    cluster.edit(resources=Resources(units))
    cluster.change(acknowledged=("no-guard:4",))
    assert (cluster.run(*LONG), owner.state, owner.resources.units) == ([], State.RUNNING, (A,))
    crash(owner)
    assert (cluster.run(*LONG), owner.state, owner.resources.units) == ([], State.RUNNING, (A,))
    assert cluster.view().state("web") == (
        State.RUNNING,
        "it keeps its former units until the other nodes have guarded the new ones",
    )
    assert cluster.warnings() == ["no-guard:3"]
    assert why_pending("web", 0, cluster.view())
    if end == "return":
        cluster.switch(3, on=True)
    else:
        cluster.change(acknowledged=("no-guard:3", "no-guard:4"))
    assert (cluster.run(), owner.state, owner.resources.units) == ([1], State.RUNNING, units)


@pytest.mark.parametrize("cause", ["taken", "payload"])
def test_a_former_unit_that_could_run_elsewhere_is_stopped_despite_the_wait(cause):
    cluster = World()
    cluster.nodes[1].units = (ManagedUnit(A, escapes=cause == "payload"),)
    assert cluster.run() == [1]
    cluster.switch(3, on=False)
    cluster.edit(resources=Resources((B,)))
    if cause == "taken":
        cluster.put(f"{DEFINITIONS}/db", encode(Definition(Resources((A,)), started=False)))
    assert (cluster.run(*LONG), cluster.nodes[1].state) == ([], State.STOPPED)


def test_a_node_that_has_reported_may_go_before_the_first_start():
    cluster = World()
    cluster.change(started=False)
    cluster.run()
    cluster.switch(3, on=False)
    cluster.edit(started=True)
    assert cluster.run() == [1]


@pytest.mark.parametrize("kind", [NO_GUARD, OBJECTION])
@pytest.mark.parametrize("goes", [False, True])
def test_a_report_without_the_guards_does_not_count(kind, goes):
    cluster = World()
    cluster.nodes[3].probed = unable("the disk is full", kind)
    cluster.run()
    cluster.nodes[3].has_runner = not goes
    assert (cluster.run(*LONG), cluster.warnings()) == ([], ["no-guard:3"])
    assert cluster.view().unguarded_on(3) == ["web"]
    cluster.nodes[3].probed = CLEAR
    cluster.nodes[3].has_runner = True
    assert (cluster.run(), cluster.view().unguarded_on(3)) == ([1], [])


def test_neither_a_failover_nor_a_change_without_new_units_waits_for_a_later_node():
    cluster = World()
    assert cluster.run() == [1]
    cluster.never_seen = (4,)
    cluster.switch(3, on=False)
    cluster.edit(resources=Resources((A,), shared=("x.service",)))
    assert cluster.run() == [1]
    cluster.switch(1, on=False)
    assert (cluster.run(10, 50), cluster.warnings()) == ([2], [])


def test_a_service_with_a_new_payload_runs_on_and_restarts_but_stays_on_its_node():
    cluster = World()
    cluster.run()
    owner = cluster.nodes[1]
    cluster.switch(3, on=False)
    cluster.edit(payloads=("docker:a",), request=1, target=2)
    assert (cluster.run(*LONG), owner.state) == ([], State.RUNNING)
    assert "no-guard:3" in cluster.view().service("web").no_takeover
    owner.state = State.FAILED
    assert cluster.run() == [1]
    cluster.switch(1, on=False)
    assert cluster.run(*LONG) == []


def test_a_joining_host_does_not_inherit_the_report_of_the_one_that_it_replaces():
    cluster = World()
    cluster.put(f"{DEFINITIONS}/db", encode(Definition(Resources((B,)), allow=(1,))))
    cluster.put(f"{DEFINITIONS}/address", encode(Definition(Resources(addresses=("192.0.2.1/24",)), allow=(1,))))
    cluster.run()
    cluster.switch(3, on=True)
    assert [cluster.view().unguarded_on(nodeid) for nodeid in (2, 3, 4)] == [[], ["db", "web"], ["db", "web"]]
    cluster.run()
    assert cluster.view().unguarded_on(3) == []
