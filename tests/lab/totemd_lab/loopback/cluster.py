"""Hosts on loopback, and the three ways to make a cluster of them."""

import os
import random
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Protocol

from totemd.client import open_files
from totemd.testing.managed import for_loopback, provision
from totemd_lab.cluster import NAMES, Cluster
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.loopback.node import LoopbackNode
from totemd_lab.loopback.programs import Store, retry_until, wait_writable
from totemd_lab.network.reservations import reserve_network, reserve_port
from totemd_lab.places import PYTHON, LabError
from totemd_lab.waiting import wait_for, wait_until

_shared_network = cache(reserve_network)
"""The network that this process's hand-configured rings share, so that their output can be compared."""


class LoopbackCluster(Cluster[LoopbackNode]):
    """Hosts that run the totemd of `python`. It is empty until `configure_by_hand`, `provision`, `form` or `add`."""

    settings: RingSettings
    """The settings of a hand-configured ring."""

    def __init__(self, directory: Path, python: str = PYTHON, port: int = 0) -> None:
        self.directory = directory
        self.python = python
        self.nodes = []
        self.port = port or reserve_port()

    def add(self, name: str, number: int, network: str = "127.0.0") -> LoopbackNode:
        """Add a host without any files. `number` ends its address, and is its node id until it joins."""
        self.nodes.append(LoopbackNode(self.directory / name, number, f"{network}.{number}", self.python))
        return self.nodes[-1]

    def configure_by_hand(self, count: int, settings: RingSettings | None = None) -> None:
        """Add the nodes n1, n2 and so on of an unmanaged ring, without starting them. The ring uses `port`."""
        self.settings = replace(settings or RingSettings(transport="udpu"), port=self.port)
        for node in [self.add(f"n{nodeid}", nodeid, _shared_network()) for nodeid in range(1, count + 1)]:
            node.has_own_keyfile = False
            node.state.mkdir()
            self.configure(node, self.settings)

    def configure(self, node: LoopbackNode, settings: RingSettings, nodeids: Collection[int] | None = None) -> None:
        """Write the configuration file of a hand-configured node, listing `nodeids` (default: all nodes)."""
        members = [Member(one.nodeid, one.address) for one in self.nodes if nodeids is None or one.nodeid in nodeids]
        node.config.write_text(corosync_conf(members, settings, str(node.state), str(node.directory / "corosync.log")))

    def provision(self, count: int, token_ms: int = 400) -> None:
        """Add the nodes of a managed cluster, without starting them. This is much faster than `form`."""
        network = reserve_network()
        nodes = [self.add(name, nodeid, network) for nodeid, name in enumerate(NAMES[:count], 1)]
        addresses = {node.directory: node.address for node in nodes}
        text = provision("sea", addresses, self.port, {"token": token_ms, "token_coefficient": 0})
        for node in nodes:
            node.config.write_text(text)

    def form(self, *names: str, token_ms: int = 1000) -> list[LoopbackNode]:
        """Add hosts, and start them as a managed cluster with multicast, by `totemctl cluster create` and `join`."""
        first, *others = nodes = [self.add(name, number) for number, name in enumerate(names, 1)]
        self.create(first, token_ms=token_ms)
        for node in others:
            node.join(ticket(first))
        settled(nodes)
        return nodes

    def create(self, node: LoopbackNode, *more: str, token_ms: int = 1000) -> None:
        """Create a cluster with `node` as its first node, and start the daemon.

        The default `token_ms` detects failures quickly. In tests without failures, a longer one keeps the ring stable
        on a busy host.
        """
        group = f"239.255.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        options = ["--node-name", node.name, "--address", node.address, "--token-ms", str(token_ms)]
        node.run("create", "sea", *options, "--mcast-addr", group, "--mcast-port", str(self.port), *node.files, *more)
        # Edit the file before the first start, as an operator would.
        node.config.write_text(for_loopback(node.config.read_text(), {"join_port": self.port, "token_coefficient": 0}))
        node.nodeid = 1
        node.start()
        wait_for(f"{node.name} is quorate", lambda: node.is_settled(1), 15)

    @property
    def stores(self) -> list[Store]:
        return [node.store for node in self.nodes]

    def start_stores(self) -> list[Store]:
        """Start all file stores, and return them once they are writable."""
        for store in self.stores:
            store.start()
        wait_writable(self.stores, 60)
        # In an encrypted ring, today's stores then create /private, which a test could take for its own change.
        if all(store.python == PYTHON and store.status()["sealed"] for store in self.stores):
            for store in self.stores:
                with open_files(store.socket) as files:
                    retry_until("/private exists", partial(files.stat, "/private"))
        return self.stores

    def wait_quorate(self, nodes: Sequence[LoopbackNode] | None = None) -> None:
        """Wait until exactly these nodes (default: all, whether they run or not) are a ring with quorum."""
        self.wait_formed(nodes or self.nodes, quorate=True)

    def wait_version(self, version: int, nodes: Sequence[LoopbackNode] | None = None) -> None:
        """Wait until these nodes (default: all) have applied, confirmed and written this configuration version."""

        def has_it(node: LoopbackNode) -> bool:
            with node.client() as client:
                shown = client.config_show()
            return shown.version == version and shown.confirmed and node.config.read_text() == shown.text

        retry_until(f"version {version}", lambda: all(map(has_it, nodes or self.nodes)))

    def partition(self, *groups: Iterable[LoopbackNode]) -> None:
        if groups:
            raise LabError("these nodes share one network stack: use a NamespaceCluster, or totemd.testing.Cluster")

    def close(self) -> None:
        for node in self.nodes:
            node.adopt()
            node.store.kill()
            node.kill()

    def __exit__(self, *_: object) -> None:
        self.close()
        # A fixture does not see its test's failure, so print in any case: pytest shows this only after a failure.
        if "PYTEST_CURRENT_TEST" in os.environ:
            print(*(node.log_tail(40) for node in self.nodes), sep="\n")


class LoopbackMaker(Protocol):
    """The fixture `make_loopback`: build a hand-configured ring without starting it."""

    def __call__(self, count: int, settings: RingSettings | None = None) -> LoopbackCluster: ...


@contextmanager
def managed_cluster(directory: Path, count: int = 3, token_ms: int = 400) -> Iterator[LoopbackCluster]:
    """Run a provisioned cluster, and yield it once it has quorum."""
    with LoopbackCluster(directory) as cluster:
        cluster.provision(count, token_ms)
        cluster.start()
        cluster.wait_quorate()
        yield cluster


def settled(members: Sequence[LoopbackNode], timeout_s: float = 20) -> None:
    """Wait until all members have the same configuration, vote in one ring, and none is joining or leaving."""

    def done() -> bool:
        texts = {node.config.read_text() for node in members}
        half_in = any(word in text for text in texts for word in ("joining_votes:", "leaving:"))
        return len(texts) == 1 and not half_in and all(node.is_settled(len(members)) for node in members)

    assert wait_until(done, timeout_s), "\n".join(["not settled:", *(node.log_tail() for node in members)])


def ticket(node: LoopbackNode, *more: str) -> str:
    text: str = node.ask("invite", *more)["ticket"]
    return text
