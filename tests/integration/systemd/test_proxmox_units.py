"""Units that only want corosync.service, or are only ordered after it, as those of Proxmox VE are."""

import re
from pathlib import Path

import pytest
from test_service_replaces_corosync import is_totemd

from totemd_lab.booted import BootedCluster
from totemd_lab.stack.proxmox import MANAGERS, SAFE_START, SAFE_STOP, STORED_CONFIGURATION, UNITS, take_reports

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.corosync, pytest.mark.slow]

MANUAL = Path(__file__).parents[3] / "docs/migration.md"


@pytest.fixture
def room():
    with BootedCluster() as room:
        yield room


def boot(room, number, count, *enabled):
    corosync = {"corosync.service": Path("/lib/systemd/system/corosync.service").read_text()}
    machine = room.boot(number, count, UNITS | corosync, enabled)
    machine.must("mkdir", "-p", "/var/lib/totemd")
    return machine


def wait_for_managers(machine):
    for unit in MANAGERS:
        machine.wait_active(unit)


def follow_manual(room, machine, heading):
    section = MANUAL.read_text().partition(f"# {heading}\n")[2]
    room.shell(machine.name, "set -e\n" + section.split("```")[1], timeout_s=100)


def doctors_findings(machine):
    report = machine.run("totemctl", "doctor", "--seconds", "0", timeout_s=60)[1]
    return re.findall(r"^.*\n?.*replace-corosync.*$", report, re.MULTILINE)


@pytest.mark.parametrize("unit", ["totemd.service", "corosync.service"])
def test_the_managers_have_the_daemon_from_boot_to_poweroff(room, unit):
    machine = boot(room, 1, 1)
    if unit == "corosync.service":
        machine.must("totemctl", "replace-corosync")
    machine.must("systemctl", "enable", unit, *UNITS)
    machine.stop()
    machine.start()
    wait_for_managers(machine)
    assert is_totemd(machine, unit)
    room.poweroff({machine.name: 0})
    assert take_reports(machine) == SAFE_START + SAFE_STOP, machine.last_journal


def test_pvecm_creates_a_cluster(room):
    machine = boot(room, 1, 1)
    machine.must("mv", "/etc/corosync/corosync.conf", "/etc/new.conf")
    assert "/etc/corosync/corosync.conf" in machine.must("totemctl", "replace-corosync")
    machine.must("systemctl", "enable", "--now", "corosync.service", "pve-cluster.service")
    assert machine.property("corosync.service", "ActiveState") == "inactive"
    for command in ("systemctl status corosync", "totemctl why"):
        assert "/etc/corosync/corosync.conf" in machine.run(*command.split())[1]

    # pvecm's last step. pmxcfs writes the file only when it starts again.
    machine.must("mv", "/etc/new.conf", STORED_CONFIGURATION)
    machine.must("systemctl", "restart", "corosync", "pve-cluster")
    machine.wait_active("corosync.service")
    machine.must("totemctl", "cluster", "wait-quorum", "--timeout", "20")


def test_doctor_names_the_units_that_need_corosync_service(room):
    machines = [boot(room, number, 3, "totemd.service") for number in (1, 2, 3)]
    machine = machines[0]
    room.wait_formed(quorate=True)
    app = "[Unit]\n{}=corosync.service\n[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
    kinds = ("Wants", "Requires", "Requisite", "BindsTo", "PartOf")
    for kind in (*kinds, "After"):
        machine.write(f"/etc/systemd/system/{kind}.service", app.format(kind))
    machine.must("systemctl", "enable", "corosync.service", "After.service")
    assert doctors_findings(machine) == []

    machine.must("systemctl", "enable", *kinds)
    machine.must("systemctl", "start", *MANAGERS)
    (finding,) = doctors_findings(machine)
    assert set(re.findall(r"(\S+)\.service", finding)) == {*kinds, "pve-cluster", "corosync", "totemd"}
    machine.must(*re.search("`(totemctl .*?)`", finding)[1].split(), timeout_s=100)
    assert doctors_findings(machine) == []
    assert take_reports(machine) == SAFE_START + SAFE_STOP + SAFE_START


def test_the_manual_leads_to_totemd_and_back(room):
    machines = [boot(room, number, 3) for number in (1, 2, 3)]
    for machine in machines:
        machine.must("systemctl", "enable", "--now", "corosync.service", *UNITS)
        take_reports(machine)
    machine = machines[0]
    room.wait("corosync has all votes", lambda: re.search("Total votes: +3", machine.run("corosync-quorumtool")[1]))
    for heading in ("Switch each node", "Back to corosync"):
        follow_manual(room, machine, heading)
        assert is_totemd(machine, "corosync.service") == (heading == "Switch each node")
        assert take_reports(machine) == SAFE_STOP + SAFE_START


def test_a_switch_starts_again_what_stopped_with_the_daemon(room):
    machine = boot(room, 1, 1)
    restarted = {f"{kind}.service": f"{kind}=corosync.service" for kind in ("Requires", "Requisite", "BindsTo")}
    restarted[r"indirect\x2dpart.service"] = "PartOf=Requires.service"
    others = {
        "idle.service": "Requires=corosync.service",
        "resource.service": "Requires=corosync.service",
        "fencer.service": "PartOf=corosync.service\nRefuseManualStart=yes\nRefuseManualStop=yes",
    }
    for unit, settings in (restarted | others).items():
        text = f"[Unit]\n{settings}\nAfter=corosync.service\n[Service]\nExecStart=sleep infinity\n"
        machine.write(f"/etc/systemd/system/{unit}", text)
    machine.must("mkdir", "-p", "/run/systemd/system/resource.service.d")
    machine.write("/run/systemd/system/resource.service.d/50-pacemaker.conf", "[Service]\nRestart=no\n")
    machine.must("systemctl", "add-requires", "corosync.service", "fencer.service")
    machine.must("systemctl", "start", "corosync.service", "resource.service", *restarted)
    machine.must("systemd-run", "--property=Requires=corosync.service", "sleep", "infinity")
    for undo in ((), ("--undo",)):
        room.wait("the node is quorate", lambda: re.search("Quorate: +Yes", machine.run("corosync-quorumtool")[1]))
        machine.must("totemctl", "replace-corosync", "--now", "--force", *undo, timeout_s=100)
        active = {unit for unit in restarted | others if machine.property(unit, "ActiveState") == "active"}
        assert active == {*restarted, "fencer.service"}
