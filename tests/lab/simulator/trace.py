"""The text log of a simulation, with one line per packet, timer, output and event. It is exactly reproducible.

Lines contain only integers, floats and strings. They never depend on hashes, memory addresses or the order of a set.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from simulator.history import (
    Accepted,
    Calm,
    ChangeAnswered,
    Configured,
    Delivered,
    Departing,
    Ended,
    Event,
    GroupChanged,
    LinksChanged,
    LinksStay,
    Measured,
    QuorumChanged,
    Started,
    Stopping,
    Synchronized,
    VersionInForce,
    Watched,
)
from simulator.render import effect_line, nodes_text, ring_text
from totemd.ids import NodeId
from totemd.node.effects import NodeEffect

NETWORK: Final = 0
"""The node id used in trace lines that concern no particular node."""


class Trace:
    """The text log of a simulation. It passes each line, with its newline, to `write`, and keeps a
    digest of all lines."""

    def __init__(self, write: Callable[[str], object] | None = None) -> None:
        self._write = write
        self._digest = sha256()
        self.lines = 0

    @property
    def digest(self) -> str:
        """SHA-256 of all lines so far, hexadecimal."""
        return self._digest.hexdigest()

    def line(self, time: float, node: NodeId, text: str) -> None:
        """Write one trace line about `node`, stamped with the simulation time `time` in seconds."""
        line = f"{time:.6f} {f'n{node}' if node else '--'} {text}\n"
        self.lines += 1
        self._digest.update(line.encode())
        if self._write is not None:
            self._write(line)

    def effect(self, time: float, node: NodeId, effect: NodeEffect) -> None:
        """Add a trace line for an effect: a node's request to send, store, log or exit."""
        self.line(time, node, effect_line(effect))

    def event(self, event: Event) -> None:
        """Write a trace line for an event that the simulator's checkers see, such as a message delivery."""
        self.line(
            event.time,
            NETWORK if isinstance(event, Calm | Stopping | LinksStay | LinksChanged | Watched) else event.node,
            f"* {event_text(event)}",
        )


def event_text(event: Event) -> str:
    """Format a simulation event, such as a message delivery, for the trace. The caller adds the time and node id."""
    if isinstance(event, Calm):
        return f"calm, alive: {nodes_text(event.nodes)}"
    if isinstance(event, Stopping):
        return f"told to stop: {nodes_text(event.nodes)}"
    if isinstance(event, Watched):
        return f"failure detection is checked until {event.until:.6f} s"
    if isinstance(event, LinksStay):
        cuts = " ".join(f"{one}>{other}" for one, other in event.cuts)
        return f"paths that stay blocked until {event.until:.6f} s (sender>receiver): {cuts or '-'}"
    if isinstance(event, LinksChanged):
        cuts = " ".join(f"{one}>{other}/{number}" for one, other, number in event.cuts)
        return f"blocked paths (sender>receiver/link, {event.links} links per node): {cuts or '-'}"
    return f"life {event.life}: {_life_event_text(event)}"


def _life_event_text(event: Event) -> str:
    match event:
        case Started():
            return f"started, ring number on disk {event.stored_ring_seq}"
        case Ended():
            return f"ended by {event.how.value}: {event.reason}"
        case Configured():
            members = f"members={nodes_text(event.members)} joined={nodes_text(event.joined)}"
            return f"{event.kind.value} {ring_text(event.ring)} {members} left={nodes_text(event.left)}"
        case Accepted():
            return f"accepted {event.message[0]}.{event.message[1]} {_guarantee(event.safe)}"
        case Delivered():
            ident = f"{event.message[0]}.{event.message[1]} {_guarantee(event.safe)}"
            return f"delivered {ident} from {event.sender[0]}:{event.sender[1]} {event.digest.hex()}"
        case GroupChanged():
            members = " ".join(f"{node}:{pid}" for node, pid in event.members)
            joined = " ".join(f"+{node}:{pid}:{reason}" for node, pid, reason in event.joined)
            left = " ".join(f"-{node}:{pid}:{reason}" for node, pid, reason in event.left)
            return f"group [{members}] {joined}{left}"
        case Departing():
            return "departing " + " ".join(f"{node}:{pid}" for node, pid in event.processes)
        case QuorumChanged():
            word = "quorate" if event.quorate else "not quorate"
            return f"{word} {ring_text(event.ring)} members={nodes_text(event.members)}"
        case VersionInForce():
            behind = "" if event.committed == event.version else f", back from {event.committed}"
            return f"configuration {event.version} {event.ident.hex()[:8]} in force{behind}"
        case ChangeAnswered():
            return f"change {event.ident.hex()[:8]} {event.word} as {event.version}"
        case Measured():
            return f"{event.name} holds {event.amount} of at most {event.bound}"
        case Synchronized():
            return f"synchronized {ring_text(event.ring)}"
        case Calm() | Stopping() | LinksStay() | LinksChanged() | Watched():
            return "of all"


def _guarantee(safe: bool) -> str:
    return "safe" if safe else "agreed"
