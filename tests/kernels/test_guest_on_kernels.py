"""The guest of docs/virtual-machines.md moves live between two servers with their own kernels, on NFS and on DRBD."""

import os
import re
import time
from dataclasses import replace

import pytest

from totemd_lab import guest
from totemd_lab.booted import ROOT
from totemd_lab.console import Step, blocks, steps
from totemd_lab.kernels.storage import PATIENCE_S, Service, recipe

pytestmark = [pytest.mark.kernels, pytest.mark.root, pytest.mark.systemd, pytest.mark.alone, pytest.mark.timeout(1800)]

PAGE = ROOT / "docs/virtual-machines.md"
ADD_BRIDGE = "modprobe tun && { ip link show br0 || ip link add br0 up type bridge; }"
EXPORT = """\
mkdir /srv/export
echo '/srv/export *(rw,sync,fsid=0,no_root_squash,no_subtree_check)' >>/etc/exports
systemctl start nfs-server.service
"""


def adapted(step):
    """The servers have QEMU already, little memory, and no mount of the shared files. The third host is a witness."""
    command = re.sub(r"^apt(-get)? install.*", ADD_BRIDGE, step.command)
    command = command.replace("cat > /etc/totemd/shared", "totemctl files put ")
    # By default, the emulation would reserve 1 GiB.
    command = re.sub(r"-m \S+", guest.memory_option(16), command).replace("-accel tcg", "-accel tcg,tb-size=16")
    return replace(step, host=step.host.replace("all", "both"), command=f"cd /lab/shared && {command}")


def build_disk(cluster):
    # Emulated twice, a guest at its usual pace fills the server's CPU.
    guest.build_disk(cluster.shared / "vm1.raw", dirty_mib_per_s=0.02, ticks_per_s=19)


def counted_on(cluster, node, directory="/srv/data"):
    """Wait for several new steps of the guest, and return all of its reports."""

    def reports():
        time.sleep(1)
        return guest.parse_reports(node.must("cat", f"{directory}/vm1.log"))

    before = len(reports())
    cluster.wait(f"the guest counts on {node.name}", lambda: len(reports()) > before + 10, PATIENCE_S)
    return reports()


def drbd_changes(cluster, node, since):
    """Return each change of a role or of the connection in a kernel's log, and the uptime at which it came."""
    changes = []
    for line in cluster.timeline.find(node.name, "log", r"^[0-7],.*drbd", since):
        uptime_s = int(line.text.split(",")[2]) / 1e6
        changes += [(change, uptime_s) for change in re.findall(r"(?:role|peer|conn)\(.*?\)", line.text)]
    return changes


def qemu_started_at(cluster, node):
    """Return the uptime at which the guest's QEMU began."""
    ticks = cluster.shell(node.name, "cut -d ' ' -f 22 /proc/$(cat /run/ha-qemu/vm1/pid)/stat")
    return int(ticks) / os.sysconf("SC_CLK_TCK")


def test_a_guest_moves_live_on_nfs_and_back(cluster):
    """Each server has its own cache of the image, and the NFS server holds QEMU's locks."""
    first, second = cluster.servers
    storage = cluster.add_host(4, "pike")
    storage.start()
    cluster.shell("pike", EXPORT, timeout_s=2 * PATIENCE_S)
    for node in cluster.servers:
        mount = f"mkdir /srv/guests && mount -t nfs4 -o hard {storage.address}:/ /srv/guests"
        cluster.shell(node.name, mount, timeout_s=PATIENCE_S)
    build_disk(cluster)
    cluster.type(map(adapted, steps(PAGE, "Set up a guest")), Step.abridges, timeout_s=2 * PATIENCE_S)
    reports = counted_on(cluster, first, "/srv/guests")

    for commands, target in zip(blocks(PAGE, "Move it"), (second, first), strict=True):
        Service(cluster, "vm1").wait_for_status(cluster.peer(target), f"On {target.name}: +ready")
        outputs = cluster.type(commands, timeout_s=PATIENCE_S)
        print(*outputs)
        before = reports
        reports = counted_on(cluster, target, "/srv/guests")
        assert reports[: len(before)] == before
        # The guest also reads back what it has written, and would report a difference.
        assert reports[1:] == [("count", 1, step) for step in range(len(reports) - 1)]

    cluster.shell(first.name, "totemctl service remove vm1", timeout_s=PATIENCE_S)
    for node in cluster.servers:
        # A trial may still have the image open.
        cluster.shell(node.name, "until umount /srv/guests; do sleep 2; done", timeout_s=PATIENCE_S)
    cluster.power_off(storage)


def test_a_guest_moves_live_with_one_primary(cluster):
    source, target = cluster.servers
    build_disk(cluster)
    setup, move = blocks(PAGE, "On two servers with DRBD")
    cluster.type(recipe("DRBD")[:-3], timeout_s=PATIENCE_S)
    cluster.type(map(adapted, setup), Step.abridges, timeout_s=PATIENCE_S)
    Service(cluster, "vm1").wait_for_status(source, f"On {target.name}: +ready")
    before = counted_on(cluster, source)

    began = time.monotonic()
    (output,) = cluster.type(move, Step.abridges, timeout_s=PATIENCE_S)
    assert "moved live" in output
    reports = counted_on(cluster, target)
    assert reports[: len(before)] == before
    assert reports[1:] == [("count", 1, step) for step in range(len(reports) - 1)]

    # The receiver gets this socket only with the mount, on which its log is.
    assert "count" in cluster.shell(target.name, "sleep 30 | totemctl guest console vm1", timeout_s=PATIENCE_S)

    (demotion, _), (promotion, promoted_at) = drbd_changes(cluster, target, began)
    assert demotion == "peer( Primary -> Secondary )"
    assert promotion == "role( Secondary -> Primary )"
    # A QEMU that resumes a saved state could only start after the promotion.
    assert qemu_started_at(cluster, target) < promoted_at
    assert "ro:Secondary/Primary ds:UpToDate/UpToDate" in source.must("cat", "/proc/drbd")
    assert "allow-two-primaries" not in target.must("drbdsetup", "show", "r0")
