"""A minimal Debian 12 with the package takes the manual's upgrade to Debian 13. All of its packages may change."""

import hashlib
import re
import shutil

import pytest
from debs import APT_INSTALL, ROOT, put, ran

from totemd_lab.booted import NAMES, BootedCluster, Image
from totemd_lab.booted.image import is_debian12
from totemd_lab.judges.writes import lost_writes

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.slow,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(not is_debian12() or not shutil.which("mmdebstrap"), reason="needs Debian 12 and mmdebstrap"),
    pytest.mark.first,
]

APT_S = 600
SOFTWARE = "systemd,procps,iproute2,python3,openssl,fuse3,nftables,needrestart"
RENEWED = ("libc6", "systemd", "python3", "openssl", "apt", "dpkg", "needrestart")
DPKG_OPTIONS = (
    "force-unsafe-io",
    "force-confold",
    # The hosts share this machine's kernel, so they must not start what a real boot does.
    "path-exclude=*/systemd/system/*.wants/*",
)
PREPARE = """
if [ ! -e /etc/apt/apt.conf.d/lab ]; then
    rm -r /etc/tmpfiles.d/totemd.conf /usr/local/sbin/totem* /usr/local/lib/systemd
    echo "deb [trusted=yes] file:/lab/shared/bookworm ./" >/etc/apt/sources.list
    echo "APT::Get::Assume-Yes true; APT::Install-Recommends false;" >/etc/apt/apt.conf.d/lab
    echo "127.0.0.1 localhost $NAME" >/etc/hosts
    # Without an id, systemd would enable all units.
    tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
fi
rm -rf /lab/bin/totem* /lab/venv /usr/lib/libpython3*
umount --lazy /lab/python /lab/source /lab/installed /lab/packages
mount --bind -o ro /proc/sys /proc/sys
mount --make-rshared /
ln -s /proc/self/fd /dev/fd
SYSTEMD_UNIT_PATH=$SYSTEMD_UNIT_PATH:/usr/lib/systemd/system
"""
"""Takes the lab's totemd and Python away, and keeps packages from changing the kernel's settings."""
WRITER = """\
[Service]
ExecStart=sh -c 'while sleep 0.2; do read id </proc/sys/kernel/random/uuid; \\
    if totemctl files put /load/$$id /etc/hostname >/dev/null; then echo $$id; else echo failed; fi; done'
StandardOutput=append:/lab/out/written
StandardError=journal
"""
"""Starts a command for each write, and so also proves that the commands work at any moment."""
UNITS = ("totemd", "totemd-files", "totemd-files-mount", "totemd-services", "writer")
CLIENT = """
import sys
from totemd.client import blocking, open_files
with blocking.connect() as client, open_files() as files:
    assert client.status().quorate
    files.put("/by-python", b"%d.%d" % sys.version_info[:2])
"""


def make_repository(suite, directory):
    """Make a repository for apt of the fetched packages of a release."""
    ran(ROOT / "tests/lab/fetch-debs", f"system-{suite}")
    directory.mkdir(parents=True)
    with (directory / "Packages").open("w") as index:
        for number, fetched in enumerate((ROOT / f"build/debs/system-{suite}").iterdir()):
            file = fetched.copy(directory / f"{number}.deb")
            data = file.read_bytes()
            index.write(ran("dpkg-deb", "--field", file))
            index.write(f"Filename: ./{file.name}\nSize: {len(data)}\nSHA256: {hashlib.sha256(data).hexdigest()}\n\n")


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    work = tmp_path_factory.mktemp("debian")
    shared, root = work / "shared", work / "root"
    for suite in ("bookworm", "trixie"):
        make_repository(suite, shared / suite)
    # A mount namespace keeps the mounts of an interrupted run from outlasting it.
    bootstrap = ["unshare", "--mount", "--net", "mmdebstrap", "--mode=root", "--variant=apt", f"--include={SOFTWARE}"]
    bootstrap += [f"--dpkgopt={option}" for option in DPKG_OPTIONS]
    ran(*bootstrap, "", root, f"deb [trusted=yes] copy:{shared}/bookworm ./")
    yield Image(root=root, shared=shared, prepare=PREPARE)
    shutil.rmtree(work)


@pytest.fixture
def room(image):
    with BootedCluster(image=image) as room:
        yield room


def versions(machine, *names):
    return machine.must("dpkg-query", "--show", "--showformat=${db:Status-Status} ${Version}\n", *names).splitlines()


def upgrade_debian(room, machine):
    """Type the manual's commands, except for the reboot. Check that they replace the system and leave totemd."""
    section = (ROOT / "docs/upgrade.md").read_text().partition("## Upgrade to the next Debian release")[2]
    commands = re.search("```sh\n(.*?)\nreboot\n```", section, re.DOTALL)[1]
    system, totemd = versions(machine, *RENEWED), versions(machine, "totemd*")
    # Without a terminal, needrestart only lists. Many administrators let it restart.
    machine.write("/etc/needrestart/conf.d/automatic.conf", "$nrconf{restart} = 'a';\n")
    print(room.shell(machine.name, f"set -e; export DEBIAN_FRONTEND=noninteractive\n{commands}", timeout_s=APT_S))
    assert machine.must("cat", "/etc/debian_version").startswith("13.")
    assert all(old != new for old, new in zip(system, versions(machine, *RENEWED), strict=True))
    assert versions(machine, "totemd*") == totemd
    machine.must("env", "NEEDRESTART_SUSPEND=1", "apt-get", "autoremove", "--purge", timeout_s=APT_S)
    assert versions(machine, "totemd*") == totemd


def reboot(machine):
    machine.stop()
    machine.start()
    assert machine.must("systemctl", "show", "--value", "--property=Version").startswith("257")


def test_a_node_and_its_service_run_through_the_upgrade(packages, room):
    for number, name in enumerate(NAMES, 1):
        machine = room.boot(number, 0, {"writer.service": WRITER}, name=name)
        machine.add_fuse()
        assert room.shell(name, "find / -xdev -name '*python3.15*'; find /lab/*/ -name '*python3.15*'") == ""
        machine.must(*APT_INSTALL, put(machine, packages["totemd"]), timeout_s=APT_S)
    room.create_cluster(NAMES, failure_timeout_s=10)
    room.shell("hake", "totemctl files mkdir /load && totemctl service add writer --unit writer.service --prefer hake")
    hake = room.node("hake")

    def reports():
        return [line for host in room.nodes for file in host.out.glob("written") for line in file.read_text().split()]

    def wait_for_a_write():
        before = len(reports())
        room.wait("the service writes", lambda: len(reports()) > before)

    wait_for_a_write()
    pids = {unit: hake.property(unit, "MainPID") for unit in UNITS}
    assert "0" not in pids.values()
    ring, before = hake.view(), len(reports())

    upgrade_debian(room, hake)
    print(f"{len(reports()) - before} writes during the upgrade")
    assert len(reports()) > before + 10
    wait_for_a_write()
    assert {unit: hake.property(unit, "MainPID") for unit in UNITS} == pids
    assert hake.view() == ring
    assert "failed" not in reports()
    hake.must("/usr/bin/python3", "-c", CLIENT)
    assert room.shell("hake", "cat /etc/totemd/shared/by-python") == "3.13"
    # The old runner still works with the new systemd.
    room.shell("hake", "totemctl service move writer ling && totemctl service move writer hake")

    reboot(hake)
    room.wait_for_runner("hake")
    room.shell("hake", "totemctl service move writer hake")
    for unit in UNITS:
        hake.wait_active(unit)
    wait_for_a_write()
    room.shell("hake", "totemctl service stop writer")
    written = [line for line in reports() if line != "failed"]
    for name in NAMES:
        assert not list(lost_writes(name, written, room.shell(name, "totemctl files ls /load").split()))
    assert room.shell("hake", "systemctl list-units --failed --no-legend 'totemd*'") == ""


def test_totemd_stays_pacemakers_corosync(packages, room):
    machine = room.boot(1, 1)
    ours = [put(machine, packages[name]) for name in ("totemd", "totemd-corosync")]
    machine.must("apt-get", "update")
    machine.must(*APT_INSTALL, *ours, timeout_s=APT_S)
    machine.must(*APT_INSTALL, "corosync", "pacemaker", "pacemaker-cli-utils", timeout_s=APT_S)
    machine.must("systemctl", "enable", "--now", "corosync", "pacemaker")

    def wait_for_pacemaker():
        room.wait("pacemaker is online", lambda: "Online: [" in machine.run("crm_mon", "-1")[1], 90)
        daemon = machine.property("corosync", "MainPID")
        assert "totemd" in machine.must("cat", f"/proc/{daemon}/cmdline")
        return daemon

    daemon = wait_for_pacemaker()
    upgrade_debian(room, machine)
    # That is why the manual has the resources moved away.
    assert wait_for_pacemaker() != daemon
    reboot(machine)
    wait_for_pacemaker()
