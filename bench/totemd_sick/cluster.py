"""A ring in network namespaces with a recording client on every node."""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import NamespaceCluster, TotemdNode
from totemd_lab.places import LabError, Machine, Process
from totemd_lab.waiting import wait_until
from totemd_sick.traces import Trace, all_delivered_since, parse_trace

RINGS: Final = ("udp", "udpu", "knet", "managed")
RECORDER_PATH: Final = Path(__file__).parents[2] / "tests" / "chaos"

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
            key = directory / "key"
            key.touch(0o600)
            key.write_bytes(os.urandom(128))
            totem |= {"secauth": "on", "keyfile": str(key)}
        return RingSettings("udp" if self.ring == "managed" else self.ring, token_ms=self.token_ms, totem=totem)


class Cluster:
    """The running nodes and what their clients have recorded."""

    def __init__(self, lab: NamespaceCluster) -> None:
        self.lab = lab
        self.nodes = {node.nodeid: node for node in lab.nodes if isinstance(node, TotemdNode)}

    def traces(self) -> dict[int, Trace]:
        """The recordings so far, by node id. A client writes its file at least twice a second."""
        return {nodeid: parse_trace(_recording(node).read_text()) for nodeid, node in self.nodes.items()}

    def is_whole(self) -> bool:
        """Whether all nodes are quorate in one ring."""
        view, *others = {node.view() for node in self.nodes.values()}
        return not others and view is not None and view.quorate and view.members == tuple(self.nodes)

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

        def settled(node: TotemdNode) -> bool:
            view = node.view()
            if view is None:
                return False
            if node.nodeid in quorate:
                return view.quorate and set(view.members) == quorate
            return not view.quorate and quorate.isdisjoint(view.members)

        return wait_until(lambda: all(map(settled, self.nodes.values())), timeout_s, 0.2)


def _recording(node: TotemdNode) -> Path:
    return node.directory / "recording"


@contextmanager
def running_cluster(directory: Path, setup: Setup) -> Iterator[Cluster]:
    """Start the daemons and their clients, and wait until messages flow. Raises LabError if they do not."""
    with ExitStack() as stack:
        lab = stack.enter_context(NamespaceCluster(directory, "T" * setup.nodes, setup.settings(directory)))
        if setup.ring == "managed":
            lab.enrol()
        else:
            lab.start()
        lab.wait_formed()
        cluster = Cluster(lab)
        for node in cluster.nodes.values():
            _recording(node).touch()
            first_life = str(node.nodeid * 1_000_000)
            arguments = [str(node.socket), str(node.nodeid), first_life, str(setup.rate_per_s), "sick"]
            argv = [sys.executable, "-m", "totemd_chaos.recorder", *arguments, str(_recording(node))]
            argv += [] if setup.heavy else ["light"]
            process = Process(Machine(), argv, node.directory / "recorder.log", {"PYTHONPATH": str(RECORDER_PATH)})
            stack.enter_context(closing(process))
        time.sleep(WARM_UP_S - 0.5)
        if cluster.wait_working(60.0) is None:
            raise LabError(f"no messages are delivered before the fault:\n{lab.describe()}")
        yield cluster
