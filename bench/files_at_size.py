"""Measure the shared files at scale: write amplification, and the time a replica needs to catch up.

Runs three daemons in network namespaces, each with a store (needs root and /dev/fuse). The ring's pause is the highest
latency in a sequence of safe messages, each of which needs the token to rotate.
"""

import argparse
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path

HERE = Path(__file__).parent
sys.path[:0] = [str(HERE), str(HERE.parent / "tests" / "lab")]

from totemd.client import Delivered, Files, TotemdClientError, files, open_files  # noqa: E402
from totemd.client.blocking import connect  # noqa: E402
from totemd_bench.plan import Engine, Options  # noqa: E402
from totemd_bench.stage import Programs, Ring, Stage, installed, settings_for  # noqa: E402
from totemd_lab.namespaces import TotemdNode  # noqa: E402
from totemd_lab.waiting import wait_until  # noqa: E402

MIB = 1024 * 1024
PAGE_BYTES = 4096
WRITES = 100
"""Number of 1 MiB writes: more than the journal holds."""
STEPS = 1000
PATIENCE_S = 300.0


class Store:
    """One node's totemd-files process, which can be stopped and restarted."""

    def __init__(self, node: TotemdNode, python: str) -> None:
        home = node.directory / "files"
        self.socket = home / "run" / "files.sock"
        self.command = [python, "-m", "totemd.cli.files_daemon"]
        self._serve = ["serve", f"--socket={node.socket}", f"--state-dir={home}", f"--run-dir={home / 'run'}"]
        self.start()

    def start(self) -> None:
        """Start the store, which must not be running."""
        self._process = subprocess.Popen([*self.command, *self._serve], stderr=subprocess.DEVNULL)

    def close(self) -> None:
        """Stop the store cleanly."""
        self._process.terminate()
        self._process.wait(PATIENCE_S)

    def wait(self, entries: int = 0) -> None:
        """Wait until the store is writable and has at least `entries` entries."""

        def is_there() -> bool:
            try:
                with open_files(self.socket) as there:
                    status = there.status()
            except TotemdClientError:
                return False
            return bool(status["writable"] and status["entries"] >= entries)

        if not wait_until(is_there, PATIENCE_S, 0.1):
            raise SystemExit(f"the store at {self.socket} is not there after {PATIENCE_S:g} s")

    def number(self, file: str, name: str) -> int:
        """Read a numeric field from one of the process's files in /proc."""
        found = re.search(rf"^{name}:\s*(\d+)", Path(f"/proc/{self._process.pid}/{file}").read_text(), re.MULTILINE)
        assert found is not None
        return int(found[1])

    def written_bytes(self) -> int:
        """Flush the store's database and return the bytes written to disk so far."""
        with open_files(self.socket) as there:
            there.old_at("/nothing", 0)
        return self.number("io", "write_bytes")


@contextmanager
def mounted(store: Store, directory: Path) -> Iterator[Path]:
    """Mount the store's files at `directory`."""
    argv = [*store.command, "mount", str(directory), f"--socket={store.socket}"]
    with subprocess.Popen(argv, stderr=subprocess.DEVNULL) as process:
        try:
            if not wait_until(directory.is_mount, 30.0):
                raise SystemExit("the files are not mounted")
            yield directory
        finally:
            process.terminate()


def bytes_per_byte(stores: list[Store], write: Callable[[bytes], object]) -> str:
    """Measure the write amplification on each node's disk."""
    before = [store.written_bytes() for store in stores]
    for _ in range(WRITES):
        write(os.urandom(MIB))
    shares = [(store.written_bytes() - was) / (WRITES * MIB) for store, was in zip(stores, before, strict=True)]
    return ", ".join(f"{share:.2f}" for share in shares)


def write_pages(path: Path, data: bytes) -> None:
    """Write a file in 4 KiB writes with a single close."""
    with path.open("wb", buffering=0) as file:
        for place in range(0, len(data), PAGE_BYTES):
            file.write(data[place : place + PAGE_BYTES])


def fill(there: Files, entries: int, total_bytes: int) -> None:
    """Create directories and files with this number of entries and total size."""
    size = total_bytes // entries
    for first in range(0, entries, STEPS):
        names = range(first + 1, min(first + STEPS, entries))
        steps = [{"do": "put", "path": f"/d{first}/f{name}", "data": os.urandom(size)} for name in names]
        there.call(files.change([{"do": "directory", "path": f"/d{first}"}, *steps]))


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


def timed(name: str, store: Store, entries: int, daemon: Path) -> None:
    """Start the store and print the time and memory it needs to load all entries."""
    ours, its = multiprocessing.Pipe()
    sender = multiprocessing.Process(target=pulse, args=(daemon, its), daemon=True)
    sender.start()
    began = time.monotonic()
    store.start()
    store.wait(entries)
    took_s = time.monotonic() - began
    store.written_bytes()
    ours.send(None)
    memory = f"{store.number('status', 'VmRSS') // 1024} MiB, {store.number('status', 'VmHWM') // 1024} at most"
    print(f"{name}: {took_s:.1f} s; memory {memory}; the ring's longest pause {ours.recv() * 1000:.0f} ms", flush=True)
    sender.join()


def measure(ring: Ring, opened: ExitStack, entries: int, total_bytes: int) -> None:
    """Run all measurements."""
    nodes = [node for node in ring.nodes if isinstance(node, TotemdNode)]
    stores = [opened.enter_context(closing(Store(node, ring.engine.python))) for node in nodes]
    for store in stores:
        store.wait()
    there = opened.enter_context(open_files(stores[0].socket))
    shares = bytes_per_byte(stores, lambda data: there.put("/large", data))
    print(f"bytes on each disk for a byte of content, 1 MiB in one write: {shares}", flush=True)
    with mounted(stores[0], ring.directory / "mount") as directory:
        shares = bytes_per_byte(stores, lambda data: write_pages(directory / "large", data))
        (directory / "large").unlink()
    print(f"the same through the mount, in writes of 4 KiB and one close: {shares}", flush=True)
    stores[2].close()
    # The root directory counts as one entry.
    fill(there, entries - 1, total_bytes)
    print(f"{there.status()['entries']} entries with {there.status()['bytes'] / MIB:.0f} MiB", flush=True)
    timed("a node that was away catches up", stores[2], entries, nodes[0].socket)
    stores[2].close()
    timed("it starts with all of them", stores[2], entries, nodes[0].socket)


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--entries", type=int, default=262_144, help="entries to catch up on (default 262144)")
    parser.add_argument("--mib", type=int, default=128, help="total size of the files in MiB (default 128)")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs totemd")
    arguments = parser.parse_args()
    with ExitStack() as opened:
        directory = Path(opened.enter_context(tempfile.TemporaryDirectory(prefix="files-at-size")))
        stage = opened.enter_context(closing(Stage(3, settings_for(3, Options()))))
        programs = Programs(directory / "programs", client_priority=0)
        ring = Ring(stage, installed(Engine("totemd", arguments.python, "")), directory / "ring", programs)
        opened.callback(ring.stop)
        ring.start(at_once=False)
        measure(ring, opened, arguments.entries, arguments.mib * MIB)


if __name__ == "__main__":
    main()
