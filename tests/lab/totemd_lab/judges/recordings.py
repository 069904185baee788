"""The judge of order: start recorders, and merge their files into one history for the simulator's checkers.

An incarnation ("life") in the history is one recorder connection. It ends with its daemon. If the daemon survived, the
recorder was disconnected, which counts as a crash. A message still unacknowledged at that point counts as accepted,
because the daemon may have sent it.

Incarnations have no `Started` event, because recorders connect to daemons that have already been in rings. Clients of
corosync see no transitional configurations, and see regular ones late, or never if the next one came first. The caller
chooses whether to include these configurations. With them, only the properties about the end of a history or about the
order of rings hold.
"""

import os
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path

from simulator.history import (
    Accepted,
    Configured,
    Delivered,
    Departing,
    End,
    Ended,
    Event,
    GroupChanged,
    LifeId,
    MessageId,
    QuorumChanged,
    Synchronized,
)
from totemd.ids import NodeId, RingId
from totemd.totem.api import MembershipKind
from totemd_lab.loopback import LoopbackNode
from totemd_lab.namespaces import NamespaceNode, TotemdNode
from totemd_lab.places import Process

STOPPED = "stopped"
"""The exit reason of a recorder that was asked to stop."""

END_SLACK_S = 4.0
"""How far apart the recorder and the harness may notice that a daemon has exited."""


def start_recorder(
    node: NamespaceNode | LoopbackNode,
    path: Path,
    first_life: int,
    rate_per_s: float,
    seed: str,
    *more: str,
    cpg: Path | None = None,
) -> Process:
    """Start recorder.py on a node, writing to `path`. A corosync node needs `cpg`, the compiled recorder_cpg.c."""
    program: list[object] = [cpg]
    if isinstance(node, TotemdNode | LoopbackNode):
        program = [sys.executable, "-m", "totemd_lab.judges.recorder", node.socket]
    argv = [*map(str, (*program, node.nodeid, first_life, rate_per_s, seed, path)), *more]
    path.touch()
    return Process(node.place, argv, node.directory / "recorder.log", {"PYTHONPATH": os.pathsep.join(sys.path)})


@dataclass
class Sample:
    """One sample of a daemon's resource usage."""

    time: float
    rss_bytes: int
    descriptors: int
    cpu_s: float


@dataclass
class DaemonRun:
    """One run of a daemon, from start to exit. Times are CLOCK_MONOTONIC."""

    node: int
    kind: str
    pid: int
    started: float
    ended: float | None = None
    status: int | None = None
    """Its exit status; negative: killed by that signal."""
    asked: set[int] = field(default_factory=set)
    """The termination signals that the test sent to the daemon."""
    began: bool = True
    """Whether the daemon logged its node id. Before that, signals still have their default effect."""
    samples: list[Sample] = field(default_factory=list)
    terminated: float | None = None
    """When it was first sent SIGTERM."""


@dataclass
class Reading:
    """The state of one file's conversion."""

    node: NodeId
    ours: bool
    configurations: bool
    """Whether to include the file's configurations."""
    runs: list[DaemonRun]
    life: LifeId = 0
    unanswered: tuple[int, bool] | None = None
    cut: bool = False
    found: bool = False
    ring: RingId | None = None
    """The daemon's ring when the recorder connected, until more is known."""
    cuts: list[str] = field(default_factory=list)
    """Connections that were lost while the daemon kept running."""
    changes: list[Configured] = field(default_factory=list)
    configured: bool = False
    told: str = ""
    """The last ring reported to a corosync client."""
    held: list[Event] = field(default_factory=list)
    """Events that a corosync client received before its first configuration."""


@dataclass
class Recordings:
    """The parsed recordings of one round."""

    events: list[Event]
    cuts: list[str]
    changes: list[Configured]
    """Configuration changes on totemd nodes, without each recorder's initial configuration."""


def read_recordings(
    paths: Iterable[Path], kinds: str, runs: Iterable[DaemonRun], *, real_configurations: bool = False
) -> Recordings:
    """Read the events of these files (one per node id), sorted by time."""
    runs = list(runs)
    events: list[Event] = []
    cuts: list[str] = []
    changes: list[Configured] = []
    for node, path in enumerate(paths, 1):
        ours = kinds[node - 1] == "T"
        reading = Reading(node, ours, ours or real_configurations, [run for run in runs if run.node == node])
        with path.open() as file:
            events += _read(file, reading)
        events += reading.held
        cuts += reading.cuts
        changes += reading.changes
    # The sort is stable, so each incarnation's events keep their order.
    events.sort(key=lambda event: event.time)
    changes.sort(key=lambda event: event.time)
    return Recordings(events, cuts, changes)


def _distance_from_end(run: DaemonRun, time: float) -> float:
    """Return how far `time` is from the daemon's shutdown, which lasts from SIGTERM to its exit.

    The daemon disconnects its clients first. It may exit much later, if it or one of them is paused meanwhile.
    """
    if run.ended is None:
        return inf
    return 0.0 if run.terminated is not None and run.terminated <= time <= run.ended else abs(run.ended - time)


def _read(lines: Iterable[str], reading: Reading) -> Iterator[Event]:
    for line in lines:
        if not line.endswith("\n"):
            return
        time_word, kind, *words = line.split(" ")
        words[-1] = words[-1].rstrip("\n")
        if kind == "C" and not reading.ours:
            if words[1] == reading.told:
                # A client that joins during synchronization is notified of the ring both before and after its join.
                continue
            reading.told = words[1]
        events = _READERS[kind](reading, float(time_word), words)
        if reading.ours:
            yield from events
        else:
            yield from _in_place(reading, kind, list(events))


def _in_place(reading: Reading, kind: str, events: list[Event]) -> Iterator[Event]:
    """Move the initial configuration before the recorder's own join; corosync reports it just after."""
    if kind == "L":
        reading.configured, reading.told, reading.held = False, "", []
    elif kind == "C" and not reading.configured:
        reading.configured = True
        yield from (replace(event, time=reading.held[0].time) if reading.held else event for event in events)
        yield from reading.held
        reading.held = []
        return
    elif not reading.configured and kind != "X":
        reading.held += events
        return
    yield from reading.held
    reading.held = []
    yield from events


def _started(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    reading.life = int(words[0])
    reading.unanswered = None
    # The same daemon's earlier rings belong to the previous incarnation.
    reading.found = not reading.cut
    reading.ring = None
    reading.cut = False
    yield from ()


def _asked(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    reading.unanswered = int(words[0]), words[1] == "1"
    yield from ()


def _answered(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    assert reading.unanswered is not None
    number, safe = reading.unanswered
    reading.unanswered = None
    yield Accepted(time, reading.node, reading.life, (reading.life, number), safe)


def _refused(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    reading.unanswered = None
    yield from ()


def _delivered(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    nodeid, pid, life, number, safe, length, checksum = words
    message: MessageId = int(life), int(number)
    digest = bytes.fromhex(checksum) + int(length).to_bytes(4, "big")
    yield Delivered(time, reading.node, reading.life, message, (int(nodeid), int(pid)), safe == "1", digest)


def _view(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    members, joined, left = (_split(word) for word in words)
    if reading.ring is not None:
        # A join is accepted only after synchronization, which completed before the recorder connected.
        yield Synchronized(time, reading.node, reading.life, reading.ring)
        reading.ring = None
    yield GroupChanged(
        time,
        reading.node,
        reading.life,
        tuple((int(nodeid), int(pid)) for nodeid, pid in members),
        tuple((int(nodeid), int(pid), reason) for nodeid, pid, reason in joined),
        tuple((int(nodeid), int(pid), reason) for nodeid, pid, reason in left),
    )


def _departing(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    processes = tuple((int(nodeid), int(pid)) for nodeid, pid in _split(words[0]))
    yield Departing(time, reading.node, reading.life, processes)


def _configured(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    if not reading.configurations:
        return
    event = _configuration(reading, time, words)
    reading.ring = None
    yield event
    if reading.ours:
        reading.changes.append(event)
    else:
        yield Synchronized(time, reading.node, reading.life, event.ring)


def _found(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    if reading.found:
        event = _configuration(reading, time, words)
        reading.ring = event.ring
        yield event


def _configuration(reading: Reading, time: float, words: list[str]) -> Configured:
    lists = (_ids(word) for word in words[2:])
    return Configured(time, reading.node, reading.life, MembershipKind(words[0]), _ring(words[1]), *lists)


def _synchronized(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    reading.ring = None
    yield Synchronized(time, reading.node, reading.life, _ring(words[0]))


def _quorum(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    yield QuorumChanged(time, reading.node, reading.life, words[0] == "1", _ring(words[1]), _ids(words[2]))


def _ended(reading: Reading, time: float, words: list[str]) -> Iterator[Event]:
    if not reading.life:
        return
    if reading.unanswered is not None:
        number, safe = reading.unanswered
        yield Accepted(time, reading.node, reading.life, (reading.life, number), safe)
    reason = " ".join(words)
    if reason.startswith(STOPPED):
        return
    run = min(reading.runs, key=lambda run: _distance_from_end(run, time), default=None)
    if run is not None and _distance_from_end(run, time) < END_SLACK_S:
        how = End.CRASH if run.status is not None and run.status < 0 else End.LEAVE if run.asked else End.EXIT
        text = f"status {run.status}"
    else:
        how, text = End.CRASH, f"the recorder was cut off: {reason}"
        reading.cut = True
        reading.cuts.append(f"{time:.3f} s: node {reading.node}, life {reading.life}: {reason}")
    yield Ended(time, reading.node, reading.life, how, text)
    reading.life = 0


_READERS = {
    "L": _started,
    "A": _asked,
    "K": _answered,
    "R": _refused,
    "D": _delivered,
    "G": _view,
    "P": _departing,
    "C": _configured,
    "N": _found,
    "S": _synchronized,
    "Q": _quorum,
    "X": _ended,
}


def _split(word: str) -> list[list[str]]:
    return [] if word == "-" else [item.split(":") for item in word.split(",")]


def _ids(word: str) -> tuple[NodeId, ...]:
    return () if word == "-" else tuple(map(int, word.split(",")))


def _ring(word: str) -> RingId:
    rep, _, seq = word.partition(".")
    return RingId(int(rep), int(seq))
