"""totemd and Debian's corosync in one ring: it forms, both kinds list everyone, members leave, crash and return."""

import re
import sys
from pathlib import Path

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.loads import Load, LoadPlan, check_one_order, mixed_sizes
from totemd_lab.namespaces import CorosyncNode, LabMaker, NamespaceCluster, NamespaceNode, TotemdNode
from totemd_lab.upstream import again_when_a_real_node_aborts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.forked]

QUICK = RingSettings(token_ms=800, token_coefficient_ms=0)
"""A crash is noticed after the token timeout and agreed on after the consensus timeout (1.2 times that)."""

COMPLAINT = re.compile(r"\b(emerg|alert|crit|error)\b|assert|invalid|malformed|Message received from .* has bad", re.I)
WAITED_IN_VAIN = re.compile(r"the token was lost|no agreement within the consensus timeout")
"""Log messages that show that a node had to wait for a timeout."""

SYNCHRONIZED = "Completed service synchronization, ready to provide service"


def check_corosync_is_content(lab: NamespaceCluster) -> None:
    """Check that the corosync nodes have synchronized and logged no complaints."""
    for node in lab.of_kind("C"):
        if node.running():
            node.wait_logged(SYNCHRONIZED)
        complaints = [line for line in node.log_text(whole=True).splitlines() if COMPLAINT.search(line)]
        assert not complaints, complaints


def check_lists(lab: NamespaceCluster) -> None:
    """Check that each running node's own command-line tool lists all running nodes."""
    ids = [node.nodeid for node in lab.running()]
    for node in lab.running():
        if isinstance(node, CorosyncNode):
            status, text = node.tool("corosync-quorumtool", "-l")
            found = [int(line.split()[0]) for line in text.splitlines() if re.match(r" +\d", line)]
        else:
            assert isinstance(node, TotemdNode)
            status, text = 0, node.ctl("status").stdout
            table = text.partition("Membership information")[2]
            found = [int(word, 0) for word in re.findall(r"^ *(0x[0-9a-f]+|\d+) ", table, re.MULTILINE)]
        assert (status, found) == (0, ids), text


@pytest.mark.parametrize("transport", ["udp", "udpu"])
@pytest.mark.parametrize(
    "kinds",
    [
        *(pytest.param(kinds, marks=pytest.mark.gate) for kinds in ("TCC", "CTT")),
        "CTC",
        "CCT",
        "TTC",
        "TCT",
        "TCTCTC",
        "CTCTCT",
    ],
)
@again_when_a_real_node_aborts
def test_mixed_ring_forms(make_lab: LabMaker, kinds: str, transport: str) -> None:
    lab = make_lab(kinds, RingSettings(transport=transport))
    lab.start()
    assert lab.wait_formed().quorate
    for node in lab.of_kind("T"):
        assert not WAITED_IN_VAIN.search(node.log_text()), lab.describe()
    wait_until(lambda: all(SYNCHRONIZED in node.log_text() for node in lab.of_kind("C")), 2.0)
    check_corosync_is_content(lab)
    check_lists(lab)


IPV6 = "fd00:78::{}"


@pytest.mark.gate
@pytest.mark.parametrize(
    "settings",
    [
        pytest.param(RingSettings("udp", mcast_address=None), id="computed-address"),
        pytest.param(RingSettings("udp", totem={"netmtu": "9000"}), id="large-netmtu"),
        pytest.param(
            RingSettings("udpu", totem={"ip_version": "ipv6"}, network=IPV6, prefix_length=64), id="udpu-ipv6"
        ),
        pytest.param(
            RingSettings("udp", 5405, "ff15::78", totem={"ip_version": "ipv6"}, network=IPV6, prefix_length=64),
            id="udp-ipv6",
        ),
        pytest.param(RingSettings("udp", totem={"cluster_name": "other"}, quorum={"two_node": "1"}), id="two-node"),
    ],
)
@again_when_a_real_node_aborts
def test_mixed_ring_forms_and_orders_with(make_lab: LabMaker, libcpg_program: Path, settings: RingSettings) -> None:
    lab = make_lab("CT" if "two_node" in settings.quorum else "CTC", settings)
    lab.start()
    assert lab.wait_formed().quorate
    one_order_now(lab, libcpg_program)
    check_corosync_is_content(lab)


def received_leave(survivor: NamespaceNode, leaver: NamespaceNode) -> bool:
    """Return whether the survivor's log shows that the leave message itself has arrived."""
    text, nodeid = survivor.log_text(), leaver.nodeid
    if isinstance(survivor, TotemdNode):
        return f"left with a goodbye: {nodeid}" in text
    return f"Members left: {nodeid}" in text and f"Failed to receive the leave message. failed: {nodeid}" not in text


def was_seen_leaving(lab: NamespaceCluster, leaver: NamespaceNode) -> bool:
    # A node that learns of the leave from a peer may not log it, and the first recipient can be a corosync node.
    first, *others = lab.running()
    witnesses = [first, *(other for other in others if isinstance(other, TotemdNode))]
    return wait_until(lambda: any(received_leave(witness, leaver) for witness in witnesses), 10)


@pytest.mark.gate
@pytest.mark.parametrize("transport", ["udp", "udpu"])
@again_when_a_real_node_aborts
def test_members_leave_crash_and_return(make_lab: LabMaker, libcpg_program: Path, transport: str) -> None:
    """With two nodes of each kind, each node leaves, rejoins, crashes and rejoins, the representative first."""
    lab = make_lab("TCTC", RingSettings(transport, token_ms=800, token_coefficient_ms=0))
    lab.start()
    before = lab.wait_formed()
    for node in lab.nodes:
        assert node.stop() == 0, lab.describe()
        lab.wait_formed()
        assert was_seen_leaving(lab, node), f"{node!r} was not seen leaving\n{lab.describe()}"
        lab.start([node])
        lab.wait_formed()
        node.kill()
        lab.wait_formed()
        lab.start([node])
        after = lab.wait_formed()
        assert int(after.ring.partition(".")[2], 16) > int(before.ring.partition(".")[2], 16)
        before = after
    check_corosync_is_content(lab)
    check_lists(lab)
    one_order_now(lab, libcpg_program)


@pytest.mark.gate
@again_when_a_real_node_aborts
def test_crash_and_immediate_restart(make_lab: LabMaker, libcpg_program: Path) -> None:
    """A daemon that restarts before its failure is detected still counts as a new member."""
    lab = make_lab("CTC", QUICK)
    lab.start()
    lab.wait_formed()
    for node in (lab.node(2), lab.node(1)):
        old_ring = lab.wait_formed().ring
        node.kill()
        lab.start([node])
        assert wait_until(lambda old=old_ring: lab.wait_formed().ring != old, 10.0)  # type: ignore[misc]
    check_corosync_is_content(lab)
    one_order_now(lab, libcpg_program)


@pytest.mark.gate
@again_when_a_real_node_aborts
def test_either_daemon_continues_from_the_ring_number_of_the_other(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", QUICK)
    lab.start()
    numbers = [ring_number(lab)]
    # Keep the node's state directory while switching to corosync and back to totemd.
    for kind in (CorosyncNode, TotemdNode):
        old = lab.nodes[0]
        old.stop()
        stored = int.from_bytes((old.state / "ringid_1").read_bytes(), sys.byteorder)
        assert stored >= numbers[-1]
        lab.start([lab.replace(old, kind)])
        numbers.append(ring_number(lab))
        assert numbers[-1] > stored


def ring_number(lab: NamespaceCluster) -> int:
    """Return the sequence number of the ring that all nodes are in."""
    return int(lab.wait_formed().ring.partition(".")[2], 16)


def one_order_now(lab: NamespaceCluster, libcpg_program: Path, per_node: int = 100) -> None:
    """Send from all running nodes at once, and check that all record the same order."""
    nodes: list[NamespaceNode] = lab.running()
    plans = [LoadPlan(len(nodes), mixed_sizes(node.nodeid, per_node), per_node * len(nodes)) for node in nodes]
    loads = [Load(node, plan, libcpg_program) for node, plan in zip(nodes, plans, strict=True)]
    for load in loads:
        load.finish()
    check_one_order(loads)
