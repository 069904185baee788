"""Faults of the network outside the nodes, on a running ring. Each is a context manager that heals the fault on exit.

Unlike an nftables rule in the node's own namespace (`faults`), these give the sender no error and keep the carrier up.
"""

import json
import sys
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import asdict
from pathlib import Path

from totemd_lab.network import relay
from totemd_lab.nodes import Node
from totemd_lab.places import LabError, Namespace, Place, Process, run
from totemd_lab.ring import Lab
from totemd_lab.waiting import wait_until

THIEF_MAC = "02:00:00:00:00:fe"


def impaired(lab: Lab, node: Node, impairment: relay.Impairment) -> AbstractContextManager[None]:
    """Put a relay into the node's cable. Frames that are still delayed when the fault heals are lost."""
    return impaired_port(lab.bridge.place, f"p{node.nodeid}", impairment, node.directory / "relay.log")


@contextmanager
def impaired_port(switch: Place, port: str, impairment: relay.Impairment, output: Path) -> Iterator[None]:
    """Put a relay between a switch and one of its ports. The relay logs to `output`."""
    bridge, near, far = (f"{prefix}-{port}" for prefix in ("side", "near", "far"))
    output.write_text("")
    argv = [sys.executable, "-I", "-S", relay.__file__, near, far, json.dumps(asdict(impairment))]
    with closing(Process(switch, argv, output)) as process:
        wait_until(lambda: "ready" in output.read_text() or not process.running(), 10.0, 0.01)
        if "ready" not in output.read_text():
            raise LabError(f"the relay did not start: {output.read_text()}")
        _ip(
            switch,
            f"link add {bridge} up type bridge mcast_snooping 0 forward_delay 0",
            f"link set {near} master {bridge} up",
            f"link set {far} master br0 up",
            f"link set {port} master {bridge}",
        )
        try:
            yield
            if not process.running():
                raise LabError(f"the relay ended early: {output.read_text()}")
        finally:
            _ip(switch, f"link set {far} nomaster", f"link set {port} master br0", f"link delete {bridge}")


@contextmanager
def silenced(lab: Lab, nodes: Iterable[Node]) -> Iterator[None]:
    """Make the switch forward nothing to or from these nodes."""
    ports = [f"p{node.nodeid}" for node in nodes]
    _ip(lab.bridge.place, *(f"link set {port} nomaster" for port in ports))
    try:
        yield
    finally:
        _ip(lab.bridge.place, *(f"link set {port} master br0" for port in ports))


@contextmanager
def address_stolen(lab: Lab, node: Node) -> Iterator[None]:
    """Give the node's IPv4 address to a second host, which wins in all ARP caches and runs no daemon.

    The node still sends, and receives multicast. Unicast goes to the other host, which answers "port unreachable".
    """
    address = node.member.address
    peers = [peer.place for peer in lab.nodes if peer is not node]
    with closing(Namespace(mounts=())) as thief:
        lab.bridge.attach(thief, f"{address}/{lab.settings.prefix_length}")
        _ip(thief, f"link set eth0 address {THIEF_MAC}")
        for peer in peers:
            _ip(peer, f"neighbour replace {address} lladdr {THIEF_MAC} dev eth0 nud permanent")
        try:
            yield
        finally:
            _ip(thief, "link delete eth0")
            for peer in peers:
                _ip(peer, f"neighbour delete {address} dev eth0")


def _ip(place: Place, *commands: str) -> None:
    run(place, ["ip", "-batch", "-"], text_in="\n".join(commands) + "\n")
