"""What stands between the sockets and the ring, and is all that differs between open rings and sealed ones.

In go bytes, the address that they came from, and the time; out come a packet and who sent it. A packet that is sent is
wrapped last of all. An envelope has matters of its own, too: it speaks to other nodes by `SendNow`, and has deadlines.
"""

from collections.abc import Mapping
from math import inf
from typing import Protocol, TypeAlias

from totemd.config.model import Configuration
from totemd.ids import NodeId

Sender: TypeAlias = NodeId | str
"""The node, where the envelope proves it; else the numeric address that the datagram came from."""

Datagram: TypeAlias = tuple[bytes, Sender]
"""A packet as the ring has it, and who sent it."""


class Envelope(Protocol):
    """One for each node, which calls this."""

    @property
    def overhead_bytes(self) -> int:
        """By which a wrapped packet is longer."""

    def start(self, now: float) -> None:
        """The node begins, or looks for others anew."""

    def next_deadline(self) -> float:
        """When `handle_timer` wants to be called; inf for never."""

    def handle_timer(self, now: float) -> None:
        """Do what is due."""

    def configure(self, configuration: Configuration) -> None:
        """Take the new nodelist."""

    def left(self, nodeid: NodeId) -> None:
        """The node has taken its leave."""

    def statistics(self) -> Mapping[str, int] | None:
        """What was opened and dropped, by kind; None: nothing is counted."""


class OneLink(Envelope, Protocol):
    """The same for transports with one link, on which a packet is a datagram: who has the sockets calls this."""

    def open(self, data: bytes, source: str, now: float, /) -> Datagram | None:
        """What a datagram holds for the ring; None: nothing."""

    def wrap(self, data: bytes, nodeid: NodeId | None, /) -> bytes:
        """The datagram for a node, or for all, with this packet."""

    def wrap_will(self, data: bytes, /) -> bytes:
        """The datagram for all with this packet, to be sent when nothing else of this node follows."""


class Plain:
    """An open ring's: packets as they are, and nothing to say. Whoever drives the node may pass by `open` and
    `wrap`."""

    overhead_bytes = 0

    def open(self, data: bytes, source: str, now: float) -> Datagram:
        return data, source

    def wrap(self, data: bytes, nodeid: NodeId | None) -> bytes:
        return data

    def wrap_will(self, data: bytes) -> bytes:
        return data

    def start(self, now: float) -> None:
        pass

    def next_deadline(self) -> float:
        return inf

    def handle_timer(self, now: float) -> None:
        pass

    def configure(self, configuration: Configuration) -> None:
        pass

    def left(self, nodeid: NodeId) -> None:
        pass

    def statistics(self) -> None:
        return None
