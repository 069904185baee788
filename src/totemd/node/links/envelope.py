"""The layer between the sockets and the ring: the only difference between unencrypted and encrypted rings.

An envelope turns received bytes, their source address and the time into a packet and its sender, and wraps outgoing
packets as the last step before sending. It may also send its own traffic with `SendNow`, and have deadlines.
"""

from collections.abc import Mapping
from math import inf
from typing import Protocol, TypeAlias

from totemd.config.model import Configuration
from totemd.ids import NodeId

Sender: TypeAlias = NodeId | str
"""The node id if the envelope authenticates it; otherwise the datagram's numeric source address."""

Datagram: TypeAlias = tuple[bytes, Sender]
"""An unwrapped packet and its sender."""


class Envelope(Protocol):
    """The envelope interface that the node calls."""

    @property
    def overhead_bytes(self) -> int:
        """The number of bytes that wrapping adds to a packet."""

    def start(self, now: float) -> None:
        """Start, or restart discovery of other nodes."""

    def next_deadline(self) -> float:
        """Return when `handle_timer` is next due; inf for never."""

    def handle_timer(self, now: float) -> None:
        """Run expired timers."""

    def configure(self, configuration: Configuration) -> None:
        """Apply a new nodelist."""

    def left(self, nodeid: NodeId) -> None:
        """Note that a node has left cleanly."""

    def statistics(self) -> Mapping[str, int] | None:
        """Return counts of accepted and dropped datagrams by kind; None if none are kept."""


class OneLink(Envelope, Protocol):
    """An envelope for single-link transports, with one datagram per packet. The owner of the sockets calls it."""

    def open(self, data: bytes, source: str, now: float, /) -> Datagram | None:
        """Unwrap a datagram. Return None if it contains nothing for the ring."""

    def wrap(self, data: bytes, nodeid: NodeId | None, /) -> bytes:
        """Wrap a packet for one node, or for all if `nodeid` is None."""

    def wrap_will(self, data: bytes, /) -> bytes:
        """Wrap a last will: a datagram for all nodes, to be sent after this node's last packet."""


class Plain:
    """The no-op envelope of an unencrypted ring. The node's driver may skip `open` and `wrap`."""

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
