"""Record each node's membership changes with timestamps."""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from totemd_bench.stage import Ring, RingError, last_line, pid_file, require
from totemd_lab.namespaces import NamespaceNode
from totemd_lab.places import Process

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


class Watchers(ExitStack):
    """A client on each node that records membership and quorum changes."""

    def __init__(self, ring: Ring, nodes: Iterable[NamespaceNode]) -> None:
        super().__init__()
        self._ring = ring
        self._outputs: dict[int, Path] = {}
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
        self.callback(Process(node.place, argv, output).close)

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


def last_ns(views: Mapping[int, View]) -> int:
    """Return when the last node installed its view."""
    return max(view.time_ns for view in views.values())


def capture_first_packets(ring: Ring) -> Callable[[], list[int]]:
    """Listen until the ring is closed. The result returns the time of each node's first packet, ascending."""
    place, _ = ring.add_stranger()
    output = ring.directory / "first-packets"
    argv = [*ring.programs.prefix, str(ring.programs.first_packets), str(ring.settings.port)]
    ring.hold(closing(Process(place, argv, output)))
    require(lambda: "ready" in output.read_text(), 5.0, lambda: "cannot listen to the network")
    return lambda: sorted(int(line.split()[0]) for line in output.read_text().splitlines() if line != "ready")
