"""Write and read benchmarks for the shared files and etcd. All replicas share one disk."""

import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd_bench.figures import Figures, percentile
from totemd_bench.plan import Cell
from totemd_bench.stage import SOURCES, Ring, RingError, require
from totemd_lab.cluster import Node
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.places import LabError, Place, Process, run

PROGRAM: Final = SOURCES / "write_files.py"
READER: Final = SOURCES / "read_files.py"
BEGIN_S: Final = 30.0
"""Timeout for the replicas to become writable."""

PATIENCE_S: Final = 30.0
"""Time allowed in addition to the write phase."""

type Client = tuple[Place, tuple[str, str]]
"""Where a client runs, and its arguments KIND and PLACE."""


def measure(ring: Ring, cell: Cell, seconds: float) -> Figures:
    """Measure writes to the shared files, or reads. Raises RingError or LabError."""
    with _stores(ring) as sockets:
        node, python = ring.nodes[0], ring.engine.python
        if cell.reads:
            reader, writer = ((ring.nodes[end].place, ("store", str(sockets[end]))) for end in (0, -1))
            return _read(reader, writer, python, cell, seconds, node.directory)
        if not cell.mounted:
            return _write(node.place, python, ("store", str(sockets[0])), cell, seconds)
        with mounted(node.place, python, sockets[0], node.directory / "mount") as directory:
            return _write(node.place, python, ("mount", str(directory)), cell, seconds)


def measure_etcd(lab: NamespaceCluster, cell: Cell, seconds: float) -> Figures:
    """Write to or read from an etcd with a member on each node. Raises RingError or LabError."""
    nodes, directory = lab.nodes, lab.directory
    peers = ",".join(f"{node.name}=http://{node.address}:2380" for node in nodes)
    commands = [(node.place, _etcd(node, peers, directory)) for node in nodes]
    # After SIGTERM the leader would spend seconds on handing over to a member that has ended.
    with _running(commands, directory, signal.SIGKILL):
        where = "etcd", ",".join(node.address for node in nodes)
        if cell.reads:
            return _read((nodes[0].place, where), (nodes[-1].place, where), sys.executable, cell, seconds, directory)
        return _write(nodes[0].place, sys.executable, where, cell, seconds)


def _etcd(member: Node, peers: str, directory: Path) -> list[str]:
    here = f"http://{member.address}"
    urls = {
        "listen-client-urls": f"{here}:2379",
        "advertise-client-urls": f"{here}:2379",
        "listen-peer-urls": f"{here}:2380",
        "initial-advertise-peer-urls": f"{here}:2380",
        "initial-cluster": peers,
    }
    words = [f"--{name}={value}" for name, value in urls.items()]
    return ["etcd", f"--name={member.name}", f"--data-dir={directory / member.name}/etcd", *words]


def delivered_meanwhile(ring: Ring, cell: Cell, deliver: Callable[[], Figures]) -> Figures:
    """Run `deliver` without and then with continuous writes on the last node, and compare the latency."""
    with _stores(ring) as sockets:
        before = deliver()
        node = ring.nodes[-1]
        argv = [ring.engine.python, str(PROGRAM), "store", str(sockets[-1]), "1", str(cell.file_bytes), "60"]
        with _running([(node.place, argv)], node.directory):
            # Give the writer time to start.
            time.sleep(1.0)
            found = deliver()
    if "far_p99" in found and "far_p99" in before:
        found["slowed"] = found["far_p99"] / before["far_p99"]
    return found


def _write(place: Place, python: str, where: tuple[str, str], cell: Cell, seconds: float) -> Figures:
    argv = [python, str(PROGRAM), *where, str(cell.writers), str(cell.file_bytes), str(seconds)]
    return request_figures("write", _latencies(place, argv, seconds), cell.writers)


def _read(reader: Client, writer: Client, python: str, cell: Cell, seconds: float, directory: Path) -> Figures:
    load = "none" if not cell.writers else "same" if cell.reads_written else "other"
    writing = [python, str(PROGRAM), *writer[1], str(cell.writers), str(cell.file_bytes), str(seconds + PATIENCE_S)]
    reading = [python, str(READER), *reader[1], cell.reads, load, str(cell.file_bytes), str(seconds)]
    with _running([(writer[0], writing)] if cell.writers else [], directory):
        return request_figures("read", _latencies(reader[0], reading, seconds), 1)


def _latencies(place: Place, argv: list[str], seconds: float) -> list[int]:
    result = run(place, argv, timeout_s=seconds + PATIENCE_S, check=False)
    if result.returncode != 0 or not result.stdout.strip():
        raise RingError(f"the client failed: {(result.stderr.strip().splitlines() or ['?'])[-1][-200:]}")
    return list(map(int, result.stdout.split()))


def request_figures(request: str, took_ns: Sequence[int], clients: int) -> Figures:
    """Compute one round's metrics from the latencies of "write" or "read". Each client always has one in flight."""
    ascending = sorted(took_ns)
    found: Figures = {f"{request}s": clients * len(ascending) / (sum(ascending) / 1e9)}
    for name, share in ((f"{request}_p50", 0.5), (f"{request}_p99", 0.99)):
        value = percentile(ascending, share)
        if value is not None:
            found[name] = value / 1e6
    return found


def start_stores(lab: NamespaceCluster, timeout_s: float) -> list[Process]:
    """Start a replica on each node, and wait until all are writable."""
    started = [node.start_store() for node in lab.totemds]
    complaint = f"the files cannot be written after {timeout_s:g} s"
    require(lambda: all(node.store_status().get("writable") for node in lab.totemds), timeout_s, lambda: complaint)
    return started


@contextmanager
def _stores(ring: Ring) -> Iterator[list[Path]]:
    with _supervised(start_stores(ring, BEGIN_S)):
        yield [node.store_socket for node in ring.totemds]


@contextmanager
def mounted(place: Place, python: str, socket: Path, directory: Path) -> Iterator[Path]:
    """Mount the files of the store at `socket` on `directory`."""
    argv = [python, "-m", "totemd.cli.files_daemon", "mount", str(directory), "--socket", str(socket)]
    with _supervised([Process(place, argv, directory.with_suffix(".log"))]):
        probe = ["mountpoint", "-q", str(directory)]
        require(lambda: run(place, probe, check=False).returncode == 0, BEGIN_S, lambda: "the files are not mounted")
        yield directory


def _running(
    commands: Sequence[tuple[Place, list[str]]], directory: Path, stop: signal.Signals = signal.SIGTERM
) -> AbstractContextManager[None]:
    started = (
        Process(place, argv, directory / f"{Path(argv[0]).name}-{number}.log")
        for number, (place, argv) in enumerate(commands)
    )
    return _supervised(started, stop)


@contextmanager
def _supervised(started: Iterable[Process], stop: signal.Signals = signal.SIGTERM) -> Iterator[None]:
    """Stop these processes after the context. Raises RingError if one exits early."""
    processes: list[Process] = []
    try:
        processes.extend(started)
        yield
        for process in processes:
            if not process.running():
                lines = process.output.read_text(errors="replace").splitlines()
                raise RingError(f"a process has ended: {(lines or ['?'])[-1][-200:]}")
    finally:
        for process in processes:
            process.signal(stop)
        for process in processes:
            with suppress(LabError):
                process.wait(5.0)
            process.close()
