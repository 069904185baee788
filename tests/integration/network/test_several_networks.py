"""A managed, encrypted ring on two networks keeps delivering messages when either network fails."""

import os
import re
import time
from pathlib import Path

import pytest

from totemd_lab import faults, native
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import Load, LoadPlan, check_one_order, mixed_sizes
from totemd_lab.namespaces import LabMaker, NamespaceCluster
from totemd_lab.places import run
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.forked]


def managed_lab(make_lab: LabMaker, directory: Path, transport: str) -> NamespaceCluster:
    """Create three nodes of one managed cluster, with identical configuration files."""
    key = directory / "authkey"
    key.write_bytes(os.urandom(256))
    totem = {"cluster_id": os.urandom(16).hex(), "keyfile": str(key)}
    lab = make_lab("TTT", RingSettings(transport, totem=totem, further_networks=("10.78.1.{}",)))
    text = re.sub(r" (state_dir|logfile): .*", r" \1: /nowhere", lab.nodes[0].conf.read_text())
    for node in lab.nodes:
        node.conf.write_text(text)
    return lab


def links(lab: NamespaceCluster, up: bool) -> int:
    """Count the links that are up (or down), summed over all nodes' status."""
    statuses = [native.status(node.socket) for node in lab.nodes]
    return sum(link["up"] is up for status in statuses for member in status["members"] for link in member["links"])


@pytest.mark.parametrize("transport", ["udp", "udpu"])
def test_a_failed_network_affects_neither_ring_nor_order(
    make_lab: LabMaker, tmp_path: Path, libcpg_program: Path, transport: str
) -> None:
    lab = managed_lab(make_lab, tmp_path, transport)
    lab.start()
    ring = lab.wait_formed()
    assert wait_until(lambda: links(lab, up=True) == 18, 10), lab.describe()
    plans = [LoadPlan(3, mixed_sizes(node.nodeid, 1000), 3000) for node in lab.nodes]
    loads = [Load(node, plan, libcpg_program) for node, plan in zip(lab.nodes, plans, strict=True)]
    for node, link in ((2, 0), (3, 1)):
        with faults.unplugged(lab, lab.node(node), link):
            assert wait_until(lambda: links(lab, up=False) == 4, 10), lab.describe()
        assert wait_until(lambda: links(lab, up=False) == 0, 10), lab.describe()
    for load in loads:
        load.finish()
    check_one_order(loads)
    assert lab.wait_formed() == ring


def test_a_network_without_multicast_does_not_count(make_lab: LabMaker, tmp_path: Path) -> None:
    """An IGMP-snooping switch without a querier drops multicast while all other traffic works."""
    lab = managed_lab(make_lab, tmp_path, "udp")
    lab.start()
    ring = lab.wait_formed()
    assert wait_until(lambda: links(lab, up=True) == 18, 10), lab.describe()
    lab.hold(faults.multicast_lost(*lab.nodes, interface="eth1"))
    assert wait_until(lambda: links(lab, up=False) == 6, 10), lab.describe()
    assert lab.wait_formed() == ring


def test_a_node_is_alone_only_without_any_network(make_lab: LabMaker, tmp_path: Path) -> None:
    lab = managed_lab(make_lab, tmp_path, "udp")
    # Include a node that starts before its first address is configured.
    address = ["dev", "eth0", lab.node(3).address + "/24"]
    run(lab.node(3).place, ["ip", "address", "del", *address])
    lab.start()
    ring = lab.wait_formed()
    run(lab.node(3).place, ["ip", "address", "add", *address])
    assert wait_until(lambda: links(lab, up=True) == 18, 10), lab.describe()
    lab.plug(lab.node(3), up=False, link=0)
    time.sleep(3)
    assert lab.wait_formed() == ring
    with faults.unplugged(lab, lab.node(3), link=1):
        assert lab.wait_formed(lab.nodes[:2]).quorate
    assert lab.wait_formed().members == (1, 2, 3)


def link_command(lab: NamespaceCluster, *words: str) -> tuple[int, str]:
    """Run `totemctl cluster link` on node 1, and return its exit status and output."""
    done = lab.node(1).ctl("cluster", "link", *words, check=None)
    return done.returncode, done.stdout + done.stderr


def test_a_network_is_added_only_if_it_works(make_lab: LabMaker, tmp_path: Path) -> None:
    lab = managed_lab(make_lab, tmp_path, "udp")
    lab.start()
    ring = lab.wait_formed()
    assert wait_until(lambda: links(lab, up=True) == 18, 10), lab.describe()
    status, said = link_command(lab, "remove", "1")
    assert status == 0, said
    with faults.unplugged(lab, lab.node(3), link=1):
        words = [f"{node.nodeid}=10.78.1.{node.nodeid}" for node in lab.nodes]
        status, said = link_command(lab, "add", *words)
        assert status == 1, said
        assert "nothing was changed" in said
        assert said.count("(10.78.1.3) cannot reach each other") == 2
        assert "Link 1" not in link_command(lab)[1]
    status, said = link_command(lab, "add", *words)
    assert status == 0, said
    assert wait_until(lambda: links(lab, up=True) == 18, 10), lab.describe()
    # With one node unplugged from the first network, traffic continues over the new one.
    lab.plug(lab.node(2), up=False, link=0)
    assert wait_until(lambda: links(lab, up=False) == 4, 10), lab.describe()
    status, said = link_command(lab, "remove", "1")
    assert status == 1, said
    assert "no other link currently reaches" in said
    assert lab.wait_formed() == ring
