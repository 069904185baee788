"""Which services may be taken over by time (OWN-14, OWN-22, OWN-28)."""

from itertools import product

import pytest
from test_ha_decisions import running

from totemd.documents import decode, encode
from totemd.ha.core.model.definitions import Definition, FenceDevice, Policy, Resources
from totemd.ha.core.model.paths import FENCE_DEVICES, POLICY
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.placing.risks import Risks, risks_on
from totemd.ownership.rules import AUTOMATIC, MANUAL, UNFENCED, Terms
from totemd.ownership.states import State

DISK = {"disks_to_fence": ("a.mount",), "terms": Terms(mode=UNFENCED)}
UNITS = Resources(("a.service",))


@pytest.mark.parametrize(
    ("kind", "unit"),
    [
        ("escapes", ManagedUnit("a", escapes=True)),
        ("escapes", ManagedUnit("ha-ocf@a.service")),
        ("mount", ManagedUnit("a.mount")),
        ("mount", ManagedUnit("ha-lvm@a.service", needs_stop_command=True)),
        ("stop-command", ManagedUnit("a", needs_stop_command=True)),
        *(("guest", ManagedUnit(f"ha-{kind}@a.service")) for kind in ("qemu", "nspawn", "podman")),
        ("harmless", ManagedUnit("a")),
        ("mount", None),
    ],
)
def test_the_risks_follow_from_the_settings_the_units_and_the_devices(kind, unit):
    is_listed = unit is None
    warning = f"{kind}:{'a' if is_listed else unit.name}"
    cases = product((0, 5), (warning, "mount:other"), ((), (1,), (2,), (1, 2)), ("auto", "power", "none"))
    for watchdog_s, accepted, stored, fencing in cases:
        settings = {"acknowledged": (accepted,), "disks_to_fence": ("a",) * is_listed, "fencing": fencing}
        definition = Definition(UNITS, Terms(watchdog_s=watchdog_s), **settings)
        risks = risks_on(1, definition, [] if is_listed else [unit], stored)
        devices = () if fencing == "none" else stored
        is_demanded = fencing == "power"
        if watchdog_s or kind == "harmless":
            assert risks == Risks(needs_power_off=is_demanded)
        elif accepted == warning:
            assert risks == Risks(needs_power_off=is_demanded or 1 in devices)
        else:
            assert risks == Risks(kind == "escapes", is_demanded or bool(devices), is_listed and 1 not in devices)
        assert risks.forbid_timed_takeover == (risks != Risks())


@pytest.mark.parametrize("cure", [{}, {"acknowledged": ("mount:a.mount",)}, {"terms": Terms(watchdog_s=5)}])
def test_a_disk_is_taken_over_only_if_it_is_fenced_or_accepted(cure):
    cluster, _ = running(**DISK)
    cluster.change(**cure)
    assert cluster.run() == []
    assert cluster.record.unfenced_disk == (not cure)
    del cluster.nodes[1]
    assert cluster.run(1000) == ([2] if cure else [])


def test_a_disk_that_the_definition_does_not_list_is_taken_over():
    cluster, owner = running()
    owner.units = (ManagedUnit("a.mount", disk=True),)
    cluster.run()
    del cluster.nodes[1]
    assert cluster.run(10) == [2]


def test_an_unfenced_disk_moves_after_every_verified_stop():
    cluster, _ = running(**DISK)
    cluster.change(request=1, target=3)
    assert cluster.run() == [3]
    cluster.nodes[3].runner.leave()
    assert cluster.run() == [1]
    cluster.put(POLICY, encode(Policy(drained=(1,))))
    assert cluster.run() == [2]
    assert cluster.record.terms.mode == MANUAL


def test_the_removal_of_the_last_device_allows_no_takeover():
    cluster, _ = running(disks_to_fence=("a.mount",))
    for node in cluster.nodes.values():
        node.call_agent = lambda *_: None
    cluster.put(f"{FENCE_DEVICES}/1", encode(FenceDevice("fence_test", 10)))
    cluster.run()
    assert (cluster.record.power_fenced, cluster.record.unfenced_disk) == (True, False)
    del cluster.files[f"{FENCE_DEVICES}/1"]
    cluster.run()
    del cluster.nodes[1]
    assert cluster.run(1000) == []


def test_a_new_disk_is_not_mounted_before_the_record_forbids_a_takeover():
    cluster, owner = running()
    put = cluster.put
    cluster.change(resources=Resources(("a.mount",)), **DISK)
    cluster.put = lambda path, data, if_version: 0 if MANUAL.encode() in data else put(path, data, if_version)
    assert cluster.run(1) == []
    assert owner.state is State.STOPPED
    cluster.put = put
    assert cluster.run() == [1]


def test_a_disk_that_leaves_the_service_counts_until_it_is_unmounted():
    cluster, owner = running(**DISK)
    owner.is_slow = True
    cluster.change(resources=Resources(("b.service",)), disks_to_fence=(), terms=Terms())
    assert (cluster.run(), cluster.record.terms.mode) == ([], MANUAL)
    owner.state = State.STOPPED
    assert (cluster.run(), cluster.record.terms.mode) == ([1], AUTOMATIC)


def test_only_a_service_with_a_disk_has_the_keys_for_fencing():
    assert b"fencing" not in encode(Definition(UNITS))
    assert b"disks_to_fence" not in encode(Definition(UNITS))
    assert decode(Definition, encode(Definition(UNITS, **DISK))) == Definition(UNITS, **DISK)


def test_a_new_runner_claims_what_is_still_active_under_the_stored_terms():
    cluster, owner = running(**DISK)
    stored = cluster.record.terms
    owner.restart()
    owner.state = State.STRAY
    owner.is_slow = True
    cluster.change(terms=Terms(watchdog_s=5))
    cluster.run(0.1, steps=1)
    assert (cluster.record.owner, cluster.record.terms) == (owner.me, stored)
