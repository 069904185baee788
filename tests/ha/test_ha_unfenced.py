"""What commands and health say and store about a service that needs fencing (OWN-14)."""

from types import SimpleNamespace

import pytest

from totemd import __version__
from totemd.client.errors import Refused
from totemd.diagnosis.health import service_checks
from totemd.documents import encode
from totemd.ha.admin import defining
from totemd.ha.admin.access import Access
from totemd.ha.admin.operations import Admin
from totemd.ha.admin.storage import with_disks_to_fence
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.migrations import with_named_mounts
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS
from totemd.ha.core.model.reports import Fitness, ManagedUnit, NodeReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.settings import settings_of
from totemd.ha.status import Overview, ServiceStatus, View
from totemd.ownership.rules import AUTOMATIC, UNFENCED, Contender, OwnerRecord, Terms
from totemd.record import replace
from totemd.releases import ClusterVersion, ProgramVersion

ONE_DISK = Definition(Resources(("a.mount",)))
TWO_DISKS = Definition(Resources(("a.mount", "b.mount", "nfs.mount")))
ANSWERS = {1: Assessment(units=tuple(ManagedUnit(unit, disk="nfs" not in unit) for unit in TWO_DISKS.resources.units))}
FAILURE = Assessment(problem="cannot examine the units")


def view_of(stored, reported=(), owner=None, reports=()):
    files = {f"{NODES}/{nodeid}": (1, encode(report)) for nodeid, report in enumerate(reports, 1)}
    if stored:
        files[f"{DEFINITIONS}/db"] = 1, encode(stored)
    if owner:
        files[f"{OWNERS}/db"] = 1, encode(owner)
    if reported:
        report = NodeReport("runner", services=(Fitness("db", units=reported),), version=__version__)
        files[f"{NODES}/1"] = 1, encode(report)
    present = {report.instance: nodeid for nodeid, report in enumerate(reports, 1)}
    programs = [ProgramVersion(2, "ling", "totemd", __version__, is_present=False)]
    members = [SimpleNamespace(nodeid=nodeid) for nodeid in present.values()]
    ring = SimpleNamespace(nodeid=1, members=members, quorate=True, quorum_overlap="", witness=None)
    ring.cluster_version = ClusterVersion.of(programs)
    nodes = [SimpleNamespace(nodeid=nodeid, name=f"n{nodeid}", address="", links=()) for nodeid in (1, 2)]
    return View(Snapshot(files), ring, nodes, present, "")


def during_upgrade(units, conditions=(), *, is_virtual=False, upgraded=None, **settings):
    """Return a view in which the owner, node 1, has release 0.6, and its standby is upgraded."""
    old = NodeReport("old", services=(Fitness("db", units=units, conditions=conditions),), version="0.6.0")
    new = NodeReport(
        "new", services=(Fitness("db", units=upgraded or units),), version=__version__, is_virtual=is_virtual
    )
    owner = OwnerRecord(Contender("old", 1), Terms(), state="running")
    return view_of(Definition(Resources(("a.service",)), **settings), owner=owner, reports=(old, new))


def findings(view):
    service = ServiceStatus("db", "running", "", 1, "n1", 1, "", view.snapshot.definitions["db"], rows(view))
    found = service_checks.failover(Overview((service,), maintenance=True, drained=(), invalid={}))
    return [(one.nodes, one.facts["text"]) for one in found if one.code == "service_failover.unfenced"]


def rows(view):
    view._failing_disks = lambda _: ()
    return view._fitness("db", view.snapshot.definitions["db"])


def test_health_lists_what_loses_its_takeover_while_the_owner_has_release_0_6_and_is_in_maintenance():
    units = tuple(ManagedUnit(name, needs_stop_command=True) for name in ("a.service", "b.service"))
    former = tuple(Condition("stop-command", unit.name, "text") for unit in units)
    view = during_upgrade(units, former, acknowledged=("stop-command:a.service",))
    [(nodeids, text)] = findings(view)
    assert nodeids == (1, 2)
    assert "b.service is ended" in text
    assert "`totemctl service set db --watchdog SECONDS`" in text
    for row in rows(view):
        shown = [(one.id, one.acknowledged) for one in row.warnings]
        assert shown == [("unfenced:a.service/stop-command", True), ("unfenced:b.service/stop-command", False)]
    assert not findings(during_upgrade(units, former, allow=(1,)))
    assert not findings(during_upgrade(units, former, started=False))


def test_the_upgraded_node_s_reading_of_a_unit_counts_for_the_owner_too_unless_it_lacks_the_unit():
    old = (
        ManagedUnit("helper.service", needs_stop_command=True),
        ManagedUnit("a.mount"),
        ManagedUnit("b.mount", disk=True),
    )
    new = ManagedUnit("helper.service"), ManagedUnit("a.mount", disk=True), ManagedUnit("b.mount", missing=True)
    listed = [(nodeids, text.split()[0]) for nodeids, text in findings(during_upgrade(old, upgraded=new))]
    assert listed == [((1, 2), "a.mount"), ((1,), "b.mount")]


def test_work_that_release_0_6_has_found_outside_a_unit_counts_for_that_unit():
    units = ManagedUnit("a.service"), ManagedUnit("b.service")
    view = during_upgrade(
        units, (Condition("outside-work", "b.service", "text"), Condition("oneshot", "a.service", ""))
    )
    shown = [[one.id for one in row.warnings] for row in rows(view)]
    assert shown == [["oneshot:a.service", "unfenced:b.service/outside-work"], []]


@pytest.mark.parametrize("is_virtual", [False, True])
def test_a_host_of_release_0_6_is_taken_to_be_as_virtual_as_an_upgraded_one(is_virtual):
    view = during_upgrade((ManagedUnit("a.mount", disk=True),), is_virtual=is_virtual, terms=Terms(watchdog_s=5))
    assert [nodeids for nodeids, _ in findings(view)] == [(1, 2)] * is_virtual


def test_a_file_of_release_0_6_accepts_only_the_mounts_that_it_has_covered():
    stored = "mount:a.mount", "mount:b.mount", "escapes:c.service"
    assert with_named_mounts(["unfenced-disk", "oneshot:d"], stored) == {"mount:a.mount", "mount:b.mount", "oneshot:d"}
    assert with_named_mounts(["oneshot:d"], stored) == {"oneshot:d"}
    assert with_named_mounts(["unfenced-disk"], ["escapes:c.service"]) == {"unfenced-disk"}


def test_warnings_are_accepted_and_taken_back_only_by_name(monkeypatch):
    units = ManagedUnit("a.mount", disk=True), ManagedUnit("b.mount", disk=True)
    view = during_upgrade(units, acknowledged=("mount:a.mount", "oneshot:a.mount"))
    monkeypatch.setattr(
        View, "service", lambda *_: SimpleNamespace(nodes=rows(view), definition=view.snapshot.definitions["db"])
    )
    written = {}
    monkeypatch.setattr(Access, "write", lambda _, decide, **options: written.update(decide(view)))

    def acknowledged(*ids, undo=False):
        written.clear()
        Admin(None, None).acknowledge("db", ids, undo=undo)
        return written[f"{DEFINITIONS}/db"].acknowledged

    for ids in ((), ("unfenced:c.mount",), ("unfenced-disk",)):
        with pytest.raises(Refused, match=r": unfenced:a\.mount, unfenced:b\.mount \("):
            acknowledged(*ids)
    assert acknowledged("unfenced:b.mount") == ("mount:a.mount", "oneshot:a.mount", "unfenced:b.mount")
    assert acknowledged("unfenced:a.mount", undo=True) == ("oneshot:a.mount",)
    assert acknowledged(undo=True) == ()


def test_an_id_needs_the_unit_s_reasons_and_its_undoing_takes_back_all_of_them(monkeypatch):
    units = ManagedUnit("a.service", disk=True, escapes=True), ManagedUnit("b.service", disk=True)
    before = "escapes:a.service", "unfenced:a.service/disk", "unfenced:b.service/disk"
    view = during_upgrade(units, acknowledged=before, terms=Terms(watchdog_s=5))
    monkeypatch.setattr(
        View, "service", lambda *_: SimpleNamespace(nodes=rows(view), definition=view.snapshot.definitions["db"])
    )
    written = {}
    monkeypatch.setattr(Access, "write", lambda _, decide, **options: written.update(decide(view)))
    for vague in ("unfenced:a.service", "unfenced:b.service/engine"):
        with pytest.raises(Refused):
            Admin(None, None).acknowledge("db", [vague])
    Admin(None, None).acknowledge("db", ["unfenced:a.service/disk/outside-work"], undo=True)
    assert written[f"{DEFINITIONS}/db"].acknowledged == before[2:]


def test_for_release_0_6_a_disk_stays_listed_until_an_allowed_node_has_examined_the_new_units():
    old = replace(ONE_DISK, allow=(1,), disks_to_fence=("a.mount",))
    proposed = replace(old, resources=Resources(("app.service",)))
    no_disk = Assessment(units=(ManagedUnit("app.service"),))
    no_unit_file = Assessment(units=(ManagedUnit("app.service", missing=True),))
    for answers in ({2: no_disk}, {1: FAILURE}, {1: no_unit_file}):
        assert with_disks_to_fence(view_of(old), "db", proposed, answers) == proposed
    examined = with_disks_to_fence(view_of(old), "db", proposed, {1: no_disk})
    assert (examined.disks_to_fence, examined.terms) == ((), Terms())


def test_a_failed_examination_does_not_hide_a_disk_that_the_node_has_reported():
    old = Definition(Resources(("app.service",)), Terms(watchdog_s=5))
    view = view_of(old, reported=(ManagedUnit("app.service"), ManagedUnit("a.mount", disk=True)))
    new = with_disks_to_fence(view, "db", replace(old, terms=Terms()), {1: FAILURE})
    assert new.disks_to_fence == ("a.mount",)


def test_a_command_stores_the_disks_and_ends_the_stored_mode_unfenced(monkeypatch):
    stored = None

    def write(access, decide, **_):
        nonlocal stored
        stored = decide(access.current_view()).get(f"{DEFINITIONS}/db", stored)
        return 1

    monkeypatch.setattr(Access, "current_view", lambda _: view_of(stored))
    monkeypatch.setattr(Access, "write", write)
    monkeypatch.setattr(defining, "assessed", lambda *_: dict.fromkeys((1, 2), ANSWERS[1]))
    admin = Admin(None, None)
    admin.define(defining.Proposal("db", settings_of(TWO_DISKS)))
    assert (stored.disks_to_fence, stored.terms.mode) == (("a.mount", "b.mount"), AUTOMATIC)

    stored = before = replace(stored, terms=replace(stored.terms, mode=UNFENCED))
    admin.define(defining.Proposal("db", settings_of(TWO_DISKS)))
    assert stored == before
    admin.define(defining.Proposal("db", settings_of(replace(TWO_DISKS, prefer=(1,))), replaces=True))
    assert (stored.disks_to_fence, stored.terms.mode) == (("a.mount", "b.mount"), AUTOMATIC)


def test_a_taken_address_is_acknowledged_by_name_although_its_owner_does_not_report_it(monkeypatch):
    view = view_of(Definition(Resources(addresses=("192.0.2.1/24",)), is_unchecked=True))
    written = {}
    monkeypatch.setattr(Access, "write", lambda _, decide, **options: written.update(decide(view)))
    with pytest.raises(Refused):
        Admin(None, None).acknowledge("db", ["address-taken:192.0.2.2"])
    Admin(None, None).acknowledge("db", ["address-taken:192.0.2.1"])
    assert written[f"{DEFINITIONS}/db"].acknowledged == ("address-taken:192.0.2.1",)
