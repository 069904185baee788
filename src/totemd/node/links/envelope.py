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
"""The sender of a datagram: its node id if the transport authenticates senders, otherwise the numeric source
address."""

Datagram: TypeAlias = tuple[bytes, Sender]
"""A received ring packet, with any encryption or knet framing removed, and its sender."""


class Envelope(Protocol):
    """The interface of the layer between the sockets and the ring, which adds encryption, knet framing or nothing."""

    @property
    def overhead_bytes(self) -> int:
        """The number of bytes that wrapping adds to a packet."""

    def start(self, now: float) -> None:
        """Start the transport layer's discovery of other nodes, or restart it."""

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
    """The packet wrapping (such as encryption) of single-link transports, with one datagram per packet. The code that
    owns the sockets calls it."""

    def open(self, data: bytes, source: str, now: float, /) -> Datagram | None:
        """Unwrap a datagram. Return None if it contains nothing for the ring."""

    def wrap(self, data: bytes, nodeid: NodeId | None, /) -> bytes:
        """Wrap a packet for one node, or for all if `nodeid` is None."""

    def wrap_will(self, data: bytes, /) -> bytes:
        """Wrap a last will for the wire. This is the crash notice for all nodes, which is sent after this node's last
        packet."""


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
