"""OWN-42: a unit that uses an engine without a name, and what release 0.6 has stored about payloads."""

import pytest
from test_ha_decisions import running

from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.migrations import with_confirmed_names
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.placing.risks import recorded_units
from totemd.ownership.rules import Contender, OwnerRecord, Setup, Terms, UnitPayload
from totemd.ownership.states import State
from totemd.record import replace

UNITS = ("a.service", "b.service")
STORED = (
    UnitPayload(UNITS[1], "docker:web", is_confirmed=True),
    UnitPayload(UNITS[0], "compose:shop/db", is_confirmed=True),
    UnitPayload(UNITS[1], "compose:shop/db", is_confirmed=True),
    UnitPayload(UNITS[0], "docker:bystander"),
    UnitPayload(UNITS[0], "lxc:later", is_confirmed=True),
)
NAMES = ("compose:shop/db", "docker:web")


def unnamed():
    cluster, node = running()
    node.units = tuple(ManagedUnit(name, may_return=True) for name in UNITS)
    cluster.run()
    assert (cluster.record.pinned_to, cluster.record.pinned_by) == (1, UNITS)
    return cluster, node


def test_the_service_leaves_its_node_only_once_it_has_a_name():
    cluster, node = unnamed()
    assert not cluster.record.terms.allows_takeover
    cluster.change(allow=(2,))
    assert cluster.run(100) == []
    cluster.change(payloads=NAMES)
    node.units = ManagedUnit(UNITS[0]), ManagedUnit(UNITS[1], may_return=True)
    assert cluster.run(100) == [], "the name matches nothing"
    node.units = tuple(map(ManagedUnit, UNITS))
    assert cluster.run(10) == [2]
    assert not cluster.record.pinned_by


def test_the_evidence_outlasts_a_stop_and_needs_an_acknowledgement_for_each_unit():
    cluster, node = unnamed()
    cluster.change(started=False)
    node.units = ()
    cluster.run()
    cluster.change(started=True, allow=(2,), acknowledged=(f"unfenced:{UNITS[0]}/engine", f"unfenced:{UNITS[1]}/disk"))
    assert cluster.run(100) == []
    cluster.change(acknowledged=tuple(f"unfenced:{unit}/engine" for unit in UNITS))
    assert cluster.run(10) == [2]


@pytest.mark.parametrize("payloads", [(), NAMES])
def test_a_node_that_has_not_looked_at_its_units_ends_no_evidence(payloads):
    cluster, node = unnamed()
    cluster.change(payloads=payloads)
    cluster.run()
    node.units = ()
    cluster.change(started=False)
    cluster.run()
    assert cluster.record.pinned_by == UNITS
    cluster.change(started=True, allow=(2,))
    assert cluster.run(100) == []


def test_the_evidence_concerns_only_its_own_node_and_ends_with_new_names():
    cluster, _ = unnamed()
    definition = cluster.snapshot.definitions["web"]
    assert [recorded_units(definition, cluster.record, nodeid) for nodeid in (1, 2)] == [UNITS, ()]
    named = replace(definition, payloads=NAMES, guards_since=cluster.record.examined + 1)
    assert [recorded_units(named, cluster.record, nodeid) for nodeid in (1, 2)] == [(), ()]


def test_an_engine_that_is_noticed_at_the_end_of_a_stop_keeps_the_service_on_its_node():
    cluster, node = running()
    node.is_slow = True
    cluster.change(started=False)
    cluster.run()
    node.units = (ManagedUnit(UNITS[0], may_return=True),)
    node.state = State.STOPPED
    cluster.run()
    assert (cluster.record.owner.instance, cluster.record.pinned_by) == ("", UNITS[:1])


def test_names_do_not_free_a_service_from_a_node_that_has_no_report():
    cluster, node = unnamed()
    cluster.change(started=False)
    cluster.run()
    node.has_runner = False
    del cluster.files[f"{NODES}/1"]
    cluster.change(started=True, payloads=NAMES)
    assert cluster.run(100) == []


def stopped_with(**fields):
    cluster, _ = running()
    cluster.change(started=False)
    cluster.run()
    cluster.put(f"{OWNERS}/web", encode(replace(cluster.record, **fields)))
    return cluster


def test_confirmations_become_names_without_a_new_revision_and_then_leave_the_record():
    cluster = stopped_with(payloads=STORED)
    before = cluster.snapshot.definitions["web"]
    cluster.run()
    assert cluster.snapshot.definitions["web"] == replace(before, payloads=NAMES)
    cluster.change(started=True, payloads=NAMES)
    assert cluster.run(10) == [1]
    assert not cluster.record.payloads


def test_the_cleared_names_of_a_stopped_service_do_not_come_back():
    cluster = stopped_with(payloads=STORED)
    cluster.run()
    assert cluster.snapshot.definitions["web"].payloads == NAMES
    cluster.change(payloads=())
    cluster.run(60)
    assert not cluster.snapshot.definitions["web"].payloads


def test_the_container_of_a_unit_that_a_stopped_service_has_lost_is_not_named():
    record = OwnerRecord(Contender(), Terms(), payloads=STORED, ran_with=Setup(Resources(UNITS).checksum))
    assert with_confirmed_names(Definition(Resources(UNITS)), record).payloads == NAMES
    assert with_confirmed_names(Definition(Resources(UNITS[:1])), record).payloads == NAMES[:1]


def test_a_confirmation_that_another_service_names_invalidates_neither_and_stays_in_the_record():
    cluster = stopped_with(payloads=STORED)
    rival = Definition(Resources(("other.service",)), started=False, payloads=("compose:shop",))
    cluster.put(f"{DEFINITIONS}/other", encode(rival))
    cluster.change(started=True)
    assert cluster.run(10) == [1]
    assert not cluster.snapshot.invalid
    assert cluster.record.payloads == STORED


@pytest.mark.parametrize(
    ("setting", "fields"),
    [
        (("docker:mine",), {"payloads": STORED}),
        ((), {"payloads": STORED, "pinned_to": 2, "pinned_by": UNITS[:1]}),
        ((), {"payloads": STORED[3:]}),
    ],
)
def test_neither_a_setting_nor_a_pin_is_overwritten_and_a_suspect_is_never_named(setting, fields):
    definition = Definition(Resources(UNITS), payloads=setting)
    assert with_confirmed_names(definition, OwnerRecord(Contender(), Terms(), **fields)) is None
