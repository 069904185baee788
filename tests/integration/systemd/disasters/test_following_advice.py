"""For each broken state, totemd names the cause, and the commands that it prints lead to a healthy cluster.

tests/integration/managed/test_damaged_files.py has every file and kind of damage.
"""

import time

import pytest

from totemd_lab import faults

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

STATE = "/var/lib/totemd"


def reboot_with(site, name, damage):
    """Damage a node's files while its daemons are stopped, and boot it again."""
    site.shell(name, f"systemctl stop totemd totemd-files && {damage}")
    faults.power_off(site, site.node(name))
    site.node(name).start()


def test_a_node_repairs_its_ring_number_and_its_configuration(make_site):
    site = make_site(3)
    reboot_with(site, "n1", f"truncate -s0 {STATE}/ringid_1 {STATE}/changes/committed {STATE}/changes/history")
    site.assert_healthy()
    site.node("n1").wait_logged("ringid_1 was damaged")


@pytest.mark.parametrize(
    "damages",
    [
        {"n1": (f"truncate -s0 {STATE}/identity", "identity"), "n2": ("truncate -s0 /etc/corosync/authkey", "authkey")},
        {
            "n1": (f"truncate -s0 {STATE}/changes/*", "committed is damaged"),
            "n2": ("rm /etc/corosync/corosync.conf", "corosync.conf is missing"),
            "n3": (f"yes | head -c 100000 >{STATE}-files/files.sqlite", "files.sqlite is damaged"),
        },
    ],
    ids=["rejoin", "repair"],
)
def test_damaged_files(make_site, damages):
    site = make_site(3)
    for name, (damage, cause) in damages.items():
        reboot_with(site, name, damage)
        assert site.advice(name, "totemctl health", saying=cause)
        steps = site.advice(name, saying=rf"\A.*{cause}")
        assert not [step for step in steps if "keygen" in step.command]
        site.follow(steps)
        site.assert_healthy()


def test_a_read_only_state_directory_is_found_from_another_node(make_site):
    site = make_site(3)
    site.shell("n3", f"mount --bind -o ro {STATE} {STATE} && systemctl restart --no-block totemd")
    steps = site.advice("n1", saying="stopped itself after an error", only="why")
    assert "read-only file system" in site.follow(steps)
    site.assert_healthy()


@pytest.mark.parametrize("forced", [False, True])
def test_two_of_three_nodes_are_lost(make_site, forced):
    site = make_site(3)
    faults.power_off(site, site.node("n2"))
    faults.power_off(site, site.node("n3"))
    steps = site.advice("n1", saying="are down|are unreachable", only="recover")
    if forced:
        site.shell("n1", "totemctl cluster expected 1 --yes")
        steps = site.advice("n1", saying=r"\AThe shared files are read-only.*\); quorum is forced")
    site.follow(steps)
    site.assert_healthy(["n1"])


def test_two_of_three_nodes_were_replaced_under_forced_quorum(make_site):
    site = make_site(3)
    faults.power_off(site, site.node("n2"))
    faults.power_off(site, site.node("n3"))
    site.advice("n1", only="recover")
    site.shell("n1", "totemctl cluster expected 1 --yes")
    site.members = ["n1"]
    for name in ("n2", "n3"):
        site.join(site.spare(), "n1", f"--replace {name}")
    steps = site.advice("n1", saying="on no node of the cluster")
    assert [step.command for step in steps] == ["totemctl cluster recover"]
    site.follow(steps)
    site.assert_healthy()


def test_both_nodes_of_a_witness_cluster_are_rolled_back(make_site):
    site = make_site(2, witness=True)
    since = time.monotonic()
    disks = {name: site.copy_disk(name) for name in site.members}
    # The witness learns of newer writes when one node continues alone.
    site.shell("n2", "systemctl stop totemd")
    stopped = time.monotonic()
    site.wait("n1 writes alone", lambda: site.writes("n1", stopped + 1))
    for name, disk in disks.items():
        site.roll_back(name, disk)
    site.give_up_writes(since)
    for name in disks:
        site.node(name).start()
    steps = site.advice("n1", saying="rolled back", only="recover")
    for command in ("health", "cluster status", "cluster witness status"):
        assert "up to date" not in site.shell("n1", f"totemctl {command}", check=False)
    site.follow(steps)
    site.assert_healthy()
