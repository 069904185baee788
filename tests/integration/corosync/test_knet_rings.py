"""Rings on knet, corosync's own transport: totemd and real corosync in any mix, on one and more links."""

import os
import time
from dataclasses import replace
from pathlib import Path

import pytest

from totemd_lab import faults
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import Load, LoadPlan, check_one_order, mixed_sizes
from totemd_lab.namespaces import LabMaker, NamespaceCluster, TotemdNode
from totemd_lab.places import run
from totemd_lab.upstream import again_when_a_real_node_aborts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.long, pytest.mark.forked]

LOST = "the token was lost"


def settings(links: int, keyfile: Path | None = None, cipher: str = "aes256", hash_name: str = "sha256"):
    """Return the settings for a ring with `links` links, encrypted if a key file is given."""
    totem = {"crypto_cipher": cipher, "crypto_hash": hash_name, "keyfile": str(keyfile)} if keyfile else {}
    others = tuple(f"10.78.{link}.{{}}" for link in range(1, links))
    return RingSettings("knet", totem=totem, further_networks=others)


@pytest.fixture
def key(tmp_path: Path) -> Path:
    return new_key(tmp_path / "authkey")


def new_key(file: Path) -> Path:
    file.write_bytes(os.urandom(256))
    return file


def one_order(
    lab: NamespaceCluster, libcpg_program: Path, per_node: int = 50, big: int = 0, during=lambda: None
) -> None:
    """Send from all nodes while `during` runs, and assert that they record the same sequence."""
    nodes = lab.running()
    expected = len(nodes) * (per_node + big)
    plans = [
        LoadPlan(len(nodes), mixed_sizes(node.nodeid, per_node, big_count=big), expected, timeout_s=120)
        for node in nodes
    ]
    loads = [Load(node, plan, libcpg_program) for node, plan in zip(nodes, plans, strict=True)]
    during()
    for load in loads:
        load.finish()
    check_one_order(loads)


@pytest.mark.parametrize(("kinds", "links", "encrypted"), [("TCC", 1, False), ("CTT", 2, True), ("CT", 8, True)])
@again_when_a_real_node_aborts
def test_a_ring_forms_orders_and_loses_members(
    make_lab: LabMaker, libcpg_program: Path, key: Path, kinds: str, links: int, encrypted: bool
) -> None:
    lab = make_lab(kinds, settings(links, key if encrypted else None))
    lab.start()
    lab.wait_formed()
    one_order(lab, libcpg_program)
    for node in (lab.of_kind("T")[0], lab.of_kind("C")[0]):
        assert node.stop() == 0
        lab.wait_formed()
        lab.start([node])
        lab.wait_formed()
        node.kill()
        lab.wait_formed()
        lab.start([node])
        lab.wait_formed()
    one_order(lab, libcpg_program)


@again_when_a_real_node_aborts
def test_keys_and_links_change_while_the_ring_works(make_lab: LabMaker, tmp_path: Path, key: Path) -> None:
    lab = make_lab("CTTC", settings(2, key))
    lab.start()
    before = lab.wait_formed()
    members = lab.members
    other = new_key(tmp_path / "other")
    steps = [
        (members, settings(2, other, "aes128", "sha1")),
        # No hash-only step: libknet 1.25 then computes sizes from uninitialized memory and may stop sending.
        (members, settings(2, other, "aes192", "sha512")),
        (members, settings(2)),
        ([replace(member, further=()) for member in members], settings(1)),
        (members, settings(2, key)),
    ]
    for step, (lab.members, wanted) in enumerate(steps):
        for node in lab.nodes:
            lab.configure(node, wanted)
        # totemd and corosync take turns requesting the reload.
        if step % 2:
            lab.totemds[0].ctl("reload")
        else:
            run(lab.of_kind("C")[0].place, ["corosync-cfgtool", "-R"], timeout_s=5.0)
        loaded = wait_until(lambda count=step + 1: all(reloads(node) >= count for node in lab.of_kind("T")), 10)
        assert loaded, lab.describe()
        # Longer than the link's ping timeout.
        time.sleep(2.5)
        assert lab.wait_formed() == before, lab.describe()

    def links() -> str:
        return lab.of_kind("C")[0].tool("corosync-cfgtool", "-n")[1]

    # A busy libknet takes seconds to notice a recovered link, even between corosync nodes.
    assert wait_until(lambda: links().count("enabled connected") == 2 * (len(members) - 1), 20), links()


def reloads(node: TotemdNode) -> int:
    return node.log_text().count("the configuration was reloaded")


@pytest.mark.parametrize("kinds", ["TTT", pytest.param("CTC", marks=pytest.mark.gate)])
@again_when_a_real_node_aborts
def test_messages_keep_their_order_while_a_link_is_cut_and_packets_are_lost(
    make_lab: LabMaker, libcpg_program: Path, key: Path, kinds: str
) -> None:
    # By default libknet drops a link after one lost ping, even between corosync nodes. It may be the last link.
    pings = {"knet_ping_interval": "200", "knet_ping_timeout": "1200"} if "C" in kinds else {}
    lab = make_lab(kinds, replace(settings(2, key), knet_link=pings))
    lab.start()
    before = lab.wait_formed()
    # corosync is slow to declare a new link down.
    time.sleep(10 if "C" in kinds else 1)

    def cut() -> None:
        with faults.unplugged(lab, lab.node(2)):
            time.sleep(3)

    if "C" in kinds:
        one_order(lab, libcpg_program, per_node=660, during=cut)
        assert lab.wait_formed() == before, lab.describe()
    lab.hold(faults.lossy(*lab.nodes, percent=1))
    one_order(lab, libcpg_program, per_node=660, big=7, during=cut)
    if "C" in kinds:
        # A busy libknet may stall for a token timeout when a link recovers under packet loss.
        return
    assert lab.wait_formed() == before, lab.describe()
    assert not any(LOST in node.log_text() for node in lab.of_kind("T"))
