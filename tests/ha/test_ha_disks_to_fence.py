"""Which disks a new definition lists (OWN-28)."""

from itertools import product
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from totemd import __version__
from totemd.client.errors import Refused
from totemd.documents import encode
from totemd.ha.admin import defining
from totemd.ha.admin.access import Access
from totemd.ha.admin.operations import Admin
from totemd.ha.admin.storage import with_disks_to_fence
from totemd.ha.core.model.definitions import Definition, FenceDevice, Resources
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.paths import DEFINITIONS, FENCE_DEVICES, NODES, OWNERS
from totemd.ha.core.model.reports import Caveat, Fitness, ManagedUnit, NodeReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.status import View
from totemd.ownership.rules import AUTOMATIC, UNFENCED, Contender, OwnerRecord, Terms
from totemd.record import replace
from totemd.releases import ClusterVersion, ProgramVersion

ONE_DISK = Definition(Resources(("a.mount",)))
TWO_DISKS = Definition(Resources(("a.mount", "b.mount", "nfs.mount")))
ANSWERS = {1: Assessment(units=tuple(ManagedUnit(unit, disk="nfs" not in unit) for unit in TWO_DISKS.resources.units))}
FAILURE = Assessment(problem="cannot examine the units")


def view_of(stored, devices=(), version=__version__, reported=(), owner=None):
    files = {f"{FENCE_DEVICES}/{nodeid}": (1, encode(FenceDevice("fence_test", 10))) for nodeid in devices}
    if stored:
        files[f"{DEFINITIONS}/db"] = 1, encode(stored)
    if owner:
        files[f"{OWNERS}/db"] = 1, encode(owner)
    if reported:
        report = NodeReport("runner", services=(Fitness("db", units=reported),), version=version)
        files[f"{NODES}/1"] = 1, encode(report)
    programs = [ProgramVersion(2, "ling", "totemd", version, is_present=False)]
    ring = SimpleNamespace(nodeid=1, members=(), quorate=True, quorum_overlap="", witness=None)
    ring.cluster_version = ClusterVersion.of(programs)
    nodes = [SimpleNamespace(nodeid=nodeid, name="", address="", links=()) for nodeid in (1, 2)]
    return View(Snapshot(files), ring, nodes, {}, "")


def test_every_disk_is_listed_unless_it_has_been_failing_over_without_fencing():
    befores = None, ONE_DISK, replace(ONE_DISK, disks_to_fence=("a.mount",)), replace(ONE_DISK, terms=Terms(3, 2, 5))
    for old, devices, watchdog_s in product(befores, ((), (1,), (1, 2)), (0, 5)):
        proposed = replace(TWO_DISKS, terms=Terms(watchdog_s=watchdog_s))
        new = with_disks_to_fence(view_of(old, devices), "db", proposed, ANSWERS)
        lacks_device = len(devices) < 2
        assert new.disks_to_fence == (("b.mount",) if old is ONE_DISK and lacks_device else ("a.mount", "b.mount"))


def test_a_disk_stays_listed_until_an_allowed_node_has_examined_the_new_units():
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
    monkeypatch.setattr(defining, "assessed", lambda *_: ANSWERS)
    admin = Admin(None, None)
    admin.add("db", TWO_DISKS)
    assert (stored.disks_to_fence, stored.terms.mode) == (("a.mount", "b.mount"), AUTOMATIC)

    stored = before = replace(stored, terms=replace(stored.terms, mode=UNFENCED))
    admin.add("db", TWO_DISKS)
    assert stored == before
    admin.add("db", replace(TWO_DISKS, prefer=(1,)), replaces=True)
    assert (stored.disks_to_fence, stored.terms.mode) == (("a.mount", "b.mount"), AUTOMATIC)


def test_a_pin_is_acknowledged_only_by_name_and_needs_no_report(monkeypatch):
    owner = OwnerRecord(Contender("", 1), Terms(), pinned_to=1, pinned_by=("a.service",))
    view = view_of(Definition(Resources(("a.service",))), owner=owner)
    written = {}
    monkeypatch.setattr(Access, "write", lambda _, decide, **options: written.update(decide(view)))
    Admin(None, None).acknowledge("db")
    assert not written
    Admin(None, None).acknowledge("db", ["unguarded:a.service"])
    assert written[f"{DEFINITIONS}/db"].acknowledged == ("unguarded:a.service",)

    written.clear()
    reporting_node = Mock(warnings=[Caveat("unguarded:a.service", "text")])
    service = Mock(nodes=[reporting_node], definition=view.service("db").definition)
    monkeypatch.setattr(type(view), "service", lambda *_: service)
    Admin(None, None).acknowledge("db")
    assert not written


def test_a_taken_address_is_acknowledged_by_name_although_its_owner_does_not_report_it(monkeypatch):
    view = view_of(Definition(Resources(addresses=("192.0.2.1/24",)), is_unchecked=True))
    written = {}
    monkeypatch.setattr(Access, "write", lambda _, decide, **options: written.update(decide(view)))
    Admin(None, None).acknowledge("db")
    assert not written
    with pytest.raises(Refused):
        Admin(None, None).acknowledge("db", ["address-taken:192.0.2.2"])
    Admin(None, None).acknowledge("db", ["address-taken:192.0.2.1"])
    assert written[f"{DEFINITIONS}/db"].acknowledged == ("address-taken:192.0.2.1",)
