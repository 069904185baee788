"""A totemd-files store for each totemd node, each on a small disk that can be filled."""

import os
import signal
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from totemd.client import TotemdClientError, open_files
from totemd_lab.namespaces import NamespaceNode, TotemdNode
from totemd_lab.places import Namespace, Process, run

DISK_BYTES = 128 * 1024 * 1024
"""The journal has a quarter of it at most; the rest is for the database with its older versions."""

AWAY_S = 0.5
"""Delay before restarting a store that exited by itself, as a service manager would."""


class Store:
    """The store of one node. The constructor does not start it."""

    def __init__(self, node: TotemdNode, *, founds: bool) -> None:
        """With `founds`, this store initializes the file system although not all nodes have stores."""
        self.nodeid = node.nodeid
        self.socket = node.store_socket
        self.log = node.directory / "store.log"
        self._node = node
        self._founds = founds
        self._state = node.store_state
        self._state.mkdir()
        run(node.place, ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "disk", str(self._state)])
        self._process: Process | None = None
        self._start_at = 0.0
        self._is_killed = False
        self.faults: list[str] = []

    def tick(self) -> None:
        """Detect that the process has exited, and start it when due."""
        now = time.monotonic()
        if self._process is not None and not self._process.running():
            if not self._is_killed:
                status = self._process.wait(1.0)
                self.faults.append(f"the store of node {self.nodeid} ended with {status}: {self._said()[-1500:]}")
                self._start_at = now + AWAY_S
            self._process = None
        if self._process is None and now >= self._start_at:
            self._process = self._node.start_store(*["--init"] * self._founds)
            self._is_killed = False

    def kill(self, away_s: float) -> None:
        """Send SIGKILL and schedule a restart after `away_s`."""
        self._is_killed = True
        self._start_at = time.monotonic() + away_s
        self.signal(signal.SIGKILL)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the store, if it is running."""
        if self._process is not None:
            self._process.signal(number)

    @property
    def _filler(self) -> Path:
        assert isinstance(self._node.place, Namespace)
        return Path(f"/proc/{self._node.place.pid}/root{self._state}/filler")

    def fill_disk(self) -> None:
        with self._filler.open("wb") as file, suppress(OSError):
            while True:
                # The store keeps writing, so measure the free space again.
                free = os.statvfs(self._filler.parent)
                os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), max(1, free.f_bavail) * free.f_frsize)

    def free_disk(self) -> None:
        """Undo `fill_disk`."""
        self._filler.unlink(missing_ok=True)

    def is_writable(self) -> bool:
        """Whether the store accepts writes and reports no disk error."""
        status = self._node.store_status()
        return bool(status.get("writable")) and not status["disk_error"]

    def _said(self) -> str:
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def complaints(self) -> Iterator[str]:
        """Yield the store's unexpected exits and the first traceback in its log."""
        yield from self.faults
        text = self._said()
        place = text.find("Traceback")
        if place >= 0:
            yield f"the store of node {self.nodeid} logged: {text[place : place + 3000]}"


def stores_of(nodes: Iterable[NamespaceNode]) -> dict[int, Store]:
    """Create the stores, by node id. corosync nodes get none."""
    all_nodes = list(nodes)
    ours = [node for node in all_nodes if isinstance(node, TotemdNode)]
    are_all = len(ours) == len(all_nodes)
    return {node.nodeid: Store(node, founds=not are_all and node is ours[0]) for node in ours}


def differences(stores: Iterable[Store]) -> Iterator[str]:
    """Verify the replicas against each other, in memory and on disk, and yield the problems."""
    try:
        with open_files(next(iter(stores)).socket) as files:
            found = files.verify()
    except TotemdClientError as error:
        yield f"the copies do not compare what they have: {error}"
        return
    yield from (f"the copy of node {copy.nodeid}: {copy.problem}" for copy in found if copy.problem)
    if len({copy.digest for copy in found}) > 1:
        yield f"the copies differ: {found}"
