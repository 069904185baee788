"""Cells in which clients on all nodes send and record."""

import re
import time
from array import array
from pathlib import Path

from totemd_bench.figures import Figures, cost_figures, latency_figures, load_figures, parse_client, worst_node_figures
from totemd_bench.plan import HOPS_DELAY_MS, IDEAL, LIBCPG, Network, Step
from totemd_bench.stage import SOURCES, Ring, RingError
from totemd_lab.namespaces import NamespaceNode, TotemdNode
from totemd_lab.places import Process

POLL_S = 0.05
PATIENCE_S = 20
"""Time allowed in addition to the send phase, for joining the group and draining messages in flight."""
BURST_RATE_PER_S = 1_000_000
"""The rate at which the messages of a burst are due."""
SETTLE_S = 0.5
"""Wait after a client fails, so that other clients can fail too and the daemons can log the cause."""
REASON = re.compile(r"was disconnected|formed: members|A new membership")
"""Matches daemon log lines that explain why a group lost a member."""


class LoadRun:
    """One round of one cell."""

    def __init__(self, ring: Ring, step: Step, seconds: float, tag: str, sender: int = 0) -> None:
        """`sender` is the index of the node that sends if only one does. A burst is allowed to take `seconds`."""
        self._nodes = ring.nodes[sender:] + ring.nodes[:sender]
        self._ring = ring
        self._cell = step.cell
        self._client = step.client
        self._seconds = seconds
        self._tag = tag
        self._limit_s = int(seconds + PATIENCE_S + len(ring.nodes) / 4)

    def run(self) -> Figures:
        """Measure. Raises RingError with the reason when a client fails."""
        processes: list[Process] = []
        # The clients join without loss, so that they start together.
        lossless = Network(self._cell.network.delay_ms)
        if self._cell.network != IDEAL:
            self._ring.yield_to_switch()
        try:
            self._ring.switch.set_network(lossless)
            for index, node in enumerate(self._nodes):
                processes.append(Process(node.place, self._argv(index, node), self._file(node, "output")))
            self._wait(processes)
            switch = self._ring.switch.set_network(lossless)
            return self._figures([process.output.read_text() for process in processes]) | switch
        except ValueError as error:
            raise RingError(str(error)) from None
        finally:
            for process in processes:
                process.close()
            for node in self._nodes:
                self._file(node, "records").unlink(missing_ok=True)

    def _wait(self, processes: list[Process]) -> None:
        """Wait until all clients have exited. Raises RingError at the first failure."""
        deadline = time.monotonic() + self._limit_s + 5
        waiting = dict(zip(self._nodes, processes, strict=True))
        joining = self._cell.network != IDEAL
        while waiting:
            time.sleep(POLL_S)
            if joining and all(process.output.stat().st_size for process in processes):
                joining = False
                self._ring.switch.set_network(self._cell.network)
            for node, process in [*waiting.items()]:
                if process.running():
                    continue
                if process.wait(1.0) != 0:
                    raise RingError(self._why(waiting))
                del waiting[node]
            if time.monotonic() > deadline:
                raise RingError(f"the clients of {', '.join(node.name for node in waiting)} do not end")

    def _why(self, waiting: dict[NamespaceNode, Process]) -> str:
        """Collect the output and daemon logs of all failed clients, since one failure causes others."""
        time.sleep(SETTLE_S)
        reasons = []
        for node, process in waiting.items():
            if not process.running() and process.wait(1.0) != 0:
                said = process.output.read_text().removeprefix("joined").strip()[-200:]
                reasons.append(f"the client of {node.name} failed: {said or 'it said nothing'}")
            lines = [line for line in node.log_text().splitlines() if REASON.search(line)]
            reasons += [f"{node.name} logged: {line[-200:]}" for line in lines[-1:]]
        ended = self._ring.ended()
        return "; ".join([*reasons, ended] if ended else reasons)

    def _argv(self, index: int, node: NamespaceNode) -> list[str]:
        cell, count = self._cell, len(self._nodes)
        program = [str(self._ring.programs.libcpg)]
        if self._client != LIBCPG:
            assert isinstance(node, TotemdNode)
            native = [str(self._ring.programs.native), *["--safe"] * cell.safe]
            program = (
                native if self._client == "native" else [self._ring.engine.python, str(SOURCES / "load_python.py")]
            )
            program.append(str(node.socket))
        senders = count if cell.everyone else 1
        size = f"{cell.smallest_bytes}-{cell.size_bytes}" if cell.mixed else cell.size_bytes
        groups = f"bench-{self._tag},second-{self._tag}" if cell.mixed and cell.rate_per_s else f"bench-{self._tag}"
        rate, seconds = cell.rate_per_s, self._seconds
        if cell.burst:
            # The client rounds the number of messages down.
            rate, seconds = BURST_RATE_PER_S, (cell.burst + 0.5) * senders / BURST_RATE_PER_S
        numbers = (index, count, senders, size, rate, seconds, self._limit_s, node.pid)
        return [
            *self._ring.programs.prefix,
            *program,
            groups,
            *map(str, numbers),
            str(self._file(node, "records")),
        ]

    def _file(self, node: NamespaceNode, name: str) -> Path:
        return node.directory / f"{self._tag}.{name}"

    def _figures(self, outputs: list[str]) -> Figures:
        cell, reports = self._cell, [parse_client(text) for text in outputs]
        found = load_figures(reports, (cell.smallest_bytes + cell.size_bytes) // 2 if cell.mixed else cell.size_bytes)
        if cell.burst:
            return {"transfer": reports[0].delivered / found["rate"]}
        if cell.rate_per_s:
            records = [read_records(self._file(node, "records")) for node in self._nodes]
            # A sender's number is its node's index. The rate is fixed, so it is not reported.
            latencies = worst_node_figures(records) if cell.mixed else latency_figures(records, range(len(records)))
            found = latencies | {"cpu_per_message": found["cpu_per_message"]}
            if cell.mixed:
                found["send_lag"] = sum(report.lag for report in reports) / reports[0].delivered / 1000
            if "worst_p99" in found and cell.network.delay_ms >= HOPS_DELAY_MS:
                found["hops_p99"] = found["worst_p99"] / 1000 / cell.network.delay_ms
        return found | cost_figures(reports) if cell.mixed else found


def read_records(file: Path) -> array[int]:
    """Read a client's latency records."""
    numbers = array("q")
    numbers.frombytes(file.read_bytes())
    return numbers
