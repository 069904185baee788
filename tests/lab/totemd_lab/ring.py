"""A ring under test: corosync and totemd nodes that share a configuration and a network."""

import time
from collections.abc import Collection, Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Protocol

from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.network.reservations import reserve_network
from totemd_lab.nodes import CorosyncNode, Node, TotemdNode, View
from totemd_lab.places import Bridge, LabError, Machine, Namespace, Place, run
from totemd_lab.waiting import wait_until

STAGGER_S = 0.3
"""Delay between node starts in a ring with corosync.

corosync aborts if a join arrives while some nodes have installed a ring and the rest are still in recovery, so two
nodes must not join within a millisecond of each other.
"""

START_MAX_S = 120.0
"""Time allowed for a busy host to start the daemons, before they can join a ring."""


class Lab:
    """Nodes of one ring, numbered from 1, at the settings' addresses (or on 127.0.0.0/8 when `bridged` is false).

    `kinds` has a letter for each node: "C" corosync, "T" totemd. Nothing is started by the constructor.
    """

    def __init__(
        self, directory: Path, kinds: str, settings: RingSettings | None = None, *, bridged: bool = True
    ) -> None:
        self.settings = settings or RingSettings()
        self.directory = directory
        self.nodes: list[Node] = []
        self._places: list[Namespace] = []
        self._bridge: Bridge | None = None
        self._further: list[Bridge] = []
        network = self.settings.network if bridged else _loopback_network()
        others = self.settings.further_networks
        self.members = [
            Member(nodeid, network.format(nodeid), tuple(other.format(nodeid) for other in others))
            for nodeid in range(1, len(kinds) + 1)
        ]
        try:
            if bridged:
                self._bridge = Bridge()
                self._further = [Bridge(f"eth{link}") for link in range(1, len(others) + 1)]
            for member, kind in zip(self.members, kinds, strict=True):
                self._add(member, kind)
        except BaseException:
            self.close()
            raise

    def _add(self, member: Member, kind: str) -> None:
        place: Place = Machine()
        if self._bridge is not None:
            place = namespace = Namespace()
            self._places.append(namespace)
            self._bridge.attach(namespace, f"{member.address}/{self.settings.prefix_length}")
            for bridge, address in zip(self._further, member.further, strict=True):
                bridge.attach(namespace, f"{address}/{self.settings.prefix_length}")
        elif kind == "C":
            raise LabError("corosync has fixed paths and needs a namespace")
        directory = self.directory / member.name
        directory.mkdir(parents=True)
        node = CorosyncNode(member, place, directory) if kind == "C" else TotemdNode(member, place, directory)
        self.nodes.append(node)
        self.configure(node, self.settings)

    @property
    def bridge(self) -> Bridge:
        """The switch of the first network."""
        assert self._bridge is not None
        return self._bridge

    def add_stranger(self) -> tuple[Namespace, str]:
        """Add a namespace whose address is in no nodelist; return the namespace and the address."""
        assert self._bridge is not None
        place = Namespace()
        self._places.append(place)
        address = "10.78.0.200"
        self._bridge.attach(place, f"{address}/24")
        return place, address

    def configure(self, node: Node, settings: RingSettings, nodeids: Collection[int] | None = None) -> None:
        """Write a node's configuration file, listing `nodeids` (default: all nodes)."""
        members = [member for member in self.members if nodeids is None or member.nodeid in nodeids]
        text = corosync_conf(members, settings, str(node.state), str(node.directory / "corosync.log"))
        node.conf.write_text(text)

    def node(self, nodeid: int) -> Node:
        """The node with that number."""
        return self.nodes[nodeid - 1]

    def of_kind(self, kind: str) -> list[Node]:
        """All nodes of one kind, ascending."""
        return [node for node in self.nodes if node.kind == kind]

    def plug(self, node: Node, *, up: bool, link: int = 0) -> None:
        """Connect or disconnect the node's link. The node keeps its address."""
        assert self._bridge is not None
        [self._bridge, *self._further][link].set_port(node.nodeid, up)

    def set_mtu(self, node: Node, mtu_bytes: int) -> None:
        """Set the MTU of the node's interface. The switch does not limit the frame size."""
        assert self._bridge is not None
        self._bridge.set_mtu(node.nodeid, 9000)
        run(node.place, ["ip", "link", "set", "eth0", "mtu", str(mtu_bytes)])

    def start(self, nodes: Iterable[Node] | None = None) -> float:
        """Start nodes (default: all) simultaneously, or staggered if the ring includes corosync.

        Returns the time.monotonic() of the last start.
        """
        pause_s = STAGGER_S if self.of_kind("C") else 0.0
        for index, node in enumerate(self.nodes if nodes is None else nodes):
            if index:
                time.sleep(pause_s)
            node.start()
        return time.monotonic()

    def running(self) -> list[Node]:
        """Nodes whose daemon runs."""
        return [node for node in self.nodes if node.running()]

    def wait_formed(self, nodes: Sequence[Node] | None = None, timeout_s: float = 20.0) -> View:
        """Wait until these nodes (default: all running) all report one ring of exactly these nodes.

        The timeout begins once all their daemons have started. Returns the common view. On timeout, raises LabError
        with each node's view and log.
        """
        chosen = list(self.running() if nodes is None else nodes)
        expected = tuple(node.nodeid for node in chosen)
        # Most polls stop at the first node. Prefer totemd, since each query to corosync spawns a process.
        first, *others = sorted(chosen, key=lambda node: node.kind == "C")
        formed: View | None = None

        def settled() -> bool:
            # Keep this view: by the next query the ring may be re-forming.
            nonlocal formed
            view = first.view()
            if view is not None and view.members == expected and all(node.view() == view for node in others):
                formed = view
            return formed is not None or not all(node.running() for node in chosen)

        wait_until(lambda: all(node.started or not node.running() for node in chosen), START_MAX_S)
        wait_until(settled, timeout_s)
        if formed is None:
            raise LabError(f"no ring of {expected} within {timeout_s} s:\n{self.describe()}")
        return formed

    def describe(self, log_lines: int = 25) -> str:
        """Return each node's view and log tail, for a failure message."""
        parts = []
        for node in self.nodes:
            state = str(node.view()) if node.running() else "does not run"
            # Omit the lines about dropped datagrams, which can be numerous and are rarely relevant.
            lines = [line for line in node.log_text(whole=True).splitlines() if "datagram from" not in line]
            tail = "\n    ".join(lines[-log_lines:])
            parts.append(f"{node!r}: {state}\n    {tail}")
        return "\n".join(parts)

    def close(self) -> None:
        """Kill everything and remove the network. Idempotent."""
        for node in self.nodes:
            node.close()
        for place in self._places:
            place.close()
        for bridge in (self._bridge, *self._further):
            if bridge is not None:
                bridge.close()


class LabMaker(Protocol):
    """The fixtures `make_lab` and `make_loopback_lab`: build a ring's nodes without starting them."""

    def __call__(self, kinds: str, settings: RingSettings | None = None) -> Lab: ...


@cache
def _loopback_network() -> str:
    """Return the address pattern that this process's rings share, so that their output can be compared."""
    return reserve_network() + ".{}"
