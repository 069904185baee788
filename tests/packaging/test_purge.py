"""A purge keeps what a cluster may still need of a host, and deletes all of a host that has left."""

import re
from pathlib import Path

import pytest
from debs import INSTALL, ONLY_PACKAGES, has_table, put

from totemd_lab.booted import NAMES, BootedCluster, Image
from totemd_lab.released import PREVIOUS_RELEASE

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not Path("/usr/bin/dpkg-deb").exists(), reason="needs dpkg"),
    pytest.mark.first,
]

APP = "[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
UNITS = {name: Path("/lib/systemd/system", name) for name in ("nftables.service", "network-pre.target")}
OWNERS = "stat --format '%U:%G %a %n' /etc/corosync /etc/corosync/*"
TRACES = "find /etc /usr/lib/systemd /var/lib /var/log -maxdepth 4 -name '*totem[dc]*'"


@pytest.fixture
def room():
    with BootedCluster(image=Image(prepare=ONLY_PACKAGES)) as room:
        yield room


def boot_with(room, package, names=NAMES, listed=0):
    """Boot hosts that have the package. With `listed`, their corosync.conf is that of a ring configured by hand."""
    units = {name: file.read_text() for name, file in UNITS.items()} | {"app.service": APP}
    for number, name in enumerate(names, 1):
        machine = room.boot(number, listed, units, name=name)
        machine.add_fuse()
        machine.must(*INSTALL, put(machine, package))


def purge(machine):
    """Purge the package. Return the commands that it names for deleting what it has kept."""
    return re.findall("^  (sh .*)", machine.must("apt-get", "purge", "--yes", "totemd"), re.MULTILINE)


def test_a_member_resumes_after_a_purge(packages, room):
    boot_with(room, packages["totemd"])
    room.create_cluster(NAMES, failure_timeout_s=5)
    room.shell("hake", "totemctl files put /kept -", "written before")
    room.shell("hake", "totemctl service add app --unit app.service --prefer tope")
    room.shell("hake", "totemctl firewall set /lab/source/examples/firewall/web.nft")
    room.shell("hake", "totemctl firewall enable --timeout 60")
    hake, ling, tope = room.nodes
    tope.wait_active("app")
    room.shell("tope", "systemctl enable app")
    identity = f"cat /var/lib/totemd/identity && {OWNERS}"
    before = room.shell("tope", identity)

    tope.must("apt-get", "remove", "--yes", "totemd")
    said = tope.must("apt-get", "purge", "--yes", "~c ~ntotemd")
    assert room.shell("tope", identity) == before
    (finish,) = re.findall("^  (sh .*)", said, re.MULTILINE)
    room.wait(
        "the service has moved", lambda: "active" in {host.property("app", "ActiveState") for host in (hake, ling)}
    )
    tope.stop()
    tope.start()
    tope.wait_active("multi-user.target")
    room.shell("tope", "systemctl start app")
    assert tope.property("app", "ActiveState") == "inactive"
    assert has_table(tope)

    script = room.shell("tope", finish.replace("sh ", "cat ", 1))
    # Without ling, the cluster has quorum and writable files only if tope is its old self.
    ling.stop()
    assert "started what the removal had stopped" in tope.must(*INSTALL, put(tope, packages["totemd"]))
    room.wait_for_runner("tope", ["hake", "tope"])
    assert room.shell("tope", "totemctl files mkdir /later >&2 && cat /etc/totemd/shared/kept").startswith(
        "written before"
    )
    room.shell("tope", "totemctl service move app tope")
    tope.wait_active("app")
    assert "installed again" in room.shell("tope", "! sh", script)
    assert room.shell("tope", identity) == before

    # A node that is removed in its absence cannot know that.
    ling.start()
    room.wait_for_runner("ling")
    assert purge(tope) == [finish]
    room.shell("hake", "totemctl node remove tope")
    room.shell("tope", f"systemctl disable app && {finish}")
    assert room.shell("tope", TRACES) == ""
    assert not has_table(tope)
    room.shell("tope", "systemctl start app")
    tope.wait_active("app")


@pytest.mark.parametrize("release", ["previous", "present"])
def test_a_host_that_has_left_is_purged_completely(packages, build_release, room, release):
    package = packages["totemd"]
    if release == "previous":
        (package,) = build_release(PREVIOUS_RELEASE).glob("build/totemd_*.deb")
    names = (*NAMES, "pike")
    boot_with(room, package, names)
    room.create_cluster(names, failure_timeout_s=5)
    room.shell("pike", "totemctl cluster leave")
    room.shell("hake", "totemctl node remove --force tope")
    room.shell("ling", "systemctl stop totemd && totemctl cluster separate --yes")
    for machine in room.nodes:
        if release == "previous":
            machine.must("systemctl", "stop", "totemd", "totemd-files")
            machine.must(*INSTALL, put(machine, packages["totemd"]))
        is_member = machine.name == "hake"
        assert bool(purge(machine)) == is_member, machine.name
        assert bool(room.shell(machine.name, TRACES)) == is_member, machine.name


def test_a_witness_resumes_after_a_purge(packages, room):
    boot_with(room, packages["totemd"])
    room.create_cluster(NAMES[:2], failure_timeout_s=5)
    room.add_witness("tope", via="hake")
    room.wait_for_witness("hake")
    hake, _, tope = room.nodes

    assert purge(tope)
    room.wait("the witness is missed", lambda: hake.status()["witness"]["state"] != "ready")
    tope.must(*INSTALL, put(tope, packages["totemd"]))
    room.wait_for_witness("hake")

    room.shell("hake", "totemctl cluster witness remove")
    room.wait("the witness forgets", lambda: not tope.run("totemctl", "witness", "forget", "sea", "--yes")[0])
    assert not purge(tope)
    assert room.shell("tope", TRACES) == ""


def test_a_node_of_a_ring_configured_by_hand_is_kept_until_it_is_separated(packages, room):
    boot_with(room, packages["totemd"], ["hake"], listed=1)
    (hake,) = room.nodes
    room.shell("hake", "systemctl enable --now totemd totemd-files && totemctl files wait --no-mount")
    room.shell("hake", "totemctl files put /kept -", "written before")

    assert purge(hake)
    hake.must(*INSTALL, put(hake, packages["totemd"]))
    room.shell("hake", "totemctl files wait --no-mount")
    assert room.shell("hake", "totemctl files get /kept") == "written before"

    room.shell("hake", "systemctl stop totemd && totemctl cluster separate --yes")
    assert not purge(hake)
    assert room.shell("hake", TRACES) == ""
