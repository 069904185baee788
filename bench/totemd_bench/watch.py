"""Record each node's membership changes with timestamps."""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from totemd_bench.stage import Ring, RingError, last_line, pid_file
from totemd_lab.namespaces import NamespaceNode
from totemd_lab.places import Namespace, Process

POLL_S = 0.02


@dataclass(frozen=True)
class View:
    """A node's view, as recorded by watch_quorum."""

    time_ns: int
    """Time of the notification, CLOCK_MONOTONIC."""
    cpu_ns: int
    """The daemon's CPU time at that point."""
    members: tuple[int, ...]
    ring: int = 0
    """The number of the ring."""
    quorate: bool = True


def parse_views(text: str) -> list[View]:
    """Parse the output of watch_quorum.c, ignoring an incomplete last line."""
    views = []
    for line in text.splitlines(keepends=True):
        if line.endswith("\n"):
            time_ns, cpu_ns, ring, quorate, *members = map(int, line.split())
            views.append(View(time_ns, cpu_ns, tuple(sorted(members)), ring, bool(quorate)))
    return views


def since(views: Sequence[View], members: Iterable[int]) -> View | None:
    """Return the view since which the membership has been `members`, or None if it differs now."""
    wanted = tuple(members)
    found = None
    for view in reversed(views):
        if view.members != wanted:
            break
        found = view
    return found


class Watchers:
    """A client on each node that records membership and quorum changes."""

    def __init__(self, ring: Ring, nodes: Iterable[NamespaceNode]) -> None:
        self._ring = ring
        self._outputs: dict[int, Path] = {}
        self._processes: list[Process] = []
        for node in nodes:
            self.add(node)

    def add(self, node: NamespaceNode) -> None:
        """Watch one more node; it may still have to be started."""
        output = node.directory / f"view-{time.monotonic_ns()}"
        self._outputs[node.nodeid] = output
        programs = self._ring.programs
        # Poll less often in larger rings, so that the watchers do not slow the startup that they measure.
        interval_us = 5000 + 1500 * len(self._ring.nodes)
        argv = [*programs.prefix, str(programs.watch), str(pid_file(node)), str(interval_us)]
        self._processes.append(Process(node.place, argv, output))

    def views(self) -> dict[int, list[View]]:
        """All views of each watched node so far."""
        return {nodeid: parse_views(file.read_text()) for nodeid, file in self._outputs.items()}

    def wait(self, members: Sequence[int], timeout_s: float) -> dict[int, View]:
        """Wait until all watched nodes list exactly `members`; return the view in which each began to.

        Raises RingError if they do not in time, or if a member ends.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            views = {nodeid: since(found, members) for nodeid, found in self.views().items()}
            found = {nodeid: view for nodeid, view in views.items() if view is not None}
            if len(found) == len(self._outputs):
                return found
            gone = [node for node in self._ring.nodes if node.nodeid in members and not node.running()]
            if gone:
                raise RingError(f"n{gone[0].nodeid} ended: {last_line(gone[0])}")
            if time.monotonic() > deadline:
                raise RingError(f"{len(found)} of {len(self._outputs)} list all {len(members)} after {timeout_s:g} s")
            time.sleep(POLL_S)

    def close(self) -> None:
        """Stop the watching clients."""
        for process in self._processes:
            process.close()


class FirstPackets:
    """Captures the time of each node's first packet."""

    def __init__(self, ring: Ring, place: Namespace) -> None:
        self._output = ring.directory / f"packets-{time.monotonic_ns()}"
        argv = [*ring.programs.prefix, str(ring.programs.first_packets), str(ring.stage.settings.port)]
        self._process = Process(place, argv, self._output)
        deadline = time.monotonic() + 5
        while "ready" not in self._output.read_text():
            if time.monotonic() > deadline:
                raise RingError("cannot listen to the network")
            time.sleep(POLL_S)

    def times_ns(self) -> list[int]:
        """The time of each address's first packet, ascending."""
        lines = self._output.read_text().splitlines()
        return sorted(int(line.split()[0]) for line in lines if line != "ready")

    def close(self) -> None:
        """Stop the capture."""
        self._process.close()
