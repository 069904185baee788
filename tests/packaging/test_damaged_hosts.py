"""apt, dpkg and make on hosts where files of totemd are missing, or its directories are mounts and links."""

import re
from pathlib import Path

import pytest
from damage import DAMAGES, SHAPES, Layout
from debs import (
    APT_INSTALL,
    INSTALL,
    add_service_and_firewall,
    boot,
    boot_for_removal,
    has_table,
    heed_packages,
    make_install,
    put,
    ran,
)

from totemd import __version__
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.stack import proxmox

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not Path("/usr/bin/dpkg-deb").exists(), reason="needs dpkg"),
    pytest.mark.first,
]

NAMES = ("totemd", "totemd-corosync", "totemd-patroni")
RELEASES = ("previous", "present")
ROUNDS = [(release, damage) for release in RELEASES for damage in DAMAGES]
REINSTALL = (*APT_INSTALL, "--reinstall")
UNINSTALL = "/lab/source/packaging/uninstall"
# Compiling the byte code and reading Debian's lists would take most of each round.
SAVE_TIME = "rm -f /var/lib/apt/lists/*_Packages*; truncate --size=0 /usr/lib/python3.*/compileall.py"


def slowly(machine, *command):
    return machine.must(*command, timeout_s=200)


def damage_with(machine, damage):
    machine.must("sh", "-ec", DAMAGES[damage])


@pytest.fixture
def debs_of(packages, build_release):
    def debs_of(machine, release, names=NAMES):
        """Copy the packages of a release to the host, and return their paths there."""
        if release == "present":
            return [put(machine, packages[name]) for name in names]
        source = build_release(PREVIOUS_RELEASE)
        return [put(machine, package) for name in names for package in source.glob(f"build/{name}_*.deb")]

    return debs_of


def stand_in_for_patroni(machine):
    control = "Package: patroni\nVersion: 4\nArchitecture: all\nMaintainer: lab <a@b.invalid>\nDescription: none\n"
    (machine.out / "patroni/DEBIAN").mkdir(parents=True)
    (machine.out / "patroni/DEBIAN/control").write_text(control)
    ran("dpkg-deb", "--build", "--root-owner-group", machine.out / "patroni")
    return "/lab/out/patroni.deb"


def statuses(machine):
    return machine.run("dpkg-query", "--show", "--showformat=${db:Status-Status}\n", *NAMES)[1].split()


def test_the_rounds_give_every_directory_every_shape():
    assert len(ROUNDS) >= len(SHAPES)


@pytest.mark.parametrize(("release", "damage"), ROUNDS)
def test_damaged_packages_are_replaced_removed_and_purged(debs_of, room, release, damage):
    machine = boot(room, 1, 0)
    machine.must("sh", "-ec", SAVE_TIME)
    slowly(machine, *INSTALL, stand_in_for_patroni(machine), *debs_of(machine, release))
    layout = Layout(machine, ROUNDS.index((release, damage)))

    damage_with(machine, damage)
    slowly(machine, *REINSTALL, *debs_of(machine, "present"))
    assert statuses(machine) == ["installed"] * len(NAMES)
    assert machine.must("dpkg", "--verify", *NAMES) == ""
    assert __version__ in machine.must("totemctl", "--version")
    layout.check_kept()

    damage_with(machine, damage)
    slowly(machine, "apt-get", "remove", "--yes", *NAMES)
    layout.check_kept()
    layout.check_purged(slowly(machine, "apt-get", "purge", "--yes", "totemd"))
    assert not {"installed", "config-files", "half-installed", "half-configured"} & set(statuses(machine))
    assert "totemd" not in machine.must("apt-config", "dump")


@pytest.mark.parametrize("number", range(len(SHAPES)))
def test_make_installs_uninstalls_and_purges(room, number):
    machine = room.boot(1, 0)
    make_install(machine)
    layout = Layout(machine, number)
    damages = (
        "rm -r /opt/totemd",
        "rm -r /opt/totemd/system-python /usr/local/share/totemd /usr/local/lib/systemd",
        "mount -t tmpfs program /opt/totemd; mount -t tmpfs data /usr/local/share/totemd",
        "rm /usr/local/sbin/totem*",
    )
    damage = damages[number % len(damages)]
    machine.must("sh", "-ec", damage)
    make_install(machine)
    machine.must("/usr/local/sbin/totemctl", "--version")
    layout.check_kept()

    machine.must("sh", "-ec", damage)
    machine.must(UNINSTALL)
    assert machine.run("find", "/opt/totemd", "-mindepth", "1", "-printf", "left")[1].count("left") == 0
    layout.check_kept()
    layout.check_purged(machine.must(UNINSTALL, "--purge"))


def test_a_purge_without_a_mount_table_keeps_the_state(room):
    machine = room.boot(1, 0)
    machine.must("sh", "-ec", "rm /usr/local/sbin/totemd")
    layout = Layout(machine, 0)
    said = machine.must("unshare", "--mount", "sh", "-ec", f"mount -t tmpfs none /proc; {UNINSTALL} --purge")
    assert "/proc is not mounted" in said
    layout.check_kept()


@pytest.mark.parametrize("release", RELEASES)
def test_a_running_node_on_other_disks_is_repaired_and_purged(debs_of, room, release):
    machine = boot_for_removal(room)
    machine.must("sh", "-ec", f"{SAVE_TIME}; rm -r /lab/bin/totem* /usr/local/sbin/totem* /usr/local/lib/systemd")
    heed_packages(machine)
    mounted = ("/var/lib/totemd", "/var/lib/totemd-files", "/var/lib/totemd-services", "/var/lib/totemd-firewall")
    for place in mounted:
        machine.must("sh", "-ec", f"mount --mkdir -t tmpfs -o mode=755 disk {place}; mkdir -m 700 {place}/lost+found")
    slowly(machine, *INSTALL, *debs_of(machine, release, ["totemd"]))
    add_service_and_firewall(room)
    room.shell("hake", "echo kept >/etc/totemd/shared/file")
    (package,) = debs_of(machine, "present", ["totemd"])

    damage_with(machine, "no program")
    slowly(machine, *REINSTALL, package)
    room.shell("hake", "totemctl files wait")
    machine.wait_active("app")

    # The guards and the firewall outlast the removal of a broken package.
    damage_with(machine, "program on an absent disk")
    slowly(machine, "dpkg", "--remove", "totemd")
    room.shell("hake", "systemctl start app && nft flush ruleset")
    assert machine.property("app", "ActiveState") == "inactive"
    room.wait("the table is repaired", lambda: has_table(machine))
    assert "totemd-files" not in machine.run("findmnt", "/etc/totemd/shared")[1]
    slowly(machine, *INSTALL, package)
    assert room.shell("hake", "totemctl files wait >/dev/null 2>&1 && cat /etc/totemd/shared/file") == "kept\n"

    room.shell("hake", "mount --mkdir --bind /etc/totemd/shared /var/lib/totemd-services/shared")
    damage_with(machine, "no files")
    said = slowly(machine, "dpkg", "--purge", "totemd")
    assert "will not be loaded at the next boot" in said
    assert has_table(machine)
    said = room.shell("hake", re.search("^  (sh .*)", said, re.MULTILINE)[1])
    assert "/var/lib/totemd-services/shared" in said
    assert not has_table(machine)
    left = room.shell("hake", f"ls -A {' '.join(mounted)} | grep -v ^/").split()
    assert sorted(left) == ["lost+found"] * len(mounted) + ["shared"]
    assert machine.run("pgrep", "--full", "sbin/totemd")[1] == ""
    machine.must("test", "!", "-e", "/etc/totemd")


def refusal(machine, *command):
    """Check that the command fails, and leaves the daemon and the package as they are."""

    def state():
        return machine.property("totemd", "MainPID"), machine.must("dpkg-query", "-Wf${Version}", "totemd")

    before = state()
    status, text = machine.run(*command, timeout_s=200)
    assert status != 0, text
    assert state() == before, text
    return text


@pytest.mark.corosync
def test_a_missing_program_skips_no_check(debs_of, room):
    machine = boot(room, 1, 1, proxmox.UNITS)
    machine.must("sh", "-ec", SAVE_TIME)
    old, new = (debs_of(machine, release, ["totemd"])[0] for release in RELEASES)
    slowly(machine, *INSTALL, new)
    machine.must("systemctl", "enable", "--now", "totemd", "totemd-files")
    machine.must("systemctl", "start", *proxmox.MANAGERS)
    room.wait("the version is committed", machine.path("/var/lib/totemd/cluster_version").exists)
    damage_with(machine, "no program")

    by_apt = refusal(machine, "apt-get", "remove", "--yes", "totemd")
    assert "Removing totemd" not in by_apt
    for text in (by_apt, refusal(machine, "dpkg", "--remove", "totemd")):
        assert all(unit in text for unit in proxmox.MANAGERS), text
    assert "cannot go back" in refusal(machine, *APT_INSTALL, "--allow-downgrades", old)
    assert "the totemd package is installed" in refusal(machine, UNINSTALL, "--purge")
    assert "--reinstall" in refusal(machine, "dpkg-reconfigure", "totemd")


@pytest.mark.parametrize("release", RELEASES)
def test_a_daemon_that_cannot_start_is_repaired(debs_of, room, release):
    """Nobody can tell the cluster's versions then, which matters only if the release changes."""
    machine = boot(room, 1, 1)
    machine.must("sh", "-ec", SAVE_TIME)
    slowly(machine, *INSTALL, *debs_of(machine, release, ["totemd"]))
    damage_with(machine, "no program")
    machine.must("sh", "-ec", "rm -rf /run/totemd; systemctl enable totemd; systemctl start --no-block totemd")
    room.wait("it keeps restarting", lambda: machine.property("totemd", "NRestarts") != "0")

    reinstall = (*REINSTALL, *debs_of(machine, "present", ["totemd"]))
    if release == "previous":
        status, text = machine.run(*reinstall, timeout_s=200)
        assert status != 0
        room.shell(machine.name, re.search("^  (systemctl stop .*)", text, re.MULTILINE)[1])
        room.shell(machine.name, re.search("not running: (.*)", slowly(machine, *reinstall))[1])
    else:
        slowly(machine, *reinstall)
    machine.must("totemctl", "cluster", "wait-quorum", "--timeout", "20")
