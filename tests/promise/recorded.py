"""The lab's recorders and its judge of order, on a ring whose nodes are restarted with other versions.

Unlike `traffic`, every node sends all the time, also while it stops and joins.
"""

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import product

from simulator.checkers import check_all
from simulator.history import Calm, Configured, Delivered, Event, Limits
from totemd_lab.judges.recorder import FLUSH_S, LIGHT_BYTES_MAX
from totemd_lab.judges.recordings import DaemonRun, Recordings, read_recordings, start_recorder
from totemd_lab.loopback import LoopbackCluster, LoopbackNode
from totemd_lab.places import SLOWNESS
from totemd_lab.waiting import wait_until

RATE_PER_S = 30.0
LIVES_PER_NODE = 1000
TIMEOUT_S = 20.0
POLL_S = 0.25
KINDS = ("small", "large", "safe")


class Recorders:
    """One recorder for each node; see `recorded`. End daemons with `stop` or `kill`, so that the judge is told."""

    def __init__(self, cluster: LoopbackCluster, opened: ExitStack) -> None:
        self._cluster = cluster
        self._paths = [node.directory / "recording" for node in cluster.nodes]
        self._ended: list[DaemonRun] = []
        self._processes = [
            opened.enter_context(closing(start_recorder(node, path, node.nodeid * LIVES_PER_NODE, RATE_PER_S, "1")))
            for node, path in zip(cluster.nodes, self._paths, strict=True)
        ]

    def stop(self, node: LoopbackNode) -> None:
        with self._ending(node, signal.SIGTERM):
            assert node.stop() == 0, node.log_tail()

    def kill(self, node: LoopbackNode) -> None:
        with self._ending(node, signal.SIGKILL):
            node.kill()

    @contextmanager
    def _ending(self, node: LoopbackNode, how: signal.Signals) -> Iterator[None]:
        run = DaemonRun(node.nodeid, "T", node.pid, started=0.0, asked={how}, terminated=time.monotonic())
        yield
        run.ended, run.status = time.monotonic(), node.daemon.exit_status
        self._ended.append(run)

    def wait_progress(self) -> None:
        """Wait until each node has delivered each kind of message from each node, all in the present ring."""
        nodeids = [node.nodeid for node in self._cluster.nodes]
        wanted = set(product(nodeids, nodeids, KINDS))

        def missing() -> set[tuple[int, int, str]]:
            events = self._read().events
            newest = max((event.ring.seq for event in events if isinstance(event, Configured)), default=0)
            return wanted - set(_deliveries(events, newest))

        assert wait_until(lambda: not missing(), TIMEOUT_S, POLL_S), (
            f"(node, sender, kind) without a delivery: {sorted(missing())}\n{self._cluster.describe()}"
        )

    def judge(self) -> None:
        """Stop sending, and check the whole history: order, gaps, losses, views and quorum."""
        calm = Calm(time.monotonic(), tuple(node.nodeid for node in self._cluster.nodes))
        for process in self._processes:
            process.signal(signal.SIGUSR1)
        # A recorder writes its file out only now and then, and messages may still be on their way.
        time.sleep(2 * FLUSH_S)
        assert wait_until(lambda: not self._violations(calm), TIMEOUT_S, POLL_S), "\n".join(self._violations(calm))
        for process in self._processes:
            assert process.running(), process.output.read_text()

    def _violations(self, calm: Calm) -> list[str]:
        recordings = self._read()
        history = sorted([*recordings.events, calm], key=lambda event: event.time)
        violations = check_all(history, Limits(settle_s=TIMEOUT_S * SLOWNESS))
        return [*(f"{one.property} [{one.anchor}]: {one.text}" for one in violations), *recordings.cuts]

    def _read(self) -> Recordings:
        return read_recordings(self._paths, "T" * len(self._paths), self._ended)


def _deliveries(events: list[Event], ring_seq: int) -> Iterator[tuple[int, int, str]]:
    """Yield the deliveries in one ring as (node, sender, kind)."""
    rings = {}
    for event in events:
        if isinstance(event, Configured):
            rings[event.life] = event.ring.seq
        elif isinstance(event, Delivered) and rings.get(event.life) == ring_seq:
            # A recording's digest ends with the message's length.
            yield (
                event.node,
                event.sender[0],
                "large" if int.from_bytes(event.digest[4:]) > LIGHT_BYTES_MAX else "small",
            )
            if event.safe:
                yield event.node, event.sender[0], "safe"


@contextmanager
def recorded(cluster: LoopbackCluster) -> Iterator[Recorders]:
    """Send messages of 16 B to 300 kB, agreed and safe, on every node. Judge the recordings at the end."""
    with ExitStack() as opened:
        recorders = Recorders(cluster, opened)
        recorders.wait_progress()
        yield recorders
        recorders.judge()
