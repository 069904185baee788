"""A ring in network namespaces with a recording client on every node."""

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from totemd_lab.cluster import Node
from totemd_lab.configuration import RingSettings, write_key
from totemd_lab.judges.quorum import Trace, parse_trace
from totemd_lab.judges.recordings import start_recorder
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.places import LabError
from totemd_lab.waiting import wait_until
from totemd_sick.traces import all_delivered_since

RINGS: Final = ("udp", "udpu", "knet", "managed")

WARM_UP_S: Final = 2.0
"""Wait before the first fault, so that the daemons have probed each other's hosts."""


@dataclass(frozen=True)
class Setup:
    """The configuration of a ring. None leaves a key out of the file."""

    ring: str
    """One of RINGS. knet and managed rings are encrypted, udp and udpu rings are not."""
    nodes: int = 3
    silence_ms: int | None = 1000
    token_ms: int | None = None
    rate_per_s: float = 5.0
    """Messages of each node's client."""
    heavy: bool = False
    """Messages of up to 300 kB, 30 % of them safe, instead of agreed messages of up to 4 kB."""

    def settings(self, directory: Path) -> RingSettings:
        """The lab's settings. Writes a key into `directory` if the ring needs one."""
        totem = {} if self.silence_ms is None else {"silence": str(self.silence_ms)}
        if self.ring == "knet":
            totem |= {"secauth": "on", "keyfile": write_key(directory / "key")}
        return RingSettings("udp" if self.ring == "managed" else self.ring, token_ms=self.token_ms, totem=totem)


class RecordedRing(NamespaceCluster):
    """The running nodes and what their clients have recorded."""

    def traces(self) -> dict[int, Trace]:
        """The recordings so far, by node id. A client writes its file at least twice a second."""
        return {node.nodeid: parse_trace((node.directory / "recording").read_text()) for node in self.nodes}

    def is_whole(self) -> bool:
        """Whether all nodes are quorate in one ring."""
        view, *others = {node.view() for node in self.nodes}
        return (
            not others
            and view is not None
            and view.quorate
            and view.members == tuple(node.nodeid for node in self.nodes)
        )

    def wait_working(self, timeout_s: float) -> float | None:
        """Wait until the ring is whole and every node has received a new message from every node.

        Returns the seconds until the ring was whole and delivered its first such message, or None after the timeout.
        """
        began = time.monotonic()
        whole_at: float | None = None
        while (now := time.monotonic()) < began + timeout_s:
            whole_at = (whole_at or now) if self.is_whole() else None
            if whole_at is not None and (first := all_delivered_since(self.traces(), began)) is not None:
                return max(whole_at, first) - began
            time.sleep(0.25)
        return None

    def wait_quorum(self, quorate: set[int], timeout_s: float) -> bool:
        """Wait until these nodes are quorate in a ring of their own, and each other node is inquorate in another."""

        def settled(node: Node) -> bool:
            view = node.view()
            if view is None:
                return False
            if node.nodeid in quorate:
                return view.quorate and set(view.members) == quorate
            return not view.quorate and quorate.isdisjoint(view.members)

        return wait_until(lambda: all(map(settled, self.nodes)), timeout_s, 0.2)


@contextmanager
def running_cluster(directory: Path, setup: Setup) -> Iterator[RecordedRing]:
    """Start the daemons and their clients, and wait until messages flow. Raises LabError if they do not."""
    with RecordedRing(directory, "T" * setup.nodes, setup.settings(directory)) as cluster:
        if setup.ring == "managed":
            cluster.enrol()
        else:
            cluster.start()
        cluster.wait_formed()
        light = [] if setup.heavy else ["light"]
        for node in cluster.nodes:
            path, life = node.directory / "recording", node.nodeid * 1_000_000
            cluster.hold(closing(start_recorder(node, path, life, setup.rate_per_s, "sick", *light)))
        time.sleep(WARM_UP_S - 0.5)
        if cluster.wait_working(60.0) is None:
            raise LabError(f"no messages are delivered before the fault:\n{cluster.describe()}")
        yield cluster
