"""The cluster of the disaster tests: its disks, and that its check notices what it should."""

import pytest

from totemd_lab import faults

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]


def test_a_copied_disk_boots_elsewhere_and_a_missing_write_is_noticed(make_site):
    site = make_site(3)
    site.assert_healthy()
    faults.power_off(site, site.node("n3"))
    disk = site.copy_disk("n3")
    site.roll_back("n3", disk)
    site.assert_safe()
    clone = site.clone(disk, 3)
    site.assert_healthy(["n1", "n2", clone])

    site.shell("n2", "systemctl stop totemd")
    site.follow(site.advice("n2"))
    site.assert_healthy()

    _, name = site.writes("n1")[0]
    site.shell("n1", f"totemctl files rm /load/{name}")
    with pytest.raises(AssertionError, match="lacks 1 acknowledged"):
        site.assert_healthy()
    site.give_up_writes(since=0)
    site.assert_healthy()
