"""Write benchmarks for the shared files and etcd. All replicas share one disk."""

import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd.client import TotemdClientError, open_files
from totemd_bench.figures import Figures, percentile
from totemd_bench.plan import Cell
from totemd_bench.stage import SOURCES, Ring, RingError, Stage
from totemd_lab.configuration import Member
from totemd_lab.nodes import TotemdNode
from totemd_lab.places import LabError, Place, Process, run

PROGRAM: Final = SOURCES / "write_files.py"
BEGIN_S: Final = 30.0
"""Timeout for the replicas to become writable."""

POLL_S: Final = 0.05
PATIENCE_S: Final = 30.0
"""Time allowed in addition to the write phase."""


def written(ring: Ring, cell: Cell, seconds: float) -> Figures:
    """Measure writes to the shared files. Raises RingError or LabError."""
    with _stores(ring) as sockets:
        node, python = ring.nodes[0], ring.engine.python
        if not cell.mounted:
            return _write(node.place, python, ("store", str(sockets[0])), cell, seconds, node.directory)
        with _mount(node.place, python, sockets[0], node.directory) as directory:
            return _write(node.place, python, ("mount", str(directory)), cell, seconds, node.directory)


def written_to_etcd(stage: Stage, directory: Path, cell: Cell, seconds: float) -> Figures:
    """Write into an etcd with a member on each node. Raises RingError or LabError."""
    members = list(zip(stage.members, stage.places, strict=False))
    peers = ",".join(f"{member.name}=http://{member.address}:2380" for member, _ in members)
    directory.mkdir(parents=True, exist_ok=True)
    with _running([(place, _etcd(member, peers, directory)) for member, place in members], directory):
        where = "etcd", ",".join(member.address for member, _ in members)
        return _write(members[0][1], sys.executable, where, cell, seconds, directory)


def _etcd(member: Member, peers: str, directory: Path) -> list[str]:
    here = f"http://{member.address}"
    urls = {
        "listen-client-urls": f"{here}:2379",
        "advertise-client-urls": f"{here}:2379",
        "listen-peer-urls": f"{here}:2380",
        "initial-advertise-peer-urls": f"{here}:2380",
        "initial-cluster": peers,
    }
    words = [f"--{name}={value}" for name, value in urls.items()]
    return ["etcd", f"--name={member.name}", f"--data-dir={directory / member.name}", *words]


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


def _write(place: Place, python: str, where: tuple[str, str], cell: Cell, seconds: float, directory: Path) -> Figures:
    argv = [python, str(PROGRAM), *where, str(cell.writers), str(cell.file_bytes), str(seconds)]
    result = run(place, argv, timeout_s=seconds + PATIENCE_S, check=False)
    if result.returncode != 0 or not result.stdout.strip():
        raise RingError(f"the writers failed: {(result.stderr.strip().splitlines() or ['?'])[-1][-200:]}")
    return write_figures(list(map(int, result.stdout.split())), cell.writers)


def write_figures(took_ns: Sequence[int], writers: int) -> Figures:
    """Compute one round's metrics from write latencies. Each writer always has one write in flight."""
    ascending = sorted(took_ns)
    found: Figures = {"writes": writers * len(ascending) / (sum(ascending) / 1e9)}
    for name, share in (("write_p50", 0.5), ("write_p99", 0.99)):
        value = percentile(ascending, share)
        if value is not None:
            found[name] = value / 1e6
    return found


@contextmanager
def _stores(ring: Ring) -> Iterator[list[Path]]:
    """Run a replica on each node; yield their sockets once all are writable."""
    commands, sockets = [], []
    for node in ring.nodes:
        assert isinstance(node, TotemdNode)
        home = node.directory / "files"
        sockets.append(home / "run" / "files.sock")
        argv = [ring.engine.python, "-m", "totemd.cli.files_daemon", "serve", "--socket", str(node.socket)]
        commands.append((node.place, [*argv, "--state-dir", str(home), "--run-dir", str(home / "run")]))
    with _running(commands, ring.directory):
        deadline = time.monotonic() + BEGIN_S
        while not all(map(_is_writable, sockets)):
            if time.monotonic() > deadline:
                raise RingError(f"the files cannot be written after {BEGIN_S:g} s")
            time.sleep(POLL_S)
        yield sockets


def _is_writable(socket: Path) -> bool:
    try:
        with open_files(socket) as files:
            return bool(files.status()["writable"])
    except TotemdClientError:
        return False


@contextmanager
def _mount(place: Place, python: str, socket: Path, directory: Path) -> Iterator[Path]:
    mounted = directory / "mount"
    argv = [python, "-m", "totemd.cli.files_daemon", "mount", str(mounted), "--socket", str(socket)]
    with _running([(place, argv)], directory):
        deadline = time.monotonic() + BEGIN_S
        while run(place, ["mountpoint", "-q", str(mounted)], check=False).returncode != 0:
            if time.monotonic() > deadline:
                raise RingError("the files are not mounted")
            time.sleep(POLL_S)
        yield mounted


@contextmanager
def _running(commands: Sequence[tuple[Place, list[str]]], directory: Path) -> Iterator[None]:
    """Run background processes during the context. Raises RingError if one exits early."""
    processes: list[Process] = []
    try:
        for number, (place, argv) in enumerate(commands):
            output = directory / f"{Path(argv[0]).name}-{number}.log"
            processes.append(Process(place, argv, output))
        yield
        for process in processes:
            if not process.running():
                lines = process.output.read_text(errors="replace").splitlines()
                raise RingError(f"a process has ended: {(lines or ['?'])[-1][-200:]}")
    finally:
        for process in processes:
            process.signal(signal.SIGTERM)
        for process in processes:
            _end(process)


def _end(process: Process) -> None:
    with suppress(LabError):
        process.wait(5.0)
    process.close()
