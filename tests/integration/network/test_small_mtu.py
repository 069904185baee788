"""A node whose MTU is too small stays out of the ring and reports why, while the others continue."""

import pytest

from totemd.client.blocking import connect
from totemd_lab import faults
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceCluster, NamespaceNode, TotemdNode
from totemd_lab.places import run
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.forked]

WAIT_S = 60.0
LARGE = b"x" * 6000
BULK = b"x" * 500_000


def large_ring(make_lab: LabMaker, kinds: str) -> NamespaceCluster:
    """Create a lab with jumbo frames."""
    lab = make_lab(kinds, RingSettings(totem={"netmtu": "9000"}))
    for node in lab.nodes:
        run(lab.bridge.place, ["ip", "link", "set", lab.port(node), "mtu", "9000"])
        # Datagrams that are sent together would cross virtual links unsegmented, whatever their MTU.
        run(node.place, ["ip", "link", "set", "eth0", "mtu", "9000", "gso_max_segs", "1"])
    return lab


def send_and_hear(node: NamespaceNode, data: bytes = LARGE) -> None:
    """Multicast a message larger than the small MTU, and wait for its delivery."""
    assert isinstance(node, TotemdNode)
    with connect(node.socket, timeout_s=WAIT_S) as client, client.join("large", timeout_s=WAIT_S) as group:
        group.multicast(data, timeout_s=WAIT_S)
        while getattr(group.next_event(WAIT_S), "data", None) != data:
            pass


@pytest.mark.parametrize("kinds", ["TTT", "CTT"])
def test_a_node_with_a_small_mtu_stays_out(make_lab: LabMaker, kinds: str) -> None:
    lab = large_ring(make_lab, kinds)
    small = lab.nodes[-1]
    with faults.mtu_changed(small, 1500):
        lab.start()
        assert wait_until(lambda: all(node.view() for node in lab.nodes), WAIT_S), lab.describe()
        # Packets are cut to fit any Ethernet until the congestion window has grown.
        send_and_hear(lab.nodes[1], BULK)
        assert wait_until(
            lambda: "This node is excluded from the ring" in small.ctl("status", check=None).stdout, WAIT_S
        ), lab.describe()
        text = small.ctl("status", check=2).stdout
        assert "eth0 has an MTU of 1500 bytes, but the ring sends packets of up to 8983 bytes" in text
        assert "ip link set eth0 mtu 8983" in text
        small.wait_logged("eth0 has an MTU of 1500 bytes")
        assert lab.wait_formed(lab.nodes[:-1], WAIT_S).quorate
        send_and_hear(lab.nodes[1])
    # The node joins without a restart.
    lab.wait_formed(timeout_s=WAIT_S)
    send_and_hear(small)


def test_interfaces_with_equal_mtu_carry_fragments(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings(totem={"netmtu": "9000"}))
    lab.start()
    lab.wait_formed(timeout_s=WAIT_S)
    for node in lab.nodes:
        send_and_hear(node)
    assert lab.wait_formed().members == (1, 2, 3)
