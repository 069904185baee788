"""With Debian's units, corosync.service either never runs next to totemd.service or runs totemd itself."""

import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from totemd_lab.booted import BootedCluster, BootedNode
from totemd_lab.stack import sbd
from totemd_lab.stack.device import device_section
from totemd_lab.stack.pacemaker import INSTALLED
from totemd_lab.waiting import wait_until

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.corosync,
    pytest.mark.slow,
    pytest.mark.skipif(not INSTALLED, reason="needs Debian's pacemaker and pacemaker-cli-utils"),
]

DEBIAN = (
    "corosync.service",
    "pacemaker.service",
    "corosync-notifyd.service",
    "corosync-qdevice.service",
    "corosync-qnetd.service",
    "ssh.service",
    "csync2.socket",
    "csync2@.service",
)

GUEST = """\
[Unit]
Requires=totemd-quorum.target
After=totemd-quorum.target

[Service]
ExecStart=sleep infinity

[Install]
WantedBy=totemd-quorum.target
"""

RESOURCE = """\
<primitive id="ip" class="ocf" provider="pacemaker" type="Dummy">
<operations><op id="look" name="monitor" interval="10s"/></operations></primitive>"""

NO_REBOOT = """\
[Service]
ProtectKernelTunables=yes
ExecStart=
ExecStart=/bin/sh /lab/out/{script}
"""

OPTIONS = {"stonith-enabled": "false", "no-quorum-policy": "ignore", "dc-deadtime": "2s"}


@pytest.fixture
def room() -> Iterator[BootedCluster]:
    with BootedCluster() as room:
        yield room


def boot(room: BootedCluster, number: int, count: int, *enabled: str, quorum: str = "") -> BootedNode:
    """Boot a host that also has Debian's packages installed."""
    installed = [path for name in DEBIAN if (path := Path("/lib/systemd/system", name)).exists()]
    units = {path.name: path.read_text() for path in installed} | {"guest.service": GUEST}
    machine = room.boot(number, count, units, enabled, quorum)
    # This file prevents packages from starting services.
    machine.must("rm", "-f", "/usr/sbin/policy-rc.d")
    return machine


def running(machine: BootedNode, unit: str) -> tuple[str, str]:
    """The command line and the process id of a unit; ("", "0") if it does not run."""
    pid = machine.property(unit, "MainPID")
    return ("" if pid == "0" else machine.run("cat", f"/proc/{pid}/cmdline")[1].replace("\0", " ")), pid


def is_totemd(machine: BootedNode, unit: str) -> bool:
    return "totemd.cli.daemon" in running(machine, unit)[0]


def install_package(machine: BootedNode) -> None:
    """Treat corosync.service as an upgrade and a fresh installation of its package would."""
    # The package's scripts enable and restart the unit.
    machine.must("dpkg-reconfigure", "--frontend=noninteractive", "corosync")
    assert machine.systemctl("is-enabled", "corosync.service")[1] == "enabled\n"
    machine.run("deb-systemd-invoke", "start", "corosync.service", timeout_s=60)


@pytest.mark.debian13
def test_nothing_starts_corosync_beside_totemd(room: BootedCluster) -> None:
    machine = boot(room, 1, 1, "totemd.service")
    machine.wait_active("totemd.service")
    before = running(machine, "totemd.service")
    assert is_totemd(machine, "totemd.service")
    install_package(machine)
    assert machine.systemctl("start", "pacemaker.service")[0] != 0
    machine.must("systemctl", "enable", "pacemaker.service")
    doctor = machine.run("totemctl", "doctor", "--seconds", "1", timeout_s=60)[1]
    assert "needed by pacemaker.service" in doctor, doctor
    assert running(machine, "totemd.service") == before
    assert running(machine, "corosync.service") == ("", "0")
    # corosync is also refused while totemd is stopped but enabled, since totemd returns at the next boot.
    machine.must("systemctl", "stop", "totemd.service")
    assert machine.systemctl("start", "corosync.service")[0] != 0
    # Disabling totemd selects corosync, and totemd then does not displace it.
    machine.must("systemctl", "disable", "totemd.service")
    machine.must("systemctl", "start", "corosync.service")
    corosync = running(machine, "corosync.service")
    assert corosync[0].startswith("/usr/sbin/corosync ")
    machine.systemctl("--no-block", "start", "totemd.service")
    assert wait_until(lambda: machine.property("totemd.service", "NRestarts") != "0", 20), machine.journal()
    assert running(machine, "corosync.service") == corosync


def test_a_unit_alias_does_not_start_a_second_daemon(room: BootedCluster) -> None:
    machine = boot(room, 1, 1, "totemd.service")
    machine.wait_active("totemd.service")
    # When two units merge, systemd may keep the state of either, so both must be in the same state.
    machine.must("systemctl", "stop", "totemd.service")
    machine.must("ln", "-s", "/usr/local/lib/systemd/system/totemd.service", "/etc/systemd/system/corosync.service")
    machine.must("systemctl", "daemon-reload")
    for verb in ("start", "restart"):
        machine.must("systemctl", verb, "corosync.service")
        assert is_totemd(machine, "totemd.service")
    assert running(machine, "totemd.service") == running(machine, "corosync.service")
    # The permanent unit replaces the alias.
    machine.must("systemctl", "stop", "totemd.service")
    machine.must("totemctl", "replace-corosync")
    machine.must("systemctl", "disable", "corosync.service")
    machine.must("systemctl", "start", "corosync.service")
    assert is_totemd(machine, "corosync.service")
    # The package's removal scripts stop the service and start nothing.
    machine.must("dpkg", "--remove", "--force-depends", "corosync")
    assert running(machine, "corosync.service") == ("", "0")
    machine.must("systemctl", "start", "corosync.service")
    assert is_totemd(machine, "corosync.service")


@pytest.mark.debian13
def test_totemd_runs_as_corosync_service(room: BootedCluster) -> None:
    """Uses the same commands as pcs, an administrator and the package's scripts."""
    machine = boot(room, 1, 1, "totemd.service", "guest.service")
    machine.wait_active("totemd.service")
    status, text = machine.run("totemctl", "replace-corosync")
    assert status == 1
    assert "systemctl stop totemd.service" in text
    machine.must("systemctl", "stop", "totemd.service", "guest.service", "totemd-quorum.target")
    own = "/etc/systemd/system/corosync.service"
    machine.must("cp", "/lib/systemd/system/corosync.service", own)
    assert f"{own} is a custom unit" in machine.run("totemctl", "replace-corosync")[1]
    machine.must("rm", own)
    machine.must("totemctl", "replace-corosync")
    # The unit stays enabled, and units that wait for quorum still work with it.
    assert machine.must("systemctl", "is-enabled", "corosync.service") == "enabled\n"
    machine.must("systemctl", "stop", "totemd-quorum.service")
    machine.must("systemctl", "start", "corosync.service")
    assert is_totemd(machine, "corosync.service")
    machine.wait_active("guest.service")
    before = running(machine, "corosync.service")
    install_package(machine)
    assert is_totemd(machine, "corosync.service"), machine.journal()
    assert running(machine, "corosync.service") != before, "the scripts have restarted nothing"
    for words in (["disable"], ["enable"], ["disable", "--now"], ["enable", "--now"], ["restart"], ["reload"]):
        machine.must("systemctl", *words, "corosync.service")
        assert is_totemd(machine, "corosync.service") == (words != ["disable", "--now"])
    # After a crash it stays down, as corosync does, and leftover state does not prevent a start.
    killed = running(machine, "corosync.service")
    machine.must("kill", "-KILL", killed[1])
    assert wait_until(lambda: machine.property("corosync.service", "ActiveState") == "failed", 20), machine.journal()
    machine.must("systemctl", "start", "corosync.service")
    machine.must("systemctl", "start", "corosync-notifyd.service")
    assert machine.systemctl("start", "totemd.service")[0] != 0
    # Repeating the command, as for an update, does not stop the daemon.
    before = running(machine, "corosync.service")
    machine.must("totemctl", "replace-corosync")
    assert running(machine, "corosync.service") == before
    assert machine.run("totemctl", "replace-corosync", "--undo")[0] == 1
    machine.must("systemctl", "stop", "corosync.service")
    assert running(machine, "corosync-notifyd.service") == ("", "0")
    machine.must("totemctl", "replace-corosync", "--undo")
    assert machine.run("systemctl", "is-enabled", "corosync.service")[1] == "disabled\n"
    # State files written by root do not prevent the start.
    machine.must("systemctl", "enable", "--now", "totemd.service")
    machine.wait_active("totemd.service")


@pytest.mark.qdevice
def test_the_quorum_device_starts_and_stops_with_totemd(room: BootedCluster) -> None:
    device = device_section("127.0.0.1", net_tls="off")
    machine = boot(room, 1, 1, quorum=f"quorum {{\n{device}}}\n")
    machine.must("sh", "-c", "echo 'COROSYNC_QNETD_OPTIONS=\"-s off\"' >/etc/default/corosync-qnetd")
    machine.must("systemctl", "start", "corosync-qnetd.service")
    machine.must("totemctl", "replace-corosync")

    def votes() -> bool:
        text = machine.run("corosync-quorumtool", "-s")[1]
        return re.search(r"Total votes: +2\n.*A,V,NMW n1.*Qdevice", text, re.S) is not None

    # This starts the daemon as a dependency.
    machine.must("systemctl", "start", "corosync-qdevice.service")
    assert is_totemd(machine, "corosync.service")
    assert wait_until(votes, 30, 0.5), machine.journal()
    before = running(machine, "corosync-qdevice.service")
    machine.must("systemctl", "restart", "corosync.service")
    assert is_totemd(machine, "corosync.service")
    assert running(machine, "corosync-qdevice.service") not in (before, ("", "0"))
    assert wait_until(votes, 30, 0.5), machine.journal()
    machine.must("systemctl", "stop", "corosync.service")
    assert running(machine, "corosync-qdevice.service") == ("", "0")


@pytest.mark.debian13
def test_pacemaker_moves_a_resource(room: BootedCluster) -> None:
    machines = [boot(room, number, 2) for number in (1, 2)]
    for machine in machines:
        machine.must("totemctl", "replace-corosync")
        # This starts the daemon as a dependency.
        machine.must("systemctl", "start", "pacemaker.service")
        assert is_totemd(machine, "corosync.service")
    one = machines[0]
    formed = wait_until(lambda: "Online: [ n1 n2 ]" in one.run("crm_mon", "-1")[1], 90, 0.5)
    assert formed, one.run("crm_mon", "-1")[1] + one.journal()
    # crm_report detects the cluster type this way. The daemon's name must not appear in the command's arguments.
    one.must("sh", "-c", r"printf '. /usr/share/pacemaker/report.common\nget_cluster_type\n' > /run/look")
    assert one.must("bash", "/run/look").splitlines()[-1] == "corosync"
    for name, value in OPTIONS.items():
        one.must("crm_attribute", f"--name={name}", f"--update={value}")
    one.must("cibadmin", "--create", "--scope=resources", f"--xml-text={RESOURCE}")
    assert wait_until(lambda: place_of_resource(one) is not None, 60, 0.5), one.run("crm_mon", "-1")[1]
    there = place_of_resource(one)
    stopped, stays = machines if there == "n1" else reversed(machines)
    stopped.must("systemctl", "stop", "corosync.service")
    # pacemaker was stopped too, before the daemon.
    assert running(stopped, "pacemaker.service") == ("", "0")
    assert wait_until(lambda: place_of_resource(stays) not in (None, there), 60, 0.5), stays.run("crm_mon", "-1")[1]


def enable_sbd(machine: BootedNode) -> sbd.Watchdog:
    """Install sbd with Debian's unit, and keep it and pacemaker from rebooting this host."""
    sbd.unpack()
    shutil.copytree(sbd.UNPACKED, machine.out / "sbd")
    watchdog = sbd.Watchdog(machine.out / "watchdog")
    (machine.out / "default").write_text("".join(f"{name}={value}\n" for name, value in sbd.ENVIRONMENT.items()))
    steps = ["cp sbd/* /usr/sbin", "cp sbd/sbd.service /lab/units", "cp default /etc/default/sbd"]
    for name, command in {"sbd": sbd.watch_command(Path("/lab/out/watchdog")), "pacemaker": ["pacemakerd"]}.items():
        (machine.out / f"{name}.sh").write_text(f"exec {shlex.join([*sbd.NO_REBOOT, *command])}\n")
        (machine.out / f"{name}.conf").write_text(NO_REBOOT.format(script=f"{name}.sh"))
        steps.append(f"install -D -m 644 {name}.conf /lab/units/{name}.service.d/lab.conf")
    machine.must("sh", "-ec", "; ".join(["cd /lab/out", *steps]))
    machine.must("systemctl", "enable", "sbd.service")
    return watchdog


def test_a_crash_does_not_disarm_the_watchdog(room: BootedCluster) -> None:
    """sbd is PartOf=corosync.service. If restarted with it, sbd forgets that the node had quorum and never fences."""
    machine = boot(room, 1, 2)
    watchdog = enable_sbd(machine)
    machine.must("totemctl", "replace-corosync")
    machine.must("systemctl", "start", "pacemaker.service")
    # The daemon forgets this when it crashes: from then on the node is in a minority.
    machine.must("corosync-quorumtool", "-e", "1")
    assert wait_until(lambda: machine.run("crm_attribute", "-n", "dc-deadtime", "-v", "2s")[0] == 0, 30, 0.5)
    assert wait_until(lambda: "partition with quorum" in machine.run("crm_mon", "-1")[1], 60, 0.5), machine.journal()
    fed = watchdog.feeds
    assert wait_until(lambda: watchdog.feeds > fed + 10, 20), machine.journal()
    before = running(machine, "sbd.service")
    machine.must("kill", "-KILL", running(machine, "corosync.service")[1])
    assert wait_until(lambda: watchdog.expired() or watchdog.was_disarmed(), 20), machine.journal()
    assert not watchdog.was_disarmed(), machine.journal()
    assert running(machine, "sbd.service") == before


def place_of_resource(machine: BootedNode) -> str | None:
    """Return the node that runs the resource, according to this host's pacemaker."""
    found = re.search(r"\* ip\s.*Started (\w+)", machine.run("crm_mon", "-1")[1])
    return found[1] if found else None
