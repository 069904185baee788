"""Rings on IPv6 link-local addresses, which are unique only together with an interface."""

import re
from pathlib import Path

import pytest

from totemd_lab import native
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceCluster
from totemd_lab.places import run
from totemd_lab.upstream import again_when_a_real_node_aborts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.forked]


def link_local_lab(make_lab: LabMaker, kinds: str, transport: str, *, zones: bool, links: int = 1) -> NamespaceCluster:
    """Node N has fe80::N on each of its interfaces."""
    further = ("fe80::{}",) * (links - 1)
    totem = {"ip_version": "ipv6"}
    settings = RingSettings(transport, 5405, None, "fe80::{}", 64, totem=totem, further_networks=further)
    lab = make_lab(kinds, settings)
    for node in lab.nodes if zones else ():
        node.conf.write_text(re.sub(r"ring(\d)_addr: \S+", r"\g<0>%eth\1", node.conf.read_text()))
    return lab


@pytest.mark.parametrize(
    ("kinds", "transport", "zones"),
    [("TT", "udp", True), ("TT", "udpu", False), pytest.param("TC", "knet", True, marks=pytest.mark.corosync)],
)
@again_when_a_real_node_aborts
def test_a_ring_forms(make_lab: LabMaker, kinds: str, transport: str, zones: bool) -> None:
    lab = link_local_lab(make_lab, kinds, transport, zones=zones)
    lab.start()
    assert lab.wait_formed().quorate
    assert not re.search("cannot (send|open|ask|probe)", lab.node(1).log_text())


def test_the_same_address_on_two_links_of_which_one_comes_later(make_lab: LabMaker, tmp_path: Path) -> None:
    lab = link_local_lab(make_lab, "TT", "knet", zones=True, links=2)
    first = lab.node(1)

    def check(text: str) -> tuple[int, str]:
        (tmp_path / "other.conf").write_text(text)
        command = [first.python, "-m", "totemd.cli.daemon", "-t", "-c", str(tmp_path / "other.conf")]
        done = run(first.place, command, check=False)
        return done.returncode, done.stderr

    def links_up() -> list[bool]:
        return [link["up"] for link in native.status(first.socket)["members"][1]["links"]]

    text = first.conf.read_text()
    status, said = check(re.sub("%eth.", "", text))
    assert (status, "interfaces eth0, eth1 all have the address fe80::1" in said) == (0, True), said
    status, said = check(re.sub("%eth.", "%lo", text))
    assert (status, "interface lo does not have the address fe80::1" in said) == (1, True), said

    run(first.place, ["ip", "-batch", "-"], text_in="link set eth1 down\nlink set eth1 name later\n")
    lab.start()
    before = lab.wait_formed()
    assert links_up() == [True, False]
    steps = "link set later name eth1\nlink set eth1 up\naddress add fe80::1/64 dev eth1 nodad\n"
    run(first.place, ["ip", "-batch", "-"], text_in=steps)
    assert wait_until(lambda: links_up() == [True, True], 10), lab.describe()
    lab.plug(first, up=False, link=0)
    assert wait_until(lambda: links_up() == [False, True], 10), lab.describe()
    assert lab.wait_formed() == before
