"""A ring under test: nodes of both kinds with one configuration on one network."""

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Protocol

from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.network.reservations import reserve_network
from totemd_lab.nodes import CorosyncNode, Node, TotemdNode, View
from totemd_lab.places import SLOWNESS, Bridge, LabError, Machine, Namespace, Place, run

STAGGER_S = 0.3
"""Between starts in a ring with real nodes. They abort when a join reaches them while a part of them has installed a
ring and the rest is still in recovery, so no newcomer may come within a millisecond of another."""

START_MAX_S = 120.0
"""What a busy machine may take to start the nodes' programs, before any of them can take part in a ring."""

POLL_S = 0.05
VAIN_LOOK_S = 1.0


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
        """A place on the network that no nodelist knows, and its address."""
        assert self._bridge is not None
        place = Namespace()
        self._places.append(place)
        address = "10.78.0.200"
        self._bridge.attach(place, f"{address}/24")
        return place, address

    def configure(self, node: Node, settings: RingSettings, nodeids: Collection[int] | None = None) -> None:
        """Write a node's configuration file, with these nodes, or all."""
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
        """Put the node's cable in, or pull it: its address stays, nothing passes."""
        assert self._bridge is not None
        [self._bridge, *self._further][link].set_port(node.nodeid, up)

    def set_mtu(self, node: Node, mtu_bytes: int) -> None:
        """What the node's interface carries; the switch carries frames of any size."""
        assert self._bridge is not None
        self._bridge.set_mtu(node.nodeid, 9000)
        run(node.place, ["ip", "link", "set", "eth0", "mtu", str(mtu_bytes)])

    def start(self, nodes: Iterable[Node] | None = None) -> float:
        """Start nodes (default: all): in the same instant, unless corosync is among the ring's nodes.

        Returns when the last was started, by time.monotonic().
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
        """Wait until exactly these nodes (default: all that run) form one ring in their own eyes, all of them.

        The time counts from when all their programs have started. Returns the common view. Raises LabError with
        everyone's view and log when it does not happen.
        """
        chosen = list(self.running() if nodes is None else nodes)
        expected = tuple(node.nodeid for node in chosen)
        # Most looks end with the first node, and a real one costs a process each time.
        first, *others = sorted(chosen, key=lambda node: node.kind == "C")
        formed: View | None = None

        def settled() -> bool:
            # Looked at once only: by the next look the ring may be under way to another one again.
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
        """Everyone's view and the end of everyone's log, for a failure's message."""
        parts = []
        for node in self.nodes:
            state = str(node.view()) if node.running() else "does not run"
            # Dropped datagrams can be many, and are seldom what one looks for.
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


_vain: list[Callable[[], bool]] = []


@contextmanager
def waiting_is_vain_if(lost: Callable[[], bool]) -> Iterator[None]:
    """Meanwhile `wait_until` gives up as soon as this is so."""
    _vain.append(lost)
    try:
        yield
    finally:
        _vain.remove(lost)


def wait_until(condition: Callable[[], bool], timeout_s: float, poll_s: float = POLL_S) -> bool:
    """Poll until the condition holds; the time is stretched by SLOWNESS. Returns whether it came to hold."""
    now = time.monotonic()
    deadline, look_at = now + timeout_s * SLOWNESS, now + VAIN_LOOK_S
    while not condition():
        now = time.monotonic()
        if now > look_at:
            look_at = now + VAIN_LOOK_S
            if any(lost() for lost in _vain):
                return False
        if now > deadline:
            return False
        time.sleep(poll_s)
    return True


@cache
def _loopback_network() -> str:
    """Return the address pattern that this process's rings share, so that their output can be compared."""
    return reserve_network() + ".{}"
