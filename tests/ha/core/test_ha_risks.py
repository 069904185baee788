"""What a standby needs before it takes a service from a lost owner (OWN-14, OWN-22)."""

from itertools import combinations, permutations, product

import pytest
from test_ha_decisions import running

from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, FenceDevice, Policy, Resources
from totemd.ha.core.model.paths import FENCE_DEVICES, POLICY
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.node.runner import Runner
from totemd.ha.core.placing.risks import Machine, Proof, required_proof, why_unfenced
from totemd.ownership.rules import AUTOMATIC, MANUAL, Terms
from totemd.ownership.states import State

PLAIN = ManagedUnit("a.service")
DISK = ManagedUnit("a.mount", disk=True)
OTHER_DISK = ManagedUnit("b.mount", disk=True)
UNDONE = ManagedUnit("b.service", needs_stop_command=True)
ESCAPING = ManagedUnit("b.service", escapes=True, outside_work="it is started with su")
UNNAMED = ManagedUnit("b.service", escapes=True, may_return=True)
WATCHDOG = Terms(watchdog_s=5)


def defined(*units, **settings):
    return Definition(Resources(units or ("a.service",)), **settings)


@pytest.mark.parametrize(
    ("unit", "reason", "may_have_disk"),
    [
        (DISK, "a.mount has a disk", True),
        (UNDONE, "b.service is ended only by its stop command", True),
        (ESCAPING, "(it is started with su)", False),
        (ManagedUnit("b.service", escapes=True), "(another program runs its payload)", False),
        (ManagedUnit("ha-ocf@b.service"), "its agent", True),
        (ManagedUnit("ha-lvm@b.service"), "has a disk", True),
        (ManagedUnit("ha-qemu@b.service"), "is a guest", True),
        (ManagedUnit("ha-nspawn@b.service"), "is a guest", True),
    ],
)
def test_a_unit_that_outlasts_a_kill_needs_fencing_or_its_own_acceptance(unit, reason, may_have_disk):
    own = f"unfenced:{unit.name}" + "/outside-work" * unit.escapes + "/stop-command" * unit.needs_stop_command
    both = False, True
    for watchdog_s, accepted, fencing, has_device, is_virtual in product(
        (0, 5), (own, own.replace(unit.name, "a.service")), ("auto", "power", "none"), both, both
    ):
        definition = defined(terms=Terms(watchdog_s=watchdog_s), acknowledged=(accepted,), fencing=fencing)
        machine = Machine(has_device, is_virtual)
        is_paused_with_disk = is_virtual and may_have_disk
        if fencing == "power":
            expected = Proof.POWER_OFF
        elif watchdog_s and not is_paused_with_disk:
            expected = Proof.TIME
        elif has_device and fencing == "auto":
            expected = Proof.POWER_OFF
        else:
            expected = Proof.TIME if accepted == own else Proof.ADMINISTRATOR
        for units in permutations((PLAIN, unit)):
            assert required_proof(definition, units, machine) is expected
            text = why_unfenced("web", definition, units, machine)
            assert bool(text) == (expected is Proof.ADMINISTRATOR)
        if text:
            assert reason in text
            assert f"acknowledge web {own}`" in text
            assert "`totemctl fence set`" in text
            assert ("--watchdog" in text, "virtual machine" in text) == (not is_paused_with_disk, is_paused_with_disk)
            assert ("--fencing auto" in text) == (fencing == "none")


@pytest.mark.parametrize("machine", [Machine(), Machine(has_fence_device=True, is_virtual=True)])
def test_plain_units_are_taken_over_by_time(machine):
    units = PLAIN, ManagedUnit("tmp.mount"), ManagedUnit("ha-podman@b.service")
    assert required_proof(defined(), units, machine) is Proof.TIME
    assert required_proof(defined(fencing="power"), units, machine) is Proof.POWER_OFF


def test_fstab_is_advised_only_for_an_open_reason_that_it_can_end():
    def advises(unit, machine):
        return "/etc/fstab" in why_unfenced("web", defined(), [unit], machine)

    user = ManagedUnit("b.service", disk=True, used_mount="/srv", may_return=True)
    assert advises(user, Machine())
    assert not advises(user, Machine(has_fence_device=True))
    assert not advises(ManagedUnit("b.service", disk=True), Machine())
    assert not advises(DISK, Machine())


def test_a_template_counts_before_the_node_has_examined_it():
    assert required_proof(defined("a.service", "ha-drbd@r0.service"), (), Machine()) is Proof.ADMINISTRATOR


def test_a_virtual_hosts_watchdog_fences_containers_but_not_a_guest_of_libvirt_or_a_disk_beside_them():
    def proof(payloads, *units):
        return required_proof(defined(terms=WATCHDOG, payloads=payloads), units, Machine(True, True))

    assert proof(("docker:a", "compose:b"), ESCAPING) is Proof.TIME
    assert proof(("docker:a", "libvirt:b"), ESCAPING) is Proof.POWER_OFF
    assert proof(("libvirt:b",), ManagedUnit("ha-podman@c.service")) is Proof.TIME
    assert proof(("docker:a",), ESCAPING, DISK) is Proof.POWER_OFF


@pytest.mark.parametrize("settings", [{}, {"terms": WATCHDOG}, {"fencing": "power"}])
def test_no_fencing_helps_against_a_payload_without_a_name(settings):
    for units in permutations((DISK, UNNAMED)):
        assert required_proof(defined(**settings), units, Machine(True)) is Proof.ADMINISTRATOR_DESPITE_FENCING
        assert required_proof(defined(), units, Machine()) is Proof.ADMINISTRATOR_DESPITE_FENCING
    text = why_unfenced("web", defined(**settings), [UNNAMED], Machine(True))
    assert ("has no guard" in text, "--payload" in text, "fence set" in text) == (True, True, False)
    accepted = defined(acknowledged=("unfenced:b.service/engine",))
    assert required_proof(accepted, [UNNAMED], Machine()) is Proof.ADMINISTRATOR
    assert "fence set" in why_unfenced("web", accepted, [UNNAMED], Machine())
    assert required_proof(accepted, [UNNAMED], Machine(True)) is Proof.POWER_OFF


def test_the_printed_id_accepts_the_reasons_that_were_shown_and_no_later_one():
    fields = "may_return", "disk", "escapes", "needs_stop_command"
    subsets = [set(chosen) for size in range(1, 5) for chosen in combinations(fields, size)]

    def unit(reasons, name="b.service"):
        return ManagedUnit(name, **dict.fromkeys(reasons, True))

    for shown, later in product(subsets, subsets):
        printed = why_unfenced("web", defined(), [unit(shown)], Machine()).split()[-1].strip("`")
        accepted = defined(acknowledged=("unfenced:b.service", printed))
        assert (required_proof(accepted, [unit(later)], Machine()) is Proof.TIME) == (later <= shown)
        assert required_proof(accepted, [unit(later, "c.service")], Machine()) is not Proof.TIME


def test_an_accepted_agent_loses_its_takeover_when_it_uses_an_engine():
    accepted = defined(acknowledged=("unfenced:ha-ocf@b.service",))
    agent = ManagedUnit("ha-ocf@b.service", escapes=True, may_return=True)
    assert "unfenced:ha-ocf@b.service/engine/kind`" in why_unfenced("web", accepted, [agent], Machine())
    while_fenced = defined(acknowledged=("unfenced:ha-ocf@b.service/engine",))
    assert required_proof(while_fenced, [agent], Machine()) is Proof.ADMINISTRATOR


@pytest.mark.parametrize(
    ("unit", "covering"),
    [
        (ManagedUnit("b.service", disk=True), {"mount"}),
        (ManagedUnit("b.service", disk=True, escapes=True, may_return=True), set()),
        (UNDONE, {"stop-command", "escapes"}),
        (ESCAPING, {"outside-work", "escapes"}),
        (OTHER_DISK, {"mount"}),
        (ManagedUnit("ha-lvm@b.service", needs_stop_command=True), {"mount"}),
        (ManagedUnit("ha-qemu@b.service"), {"guest"}),
        (ManagedUnit("ha-ocf@b.service", escapes=True, needs_stop_command=True), {"escapes"}),
        (UNNAMED, {"escapes"}),
    ],
)
def test_an_acknowledgement_of_release_0_6_covers_only_its_unit_and_its_reason(unit, covering):
    for kind in ("mount", "stop-command", "escapes", "guest", "outside-work", "unguarded", "kill-mode"):
        accepted = defined(acknowledged=(f"{kind}:{unit.name}",))
        assert (required_proof(accepted, [unit], Machine()) is Proof.TIME) == (kind in covering)
        assert required_proof(accepted, [unit, DISK], Machine()) is not Proof.TIME
    fenced = defined(terms=WATCHDOG, acknowledged=("unguarded:b.service",))
    assert required_proof(fenced, [unit], Machine()) is Proof.TIME


def with_units(*units, **settings):
    cluster, owner = running(**settings)
    for node in cluster.nodes.values():
        node.units = (PLAIN, *units)
    assert cluster.run() == []
    return cluster, owner


@pytest.mark.parametrize(
    ("cure", "is_cured"),
    [
        ({}, False),
        ({"acknowledged": ("unfenced:a.mount",)}, False),
        ({"acknowledged": ("unfenced:b.mount",)}, False),
        ({"acknowledged": ("unfenced:a.mount", "unfenced:b.mount")}, True),
        ({"terms": WATCHDOG}, True),
    ],
)
def test_disks_that_are_found_later_end_the_takeover_until_each_is_fenced_or_accepted(cure, is_cured):
    cluster, _ = with_units(DISK, OTHER_DISK)
    cluster.change(**cure)
    assert cluster.run() == []
    assert (cluster.record.escapes, cluster.record.may_return) == (not is_cured, False)
    del cluster.nodes[1]
    assert cluster.run(1000) == ([2] if is_cured else [])


def test_only_a_virtual_owner_promises_no_takeover_despite_its_watchdog():
    cluster, _ = with_units(DISK, terms=WATCHDOG)
    virtual = cluster.nodes[2]
    virtual.runner = Runner(virtual.me, virtual, "first", is_virtual=True)
    cluster.run()
    assert cluster.record.terms.mode == AUTOMATIC
    assert [report.is_virtual for _, report in sorted(cluster.snapshot.reports.items())] == [False, True, False]
    cluster.change(request=1, target=2)
    assert cluster.run() == [2]
    del cluster.nodes[2]
    assert cluster.run(1000) == []


def test_an_unfenced_disk_moves_after_every_verified_stop():
    cluster, _ = with_units(DISK)
    cluster.change(request=1, target=3)
    assert cluster.run() == [3]
    cluster.nodes[3].runner.leave()
    assert cluster.run() == [1]
    cluster.put(POLICY, encode(Policy(drained=(1,))))
    assert cluster.run() == [2]
    assert cluster.record.terms.mode == MANUAL


def with_device(cluster):
    for node in cluster.nodes.values():
        node.call_agent = lambda *_: None
    cluster.put(f"{FENCE_DEVICES}/1", encode(FenceDevice("fence_test", 10)))
    cluster.run()


def test_the_removal_of_the_last_device_allows_no_takeover():
    cluster, _ = with_units(DISK)
    with_device(cluster)
    assert (cluster.record.power_fenced, cluster.record.escapes) == (True, False)
    assert [cluster.snapshot.fitness[nodeid]["web"].power_fenced for nodeid in (1, 2)] == [True, False]
    del cluster.files[f"{FENCE_DEVICES}/1"]
    cluster.run()
    del cluster.nodes[1]
    assert cluster.run(1000) == []


def test_a_new_disk_is_not_mounted_before_the_record_forbids_a_takeover():
    cluster, owner = running()
    put = cluster.put
    cluster.change(resources=Resources(("ha-lvm@a.service",)))
    cluster.put = lambda path, data, if_version: 0 if MANUAL.encode() in data else put(path, data, if_version)
    assert cluster.run(1) == []
    assert owner.state is State.STOPPED
    cluster.put = put
    assert cluster.run() == [1]


def test_a_disk_that_leaves_the_service_counts_until_it_is_unmounted():
    cluster, owner = with_units(DISK)
    owner.is_slow = True
    cluster.change(resources=Resources(("b.service",)))
    assert (cluster.run(), cluster.record.terms.mode) == ([], MANUAL)
    owner.units = ()
    owner.state = State.STOPPED
    assert (cluster.run(), cluster.record.terms.mode) == ([1], AUTOMATIC)


def test_a_new_runner_claims_what_is_still_active_under_the_stored_terms():
    cluster, owner = with_units(DISK)
    stored = cluster.record.terms
    owner.restart()
    owner.state = State.STRAY
    owner.is_slow = True
    cluster.change(terms=WATCHDOG)
    cluster.run(0.1, steps=1)
    assert (cluster.record.owner, cluster.record.terms) == (owner.me, stored)
