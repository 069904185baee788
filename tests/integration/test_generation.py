"""The installed service after a VM snapshot with memory is restored.

The hypervisor reports the restore through its vmclock page, which a file simulates here.
"""

import pytest

from totemd_lab.booted import BootedCluster
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd]

PATIENCE_S = 40.0
PAGE = r"""
printf 'VCLK\160\0\0\0\1\0\0\0\0\0\0\0\5\0\0\0\0\0\0\0\0\1\0\0\0\0\0\0' >/dev/vmclock0
truncate -s 4096 /dev/vmclock0
chmod 600 /dev/vmclock0
"""
"""A version 1 vmclock page with a generation counter. As on Linux, only root may read it."""

PUT_BACK = r"printf '\1' | dd of=/dev/vmclock0 bs=1 seek=104 conv=notrunc"


def test_the_service_detects_a_vm_snapshot_restore() -> None:
    with BootedCluster() as cluster:
        machine = cluster.boot(1, enabled=["totemd.service"], name="pike")
        assert machine.run("sh", "-ec", PAGE)[0] == 0
        assert machine.run("totemctl", "cluster", "create", "sea", "--transport", "udpu")[0] == 0
        machine.systemctl("restart", "totemd.service")
        assert wait_until(lambda: machine.run("totemctl", "status")[0] == 0, PATIENCE_S), machine.journal()
        assert "starting a new session" not in machine.journal()
        assert machine.run("sh", "-ec", PUT_BACK)[0] == 0
        assert wait_until(lambda: "starting a new session" in machine.journal(), PATIENCE_S), machine.journal()
        assert machine.run("totemctl", "status")[0] == 0
