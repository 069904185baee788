"""Nodes leave, lose their votes or get each other's address, and the advice leads to a healthy cluster."""

import time

import pytest

from totemd_lab import faults
from totemd_lab.disasters.site import address_of

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]


@pytest.mark.parametrize("witness", [False, True])
def test_one_of_two_nodes_leaves(make_site, witness):
    site = make_site(2, witness=witness)
    site.shell("n2", "systemctl stop totemd-files")
    steps = site.advice("n2", "totemctl cluster leave", saying="cannot leave yet")
    site.follow(steps)
    site.assert_healthy()
    site.shell("n1", "totemctl cluster leave")
    site.assert_healthy(["n2"])


def test_two_of_four_nodes_leave_in_quick_succession(make_site):
    site = make_site(4)
    for name in "n4", "n1":
        site.shell(name, "totemctl cluster leave")
    site.assert_healthy(["n2", "n3"])


def test_two_of_three_nodes_are_replaced_in_quick_succession(make_site):
    site = make_site(3)
    for old in "n3", "n2":
        faults.power_off(site, site.node(old))
        site.members.remove(old)
        site.wait(
            "the node is missed", lambda: "2 of 3 votes" in site.shell("n1", "totemctl cluster status", check=False)
        )
        new = site.spare()
        site.join(new, via="n1", invite_options=f"--replace {old}")
        assert '"writable": true' in site.shell(new, "totemctl files status --json")
    site.assert_healthy()


@pytest.mark.parametrize("count", [2, 3, 5])
def test_two_nodes_get_each_others_address(make_site, count):
    """Only the five nodes keep quorum."""
    site = make_site(count)
    swapped = {"n1": address_of(2), "n2": address_of(1)}
    for name in swapped:
        faults.power_off(site, site.node(name))
    for name, address in swapped.items():
        site.node(name).start(address=address)
    if count == 5:
        # These hosts can boot within the failure timeout, and a member's address is never given to another node.
        site.wait_formed(site.nodes[2:], quorate=True)
    site.roles["a node that has quorum"] = "n3"
    site.follow(site.advice("n2", saying="waits at startup", only=r"\d$" if count == 5 else "--without-quorum"))
    site.assert_healthy()


def test_one_of_two_rooms_goes_on_alone(make_site):
    site = make_site(4)
    site.follow(site.advice("n1", "totemctl node set n1 --votes 2", saying="read-only"))
    site.assert_healthy()
    site.shell("n1", "totemctl service move app n3")
    began = time.monotonic()
    for name in "n3", "n4":
        faults.power_off(site, site.node(name))
    site.wait("the service has failed over", lambda: set(site.owners()) & {"n1", "n2"})
    site.wait("the room writes", lambda: site.writes("n2", time.monotonic() - 1) and site.writes("n1", began))
    for name in "n3", "n4":
        site.node(name).start()
    site.assert_healthy()


def test_nodes_without_votes_are_switched_off(make_site):
    site = make_site(4)
    for name in "n3", "n4":
        assert "warning" not in site.shell("n1", f"totemctl node set {name} --votes 0")
        site.voteless.add(name)
    for name in "n3", "n4":
        faults.power_off(site, site.node(name))
    since = time.monotonic()
    site.wait("the voting nodes write", lambda: site.writes("n1", since) and site.writes("n2", since))
    for name in "n3", "n4":
        site.node(name).start()
    site.assert_healthy()
