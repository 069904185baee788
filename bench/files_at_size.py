"""Measure the shared files at scale: write amplification, and the time a replica needs to catch up.

Runs three daemons in network namespaces, each with a store (needs root and /dev/fuse). The ring's pause is the highest
latency in a sequence of safe messages, each of which needs the token to rotate.

--removed, --api-writes and --restore-after measure the cost of past activity instead, on loopback.
"""

import multiprocessing
import os
import signal
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection
from pathlib import Path

from bench_script import parser_for
from totemd.client import Delivered, Files, files, open_files
from totemd.client.blocking import connect
from totemd_bench import costs
from totemd_bench.files import mounted, start_stores
from totemd_bench.plan import Engine, Options
from totemd_bench.stage import installed, settings_for
from totemd_lab import proc
from totemd_lab.namespaces import NamespaceCluster, TotemdNode
from totemd_lab.places import Machine
from totemd_lab.waiting import wait_until

MIB = 1024 * 1024
PAGE_BYTES = 4096
WRITES = 100
"""Number of 1 MiB writes: more than the journal holds."""
STEPS = 1000
PATIENCE_S = 300.0


@contextmanager
def three_stores(python: str) -> Iterator[NamespaceCluster]:
    """Run three new nodes with empty, writable stores."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-files") as directory,
        NamespaceCluster(Path(directory), "TTT", settings_for(3, Options())) as lab,
    ):
        for node in lab.totemds:
            node.python = installed(Engine("totemd", python, "")).python
        lab.start()
        start_stores(lab, PATIENCE_S)
        yield lab


@contextmanager
def three_nodes(python: str) -> Iterator[list[TotemdNode]]:
    """Like `three_stores`, for measurements without faults."""
    with three_stores(python) as lab:
        yield lab.totemds


def stop_store(node: TotemdNode) -> None:
    assert node.store is not None
    node.store.signal(signal.SIGTERM)
    node.store.wait(PATIENCE_S)


def written_bytes(node: TotemdNode) -> int:
    """Flush the store's database and return the bytes that it has written to disk so far."""
    assert node.store is not None
    with open_files(node.store_socket, timeout_s=PATIENCE_S) as there:
        there.old_at("/nothing", 0)
    return proc.written_bytes(node.store.pid)


def bytes_per_byte(nodes: list[TotemdNode], write: Callable[[bytes], object]) -> str:
    """Measure the write amplification on each node's disk."""
    before = [written_bytes(node) for node in nodes]
    for _ in range(WRITES):
        write(os.urandom(MIB))
    shares = [(written_bytes(node) - was) / (WRITES * MIB) for node, was in zip(nodes, before, strict=True)]
    return ", ".join(f"{share:.2f}" for share in shares)


def write_pages(path: Path, data: bytes) -> None:
    """Write a file in 4 KiB writes with a single close."""
    with path.open("wb", buffering=0) as file:
        for place in range(0, len(data), PAGE_BYTES):
            file.write(data[place : place + PAGE_BYTES])


def fill(there: Files, entries: int, total_bytes: int, below: str = "") -> None:
    """Create directories and files with this number of entries and total size."""
    size = total_bytes // entries
    batch = max(2, min(STEPS, MIB // (size + 200)))
    for first in range(0, entries, batch):
        names = range(first + 1, min(first + batch, entries))
        steps = [{"do": "put", "path": f"{below}/d{first}/f{name}", "data": os.urandom(size)} for name in names]
        there.call(files.change([{"do": "directory", "path": f"{below}/d{first}"}, *steps], timeout_s=PATIENCE_S))


def pulse(socket: Path, told: Connection) -> None:
    """Send safe messages until asked to stop, then report the highest latency."""
    # Without real-time priority, this would measure the process's own scheduling delay.
    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))
    longest_s = 0.0
    with connect(socket) as client:
        group = client.join("pulse")
        while not told.poll(0.005):
            began = time.monotonic()
            group.multicast(b"", safe=True)
            while not isinstance(group.next_event(), Delivered):
                pass
            longest_s = max(longest_s, time.monotonic() - began)
    told.send(longest_s)


def timed(name: str, node: TotemdNode, entries: int, daemon: Path) -> None:
    """Start the store and print the time and memory it needs to load all entries."""
    ours, its = multiprocessing.Pipe()
    sender = multiprocessing.Process(target=pulse, args=(daemon, its), daemon=True)
    sender.start()
    began = time.monotonic()
    store = node.start_store()

    def is_there() -> bool:
        status = node.store_status()
        return bool(status.get("writable") and status["entries"] >= entries)

    if not wait_until(is_there, PATIENCE_S, 0.1):
        raise SystemExit(f"the store of {node.name} has not caught up")
    took_s = time.monotonic() - began
    written_bytes(node)
    ours.send(None)
    used = proc.memory(store.pid)
    memory = f"{used.resident // MIB} MiB, {used.peak // MIB} at most"
    print(f"{name}: {took_s:.1f} s; memory {memory}; the ring's longest pause {ours.recv() * 1000:.0f} ms", flush=True)
    sender.join()


def measure(nodes: list[TotemdNode], there: Files, entries: int, total_bytes: int) -> None:
    """Run all measurements. `there` is a client of the first node."""
    shares = bytes_per_byte(nodes, lambda data: there.put("/large", data))
    print(f"bytes on each disk for a byte of content, 1 MiB in one write: {shares}", flush=True)
    with mounted(Machine(), nodes[0].python, nodes[0].store_socket, nodes[0].directory / "mount") as directory:
        shares = bytes_per_byte(nodes, lambda data: write_pages(directory / "large", data))
        (directory / "large").unlink()
    print(f"the same through the mount, in writes of 4 KiB and one close: {shares}", flush=True)
    stop_store(nodes[2])
    # The root directory counts as one entry.
    fill(there, entries - 1, total_bytes)
    print(f"{there.status()['entries']} entries with {there.status()['bytes'] / MIB:.0f} MiB", flush=True)
    timed("a node that was away catches up", nodes[2], entries, nodes[0].socket)
    stop_store(nodes[2])
    timed("it starts with all of them", nodes[2], entries, nodes[0].socket)


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = parser_for(__doc__, python=True)
    parser.add_argument("--entries", type=int, default=262_144, help="entries to catch up on (default 262144)")
    parser.add_argument("--mib", type=int, default=128, help="total size of the files in MiB (default 128)")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--removed", type=int, metavar="N", help="the mount's memory after N removed files")
    instead.add_argument("--api-writes", type=int, metavar="N", help="bytes on disk for N writes by socket and by API")
    instead.add_argument("--restore-after", type=int, metavar="N", help="restore --at of a file after N other writes")
    arguments = parser.parse_args()
    if arguments.removed:
        costs.removed_files(arguments.python, arguments.removed)
    elif arguments.api_writes:
        costs.api_writes(arguments.python, arguments.api_writes)
    elif arguments.restore_after:
        costs.quiet_restore(arguments.python, arguments.restore_after)
    else:
        with three_nodes(arguments.python) as nodes, open_files(nodes[0].store_socket) as there:
            measure(nodes, there, arguments.entries, arguments.mib * MIB)


if __name__ == "__main__":
    main()
