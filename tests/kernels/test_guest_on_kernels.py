"""The guest of docs/virtual-machines.md moves live between two servers with DRBD, of which only one is ever Primary."""

import os
import re
import time
from dataclasses import replace

import pytest

from totemd_lab import guest
from totemd_lab.booted import ROOT
from totemd_lab.console import Step, blocks
from totemd_lab.kernels.storage import PATIENCE_S, Service, recipe

pytestmark = [pytest.mark.kernels, pytest.mark.root, pytest.mark.systemd, pytest.mark.alone, pytest.mark.timeout(1800)]

PAGE = ROOT / "docs/virtual-machines.md"


def adapted(step):
    """The servers have QEMU already, and little memory. By default, its emulation would reserve 1 GiB."""
    command = re.sub(r"^apt(-get)? install.*", "modprobe tun && ip link add br0 up type bridge", step.command)
    command = re.sub(r"-m \S+", guest.memory_option(16), command).replace("-accel tcg", "-accel tcg,tb-size=16")
    return replace(step, command=f"cd /lab/shared && {command}")


def counted_on(cluster, node):
    """Wait for several new steps of the guest, and return all of its reports."""

    def reports():
        time.sleep(1)
        return guest.parse_reports(node.must("cat", "/srv/data/vm1.log"))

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


def test_a_guest_moves_live_with_one_primary(cluster):
    source, target = cluster.servers
    # Emulated twice, a guest at its usual pace fills the server's CPU.
    guest.build_disk(cluster.shared / "vm1.raw", dirty_mib_per_s=0.02, ticks_per_s=19)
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

    (demotion, _), (promotion, promoted_at) = drbd_changes(cluster, target, began)
    assert demotion == "peer( Primary -> Secondary )"
    assert promotion == "role( Secondary -> Primary )"
    # A QEMU that resumes a saved state could only start after the promotion.
    assert qemu_started_at(cluster, target) < promoted_at
    assert "ro:Secondary/Primary ds:UpToDate/UpToDate" in source.must("cat", "/proc/drbd")
    assert "allow-two-primaries" not in target.must("drbdsetup", "show", "r0")
