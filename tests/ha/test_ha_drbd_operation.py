"""DRBD in a host's shutdown, below LVM, after a restore, and while its service is removed."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from test_ha_drbd import CUT_OFF, DRBDADM, GENERATIONS, ME, STANDBY, Store, install_tools, peer_records

from totemd.admin.disasters import lost_disk, outcome, restore
from totemd.admin.files.tree_upload import without_runtime_state
from totemd.diagnosis.health import measure, service_checks
from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.files.core.entry import FILE
from totemd.ha import programs
from totemd.ha.admin.settings import applied
from totemd.ha.core.model.definitions import Policy
from totemd.ha.core.model.observation import CLEAR, Observation
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.reports import Listener, Mirror
from totemd.ha.definitions import Unsafe
from totemd.ha.runner.scope import Member, Scope
from totemd.ha.runner.units import Unit
from totemd.ha.runner.watches import drivers
from totemd.ha.runner.watches.drbd_watch import DrbdWatch
from totemd.ha.status import shown_conditions
from totemd.ha.storage import lvm
from totemd.ha.storage.drbd import commands, core, layout, watch
from totemd.ha.storage.drbd.ledger import DIRECTORY, Ledger
from totemd.ha.storage.drbd.resource import Resource
from totemd.ownership.states import State

UNITS = Path(__file__).parents[2] / "packaging/systemd"
OUTDATED = CUT_OFF.replace("UpToDate", "Outdated")
DRBD = "ha-drbd@r0.service"
LVM = "ha-lvm@mirror.service"


@pytest.fixture
def tools(tmp_path, monkeypatch):
    store = Store()
    monkeypatch.setattr("totemd.ha.storage.drbd.ledger.Files", lambda *_: store)
    return install_tools(tmp_path, monkeypatch)


def added(tools):
    """Return a new service's watch, and its first findings."""
    service = DrbdWatch(frozenset, print, print)
    service.follow([f"ha-drbd@{tools.name}.service"])
    return service, Observation(conditions=tuple(service._poll([tools.name])[0]))


def test_the_shutdown_unit_keeps_up_what_the_runner_and_the_templates_need():
    def after(path):
        return set(" ".join(re.findall(r"(?m)^After=(.*)", path.read_text())).split())

    kept = after(UNITS / "totemd-services-shutdown.service")
    assert "\nBefore=totemd-services-shutdown.service\n" in (UNITS / "drbd@.service.d/10-totemd.conf").read_text()
    for path in (UNITS / "totemd-services.service", *UNITS.glob("ha-*")):
        assert after(path) - {"drbd@%i.service"} <= kept, path.name


@pytest.mark.parametrize(
    ("alone", "disks", "bitmap", "lagging"),
    [
        ("a", "UpToDate/UpToDate", "", ""),
        ("a", "UpToDate/Outdated", "", "b"),
        ("b", "UpToDate/DUnknown", "", "a"),
        ("", "Outdated/DUnknown", "", "a"),
        ("", "UpToDate/Outdated", "B0", "b"),
        ("", "Consistent/DUnknown", "", ""),
    ],
)
def test_the_lagging_disk_is_known_with_or_without_a_record(alone, disks, bitmap, lagging):
    volume = core.Volume("", "Secondary", "Unknown", *disks.split("/"), generation=core.Generation("A0", bitmap))
    stored = core.Record(alone or "a", bool(alone), GENERATIONS)
    assert core.lagging_host(stored, core.Look("a", (volume,)), "b") == lagging


def test_health_names_the_disk_of_a_service_that_does_not_run(tools):
    tools.become(OUTDATED)
    node = SimpleNamespace(nodeid=1, conditions=shown_conditions(added(tools)[1].conditions, ()))
    definition = SimpleNamespace(maintenance=False)
    service = SimpleNamespace(name="data", definition=definition, state=State.WAITING, nodes=[node])
    finding = next(service_checks._risks(service, None, set()))
    assert finding.facts["text"].endswith(f"the disk of {ME} may lack writes")


def test_health_names_the_local_disk_without_a_report(tools):
    tools.become(OUTDATED)
    state = SimpleNamespace(store=True, services=None, services_error="", status=SimpleNamespace(nodeid=2))
    state.outdated_disks = measure._read_outdated_disks()
    findings = service_checks.failover_and_disks(state)
    assert [finding.facts["what"] for finding in findings] == ["/dev/drbd3", "/dev/drbd12"]


@pytest.mark.skipif(not DRBDADM, reason="needs drbd-utils")
@pytest.mark.parametrize(("written", "address"), [("127.0.0.1", "127.0.0.1"), ("ipv6 [::1]", "::1")])
def test_the_connection_is_read_with_drbdadm(tools, tmp_path, written, address):
    hosts = f"on {ME} {{ address {written}:7788; }} on ling {{ address {written}:7789; }}"
    body = f"device /dev/drbd3; disk /dev/null; meta-disk internal; {hosts}"
    tools.file = tmp_path / "drbd.conf"
    tools.file.write_text(f"global {{ usage-count no; }} resource r0 {{ {body} }}")
    mirror = layout.find_mirror("r0", layout.read_files())
    assert mirror == Mirror("r0", "ling", (Listener(address, 7788), Listener(address, 7789)))


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_disk_stays_current_over_a_restart_of_the_runner_but_not_while_no_service_has_it(tools, is_removed):
    peer_records(Ledger(tools.name), alone=False)
    tools.become(STANDBY)
    service, findings = added(tools)
    assert not findings.bar
    if is_removed:
        service.follow(())
    service._poll([])
    # A disk that was outdated meanwhile, and has met a diskless peer, looks the same.
    tools.become(CUT_OFF)
    bar = added(tools)[1].bar
    assert (bar is not None and "may be outdated" in bar.text) == is_removed


@pytest.mark.parametrize("is_restored", [False, True])
def test_neither_a_new_service_nor_a_restored_cluster_promotes_a_disk_that_was_cut_off(tools, is_restored):
    tools.become(STANDBY)
    added(tools)
    tools.become(CUT_OFF)
    if is_restored:
        assert without_runtime_state([SimpleNamespace(names=(tools.name,))], DIRECTORY) == []
    else:
        peer_records(Ledger(tools.name), alone=True)
    reason = "waits to be compared" if is_restored else "only the disk of peer"
    assert reason in added(tools)[1].bar.text
    with pytest.raises(OperatorError, match=reason):
        commands.main("start", tools.name)
    assert not tools.changes


@pytest.mark.parametrize(
    ("used", "duplicate", "complaint"),
    [
        ("/dev/drbd3", "", ""),
        ("/dev/drbd3", "/dev/vdb", '[ "r|^/dev/vdb$|" ]'),
        ("/dev/vdb", "", '[ "r|^/dev/vdb$|" ]'),
        ("/dev/vdc", "/dev/vdb", "at boot"),
        ("/dev/drbd3\n  /dev/vdc", "", "at boot"),
    ],
)
def test_lvm_must_find_its_group_only_through_drbd(tools, tmp_path, monkeypatch, used, duplicate, complaint):
    def run(words, _):
        if words[0] == "drbdsetup":
            return programs.Outcome(0, '    disk\t\t\t"/dev/vdb";\n    meta-disk\t\t\t"/dev/vdc";\n', "")
        warning = duplicate and f"  WARNING: Not using device {duplicate} for PV abc.\n"
        return programs.Outcome(0, f"  {used}\n" if "--options=pv_name" in words else "  1,,0,0,1\n", warning)

    (tmp_path / "block").mkdir()
    monkeypatch.setattr(lvm, "BLOCK", tmp_path / "block")
    monkeypatch.setattr(programs, "run", run)
    if complaint:
        with pytest.raises(Unsafe, match=re.escape(complaint)):
            lvm.review("mirror")
    else:
        lvm.review("mirror")


@pytest.mark.parametrize(
    ("order", "active", "is_unsafe", "counts"),
    [
        ([DRBD, LVM], [], False, False),
        ([DRBD, LVM], [], True, True),
        ([DRBD, LVM], [DRBD], False, True),
        (["ha-lvm@san.service", LVM], [], False, True),
        ([DRBD, "ha-drbd@r1.service"], [], False, True),
    ],
)
def test_a_secondary_need_not_see_the_group(monkeypatch, order, active, is_unsafe, counts):
    scope = Scope()
    scope.start_order = order
    for name in order:
        scope.members[name] = Member(Unit({"Id": name, "LoadState": "loaded", "FragmentPath": "/x"}), "")
    monkeypatch.setattr(drivers, "faults", lambda _: [(order[-1], drivers.Fault("", "not found", is_unsafe))])
    assert bool(drivers.reviewable_faults(scope, active)) == counts


COPYING = "SyncSource Secondary/Secondary UpToDate/Inconsistent r"
COPIED = "Connected Secondary/Secondary UpToDate/UpToDate r"


def restore_service(tools):
    definition = encode(applied({"units": (f"ha-drbd@{tools.name}.service",)}, None))
    item = SimpleNamespace(names=(*DEFINITIONS.split("/")[1:], "data"), kind=FILE, read=lambda: definition)
    restore._bar_drbd_disks([item], None)


@pytest.mark.parametrize("state", [COPYING, COPIED])
def test_after_a_restore_compared_disks_wait_for_the_administrator(tools, monkeypatch, state):
    """[DRBD-12]"""
    restore_service(tools)
    tools.become(CUT_OFF)
    watching = watch.ResourceWatch(tools.name, print)
    assert "waits to be compared" in watching.poll(0).bar.text
    tools.become(state)
    with monkeypatch.context() as patch:
        patch.setattr("totemd.ha.storage.drbd.ledger.may_span_recovery", lambda *_: True)
        with pytest.raises(OperatorError, match="the cluster was restored"):
            commands.main("start", tools.name)
    assert ("loses nothing" in watching.poll(1).warnings[0].text) == (state == COPIED)
    assert not tools.changes

    tools.become(COPIED)
    assert "unknown whether there are any" in str(lost_disk._loss(tools.name))
    commands.accept_loss(Resource(tools.name), watching.ledger)
    restore_service(tools)
    assert watching.poll(2) == CLEAR


@pytest.mark.parametrize("state", [COPYING, COPIED])
def test_a_first_service_starts_on_disks_with_earlier_resyncs(tools, state):
    tools.become(state)
    bitmap = 0x50 if state == COPYING else 0
    tools.outputs["get-gi"] = "".join(f"{uuid:016X}:" for uuid in (0xA0, bitmap, 0x70, 0xB0))
    assert not watch.ResourceWatch(tools.name, print).poll(0).bar


def test_a_restore_advises_to_connect_a_disk_that_waits_for_its_peer(tools):
    tools.become(CUT_OFF)
    fitness = SimpleNamespace(conditions=watch.ResourceWatch(tools.name, print).poll(0).conditions, check_fails=False)
    view = SimpleNamespace(ring=SimpleNamespace(nodeid=1), present=True, snapshot=SimpleNamespace(policy=Policy()))
    view.placement = lambda _name: SimpleNamespace(sightings=SimpleNamespace(fitness={1: fitness}))
    service = SimpleNamespace(name="data", definition=applied({"units": (DRBD,)}, None), waits_for=())
    [step] = outcome._steps(view, service)
    assert step.startswith("let DRBD connect")
    assert "`totemctl service accept-data-loss data`" in step
