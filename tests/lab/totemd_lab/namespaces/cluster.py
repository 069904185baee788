"""A ring under test: corosync and totemd nodes that share a configuration and a network."""

import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from pathlib import Path
from typing import Protocol

from totemd_lab import faults
from totemd_lab.cluster import View, WiredCluster
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.namespaces.managed import enrol, write_managed
from totemd_lab.namespaces.nodes import CorosyncNode, NamespaceNode, TotemdNode
from totemd_lab.places import Bridge, Namespace

STAGGER_S = 0.3
"""Delay between node starts in a ring with corosync.

corosync aborts if a join arrives while some nodes have installed a ring and the rest are still in recovery, so two
nodes must not join within a millisecond of each other.
"""


class NamespaceCluster(WiredCluster[NamespaceNode]):
    """Nodes of one ring, numbered from 1, at the settings' addresses.

    `kinds` has a letter for each node: "C" corosync, "T" totemd. With `managed`, the nodes get the files of a
    managed cluster. Nothing is started by the constructor.
    """

    def __init__(
        self, directory: Path, kinds: str, settings: RingSettings | None = None, *, managed: bool = False
    ) -> None:
        self.settings = settings or RingSettings()
        self.directory = directory
        self.nodes = []
        self.bridges = []
        self._opened = ExitStack()
        self._partition = ExitStack()
        network = self.settings.network
        others = self.settings.further_networks
        self.members = [
            Member(nodeid, network.format(nodeid), tuple(other.format(nodeid) for other in others))
            for nodeid in range(1, len(kinds) + 1)
        ]
        try:
            for link in range(1 + len(others)):
                self.bridges.append(self.hold(closing(Bridge(f"eth{link}"))))
            for member, kind in zip(self.members, kinds, strict=True):
                self._add(member, kind)
            if managed:
                write_managed(self.nodes, self.settings)
        except BaseException:
            self.close()
            raise

    def _add(self, member: Member, kind: str) -> None:
        place = self.hold(closing(Namespace()))
        for bridge, address in zip(self.bridges, (member.address, *member.further), strict=True):
            bridge.attach(place, f"{address}/{self.settings.prefix_length}")
        directory = self.directory / member.name
        directory.mkdir(parents=True)
        node = CorosyncNode(member, place, directory) if kind == "C" else TotemdNode(member, place, directory)
        self.nodes.append(self.hold(closing(node)))
        self.configure(node, self.settings)

    def replace(self, old: NamespaceNode, kind: type[CorosyncNode | TotemdNode]) -> NamespaceNode:
        """Give a stopped node's namespace and files to a daemon of this kind, without starting it."""
        assert not old.running()
        new = self.hold(closing(kind(old.member, old.place, old.directory)))
        self.nodes[self.nodes.index(old)] = new
        return new

    def port(self, node: NamespaceNode) -> str:
        return f"p{node.nodeid}"

    def add_stranger(self) -> tuple[Namespace, str]:
        """Add a namespace whose address is in no nodelist; return the namespace and the address."""
        place = self.hold(closing(Namespace()))
        address = "10.78.0.200"
        self.bridge.attach(place, f"{address}/24")
        return place, address

    def configure(self, node: NamespaceNode, settings: RingSettings, nodeids: Collection[int] | None = None) -> None:
        """Write a node's configuration file, listing `nodeids` (default: all nodes)."""
        members = [member for member in self.members if nodeids is None or member.nodeid in nodeids]
        text = corosync_conf(members, settings, str(node.state), str(node.directory / "corosync.log"))
        node.conf.write_text(text)

    @property
    def totemds(self) -> list[TotemdNode]:
        """The nodes that run totemd, ascending."""
        return [node for node in self.nodes if isinstance(node, TotemdNode)]

    def of_kind(self, kind: str) -> list[NamespaceNode]:
        """All nodes of one kind, ascending."""
        return [node for node in self.nodes if node.kind == kind]

    def start(self, nodes: Iterable[NamespaceNode] | None = None) -> float:
        """Start nodes (default: all) simultaneously, or staggered if the ring includes corosync.

        Returns the time.monotonic() of the last start.
        """
        pause_s = STAGGER_S if self.of_kind("C") else 0.0
        for index, node in enumerate(self.nodes if nodes is None else nodes):
            if index:
                time.sleep(pause_s)
            node.start()
        return time.monotonic()

    def enrol(self) -> None:
        """Start the nodes as a managed cluster, one by one, with `totemctl cluster create` and `join`."""
        enrol(self.totemds, self.settings)

    def wait_formed(
        self, nodes: Sequence[NamespaceNode] | None = None, timeout_s: float = 20.0, *, quorate: bool = False
    ) -> View:
        # Most polls stop at the first node. Prefer totemd, since each query to corosync spawns a process.
        chosen = sorted(self.running() if nodes is None else nodes, key=lambda node: node.kind == "C")
        return super().wait_formed(chosen, timeout_s, quorate=quorate)

    def hold[T](self, fault: AbstractContextManager[T]) -> T:
        """Enter a context that lasts until the cluster is closed."""
        return self._opened.enter_context(fault)

    def partition(self, *groups: Iterable[NamespaceNode]) -> None:
        sides = {node: index for index, group in enumerate(groups) for node in group}
        # The new rules come first, so that nothing passes in between.
        with self._partition:
            self._partition = ExitStack()
            for node in self.nodes:
                if far := [peer.member for peer in self.nodes if sides.get(peer) != sides.get(node)]:
                    addresses = [address for peer in far for address in (peer.address, *peer.further)]
                    self._partition.enter_context(faults.deaf_to(node, *addresses))

    def power_off(self, node: NamespaceNode) -> None:
        # The namespace and the crash notifier outlive the daemon, and must stay silent.
        node.until_start.enter_context(faults.firewalled(node))
        node.close()

    def close(self) -> None:
        self._opened.close()


class LabMaker(Protocol):
    """The fixture `make_lab`: build a ring's nodes without starting them."""

    def __call__(
        self, kinds: str, settings: RingSettings | None = None, *, managed: bool = False
    ) -> NamespaceCluster: ...
