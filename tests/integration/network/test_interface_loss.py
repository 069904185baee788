"""A node that loses its address runs alone and warns until it returns, and never binds to 127.0.0.1."""

import socket
import time

import pytest

from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceCluster, NamespaceNode
from totemd_lab.places import run
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.forked]

QUICK = {"downcheck": "200"}
WAIT_S = 10.0
LOOPBACK = socket.inet_aton("127.0.0.1")[::-1].hex().upper()
LOSSES = {
    "link": (["link", "set", "eth0", "down"], ["link", "set", "eth0", "up"]),
    "address": (["address", "flush", "dev", "eth0"], ["address", "add", "{address}/24", "dev", "eth0"]),
}


def ip(node: NamespaceNode, words: list[str]) -> None:
    run(node.place, ["ip", *(word.format(address=node.address) for word in words)])


def bound_to_loopback(node: NamespaceNode) -> bool:
    """Return whether a UDP socket in the node's namespace is bound to 127.0.0.1 (see /proc/net/udp)."""
    table = run(node.place, ["cat", "/proc/net/udp"]).stdout
    return any(line.split()[1].startswith(LOOPBACK + ":") for line in table.splitlines()[1:])


def alone(node: NamespaceNode) -> bool:
    view = node.view()
    return view is not None and view.members == (node.nodeid,) and not view.quorate


def formed(lab: NamespaceCluster) -> None:
    assert lab.wait_formed().members == (1, 2, 3)


@pytest.mark.parametrize("transport", ["udp", "udpu"])
def test_node_without_its_address_is_alone_until_it_is_back(make_lab: LabMaker, transport: str) -> None:
    lab = make_lab("TTT", RingSettings(transport, token_ms=600, token_coefficient_ms=0, totem=QUICK))
    lab.start()
    formed(lab)
    # The representative: the others have to find each other without it.
    node = lab.node(1)
    returned = f"] the address {node.address} is up again"
    gone = f"{node.address} is gone"
    for losses, (away, back) in enumerate(LOSSES.values(), 1):
        ip(node, away)
        assert wait_until(lambda: alone(node), WAIT_S), lab.describe()
        node.wait_logged(gone, losses)
        assert lab.wait_formed(lab.nodes[1:]).quorate
        assert not bound_to_loopback(node)
        ip(node, back)
        # The ring may have formed before the node looked at its address.
        node.wait_logged(returned, losses, WAIT_S)
        formed(lab)
    assert not bound_to_loopback(node)
    assert node.stop() == 0


@pytest.mark.parametrize(
    ("network", "prefix_length", "comes_first"),
    [("10.78.0.{}", 24, False), ("fd78::{}", 64, False), ("fd78::{}", 64, True)],
    ids=["late", "late IPv6", "IPv6 that is still checked"],
)
def test_daemon_that_starts_before_its_address(
    make_lab: LabMaker, network: str, prefix_length: int, comes_first: bool
) -> None:
    lab = make_lab("TT", RingSettings(transport="udpu", network=network, prefix_length=prefix_length))
    node = lab.node(1)
    address = f"{network.format(1)}/{prefix_length}"
    ip(node, ["address", "delete", address, "dev", "eth0"])
    if comes_first:
        # Duplicate address detection starts as soon as the restarted interface has a carrier.
        lab.plug(node, up=False)
        for words in (["link", "set", "eth0", "down"], ["link", "set", "eth0", "up"]):
            ip(node, words)
        ip(node, ["address", "add", address, "dev", "eth0"])
    lab.start()
    node.wait_logged(f"waiting for this node's address {network.format(1)}")
    if comes_first:
        lab.plug(node, up=True)
    else:
        ip(node, ["address", "add", address, "dev", "eth0"])
    lab.wait_formed()


def test_an_address_that_moves_to_a_bridge_keeps_its_node(make_lab: LabMaker) -> None:
    """A network restart may move the address within the settling time for interface changes."""
    lab = make_lab("TTT", RingSettings("udp", token_ms=600, token_coefficient_ms=0, totem={"downcheck": "1000"}))
    lab.start()
    formed(lab)
    node = lab.node(1)
    ip(node, ["link", "add", "br0", "type", "bridge", "mcast_snooping", "0"])
    steps = "link set br0 up; link set eth0 master br0; address flush dev eth0; address add {}/24 dev br0"
    run(node.place, ["sh", "-c", "; ".join(f"ip {step}" for step in steps.format(node.address).split("; "))])
    time.sleep(1.5)
    # An idle ring needs no multicast, but a joining node does.
    assert lab.node(3).stop() == 0
    lab.node(3).start()
    formed(lab)
