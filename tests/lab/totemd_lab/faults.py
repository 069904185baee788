"""The lab's faults. Each is a context manager that undoes the fault on exit, without waiting for the recovery.

Faults may overlap, and end in any order. The first group suits every back end. The others need nodes with network
stacks of their own: packet filters act inside a node, and the rest in the cables and switches of a `WiredCluster`.
"""

import itertools
import json
import os
import re
import signal
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Self

from totemd_lab import proc
from totemd_lab.booted import BootedNode
from totemd_lab.cluster import Cluster, Node, WiredCluster
from totemd_lab.network import relay
from totemd_lab.places import LabError, Machine, Namespace, Place, Process, run
from totemd_lab.waiting import wait_until

if TYPE_CHECKING:
    from totemd_lab.namespaces.nodes import NamespaceNode

THIEF_MAC = "02:00:00:00:00:fe"

_table_numbers = itertools.count(1)


@contextmanager
def stopped(node: Node) -> Iterator[None]:
    """Shut a node down cleanly."""
    node.stop()
    yield
    node.start()


@contextmanager
def crashed(node: Node) -> Iterator[None]:
    """Kill a node. The others can notice at once."""
    node.kill()
    yield
    node.start()


@contextmanager
def paused(*nodes: Node) -> Iterator[None]:
    """Freeze nodes, like paused virtual machines whose clocks keep running."""
    with ExitStack() as stack:
        for node in nodes:
            node.pause()
            stack.callback(node.resume)
        yield


@contextmanager
def partitioned[N: Node](cluster: Cluster[N], *groups: Iterable[N]) -> Iterator[None]:
    """Split the network. The nodes not listed form one more group."""
    cluster.partition(*groups)
    try:
        yield
    finally:
        cluster.heal()


def cut_off[N: Node](cluster: Cluster[N], *nodes: N) -> AbstractContextManager[None]:
    """Drop all traffic of these nodes, also between them. Their carrier stays up."""
    return partitioned(cluster, *([node] for node in nodes))


def power_off[N: Node](cluster: Cluster[N], node: N) -> None:
    """Cut a node's power for good, or until it is started."""
    cluster.power_off(node)


@contextmanager
def powered_off[N: Node](cluster: Cluster[N], node: N) -> Iterator[None]:
    """Cut a node's power, and start it again on exit."""
    power_off(cluster, node)
    yield
    node.start()


@contextmanager
def busy_cpus(processes: int | None = None, limit_s: int = 300) -> Iterator[None]:
    """Run busy processes, by default one for each CPU."""
    argv = ["bash", "-c", f"while ((SECONDS < {limit_s})); do :; done"]
    with ExitStack() as stack:
        for _ in range(len(os.sched_getaffinity(0)) if processes is None else processes):
            stack.enter_context(closing(Process(Machine(), argv, Path(os.devnull))))
        yield


@contextmanager
def units_stopped(node: BootedNode, *units: str) -> Iterator[None]:
    """Stop systemd units on a booted host."""
    node.must("systemctl", "stop", *units)
    yield
    node.must("systemctl", "start", *units)


def init_frozen(node: BootedNode) -> AbstractContextManager[None]:
    """Freeze only systemd on a booted host."""
    return cgroup_frozen(node.cgroup / "init.scope")


@contextmanager
def cgroup_frozen(cgroup: Path) -> Iterator[None]:
    """Freeze a part of a booted host. No SIGCONT resumes it."""
    freeze = cgroup / "cgroup.freeze"
    freeze.write_text("1")
    try:
        yield
    finally:
        freeze.write_text("0")


class Filter:
    """The same nftables rules in several places, given by hook. Each filter has a table of its own."""

    def __init__(self, places: Iterable[Place], family: str = "inet", **rules: str) -> None:
        self.places = list(places)
        if any(isinstance(place, Machine) for place in self.places):
            raise LabError("a packet filter needs a network namespace, or it would act on this host")
        self._table = f"table {family} lab{next(_table_numbers)}"
        self.chains = "".join(
            f"chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}\n" for hook, rule in rules.items()
        )

    def __enter__(self) -> Self:
        self._nft(f"{self._table} {{\n{self.chains}}}\n")
        return self

    def __exit__(self, *_: object) -> None:
        # Declare the table first, because a reboot may have removed it.
        self._nft(f"{self._table}\ndelete {self._table}\n")

    def matched(self) -> list[int]:
        """Return, for each place, how many packets the rules with a `counter` have matched so far."""
        return [sum(map(int, re.findall(r"packets (\d+)", text))) for text in self._nft(f"list {self._table}\n")]

    def _nft(self, commands: str) -> list[str]:
        return [run(place, ["nft", "-f", "-"], text_in=commands).stdout for place in self.places]


def lossy(*nodes: Node, percent: int = 100) -> Filter:
    """Drop a random percentage of these nodes' inbound UDP datagrams."""
    return _dropping(nodes, "meta l4proto udp", percent)


def multicast_lost(*nodes: Node, percent: int = 100, interface: str = "") -> Filter:
    """Drop a random percentage of these nodes' inbound UDP multicasts, on one interface or on all."""
    where = interface and f'iifname "{interface}" '
    return _dropping(nodes, f"{where}ip daddr 224.0.0.0/4 meta l4proto udp", percent)


def messages_lost(*nodes: Node) -> Filter:
    """Drop all inbound messages of an unencrypted ring, including unicast retransmissions. Tokens still pass."""
    return _dropping(nodes, "meta l4proto udp @th,88,8 1")


def deaf_to(node: Node, *addresses: str) -> Filter:
    """Drop all that the node receives from these addresses. The other direction still works."""
    rules = (f"{'ip6' if ':' in address else 'ip'} saddr {address} counter drop" for address in addresses)
    return Filter([node.place], input="; ".join(rules))


def firewalled(node: Node) -> Filter:
    """Drop all traffic inside the node, but keep the carrier up, as in a bond failover or a paused guest.

    Without carrier, the kernel would flush its neighbour cache and retry resolution only once a second.
    """
    return Filter([node.place], input="counter drop", output="counter drop")


def port_rejected(node: Node, port: int) -> Filter:
    """Reject a UDP port inbound (ICMP port unreachable), and drop it outbound."""
    return Filter([node.place], input=f"udp dport {port} counter reject", output=f"udp dport {port} counter drop")


def _dropping(nodes: Iterable[Node], match: str, percent: int = 100) -> Filter:
    chance = f"numgen random mod 100 < {percent} " if percent < 100 else ""
    return Filter((node.place for node in nodes), input=f"{match} {chance}counter drop")


def in_switch[N: Node](cluster: WiredCluster[N], rules: str) -> Filter:
    """Filter the frames that the first switch forwards. The sender gets no error, and the carrier stays up."""
    return Filter([cluster.bridge.place], "bridge", forward=rules)


def link_cut[N: Node](cluster: WiredCluster[N], one: N, other: N) -> Filter:
    """Drop all frames between two nodes at the switch. Both still reach the others."""
    ports = f"{{ {cluster.port(one)}, {cluster.port(other)} }}"
    return in_switch(cluster, f"iifname {ports} oifname {ports} counter drop")


@contextmanager
def unplugged[N: Node](cluster: WiredCluster[N], node: N, link: int = 0) -> Iterator[None]:
    """Pull one of the node's cables, so that it loses the carrier."""
    cluster.plug(node, up=False, link=link)
    try:
        yield
    finally:
        cluster.plug(node, up=True, link=link)


@contextmanager
def mtu_changed(node: Node, mtu_bytes: int) -> Iterator[None]:
    """Change the MTU of the node's first interface."""
    before = json.loads(run(node.place, ["ip", "-json", "link", "show", "eth0"]).stdout)[0]["mtu"]
    _ip(node.place, f"link set eth0 mtu {mtu_bytes}")
    try:
        yield
    finally:
        _ip(node.place, f"link set eth0 mtu {before}")


@contextmanager
def impaired[N: Node](cluster: WiredCluster[N], node: N, impairment: relay.Impairment) -> Iterator[None]:
    """Put a relay into the node's cable. Frames that are still delayed when the fault heals are lost."""
    switch, port = cluster.bridge.place, cluster.port(node)
    bridge, near, far = (f"{prefix}-{port}" for prefix in ("side", "near", "far"))
    argv = [sys.executable, "-I", "-S", relay.__file__, near, far, json.dumps(asdict(impairment))]
    with tempfile.NamedTemporaryFile() as log, closing(Process(switch, argv, Path(log.name))) as process:
        output = process.output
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


def kill_without_notice(node: NamespaceNode) -> None:
    """Kill a daemon together with its crash notifier, as the kill of its cgroup does. Its host stays up."""
    for pid in proc.children(node.pid):
        os.kill(pid, signal.SIGKILL)
    node.kill()


@contextmanager
def silenced[N: Node](cluster: WiredCluster[N], nodes: Iterable[N]) -> Iterator[None]:
    """Make the first switch forward nothing to or from these nodes. Unlike `cut_off`, this also stops ARP."""
    ports = [cluster.port(node) for node in nodes]
    _ip(cluster.bridge.place, *(f"link set {port} nomaster" for port in ports))
    try:
        yield
    finally:
        _ip(cluster.bridge.place, *(f"link set {port} master br0" for port in ports))


@contextmanager
def address_stolen[N: Node](cluster: WiredCluster[N], node: N) -> Iterator[None]:
    """Give the node's IPv4 address to a second host, which wins in all ARP caches and runs no daemon.

    The node still sends, and receives multicast. Unicast goes to the other host, which answers "port unreachable".
    """
    address = node.address
    peers = [peer.place for peer in cluster.nodes if peer is not node]
    with closing(Namespace(mounts=())) as thief:
        cluster.bridge.attach(thief, f"{address}/24")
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
