"""knet's state for another node: its links, the links in use, and deduplication and reassembly of its messages."""

from typing import Final

from totemd.ids import NodeId
from totemd.knet.link import Link
from totemd.knet.packets import PACKET_SIZE_MAX, SEQUENCE_MAX
from totemd.seal.window import WINDOW_SIZE, Window

UNFINISHED_MAX: Final = 32
"""Maximum number of partly reassembled packets kept per sending node. Beyond that, the oldest is dropped."""


class Peer:
    """knet's state for one node: its links, and deduplication and reassembly of its messages.

    The local node has an entry too, with a single link that is always up.
    """

    def __init__(self, nodeid: NodeId) -> None:
        self.nodeid = nodeid
        self.links: dict[int, Link] = {}
        self.ways: list[Link] = []
        """The subset of `links` that is currently selected for sending to this peer."""
        self.turn = 0
        # That ping told the peer that this node's sequence numbers have started over.
        self.knows_start = False
        """Whether the peer has acknowledged that this daemon has started and has reset its sequence numbers.

        The start is announced in a knet ping, and the reply serves as the acknowledgement.
        """
        self._highest = SEQUENCE_MAX
        """The highest knet packet sequence number seen from this peer, used to detect duplicate packets.

        On the wire the numbers have 16 bits. To keep this value from ever decreasing, a full cycle (SEQUENCE_MAX) is
        added for each wraparound and each restart of the peer.
        """
        self._window = Window(0)
        self._unfinished: dict[tuple[int, int], Unfinished] = {}

    @property
    def reachable(self) -> bool:
        """Whether any link to the peer is up."""
        return any(link.up for link in self.links.values())

    def note_restart(self) -> None:
        """Reset duplicate detection and reassembly for this peer, because it may have restarted and will reuse
        sequence numbers.
        """
        self._highest += SEQUENCE_MAX
        self._unfinished.clear()

    def is_past(self, number: int) -> bool:
        """Return whether the knet packet sequence number `number` is older than the newest seen from this peer.

        The comparison allows for the wraparound of the 16-bit numbers.
        """
        return 0 < (self._highest - number) % SEQUENCE_MAX <= SEQUENCE_MAX // 2

    def has_sent(self, number: int) -> None:
        """Advance duplicate detection to `number`, which the peer reports as its latest sequence number.

        The peer uses one counter for all receivers, so the counter can run far ahead of the packets seen here.
        """
        # Messages up to that number may still be in flight.
        ahead = (number - self._highest) % SEQUENCE_MAX
        if ahead <= SEQUENCE_MAX // 2:
            self._highest += ahead

    def take(self, number: int) -> bool:
        """Record a received packet's sequence number. Return True to accept the packet, or False to drop it as a
        duplicate.
        """
        counter = self._counter(number)
        if counter > self._highest:
            self._highest = counter
        return self._window.take(counter)

    def add_fragment(self, number: int, count: int, position: int, data: bytes) -> bytes | None:
        """Add a fragment of the message with sequence number `number`. Return the message once it is complete.

        `position` is the fragment's place in the message, from 1 to `count`. Raise ValueError if the message is too
        long.
        """
        counter = self._counter(number)
        key = counter, count
        unfinished = self._unfinished.get(key)
        if unfinished is None:
            if self._window.has(counter):
                return None
            if len(self._unfinished) >= UNFINISHED_MAX:
                del self._unfinished[next(iter(self._unfinished))]
            unfinished = self._unfinished[key] = Unfinished(count)
        try:
            whole = unfinished.add(position, data)
        except ValueError:
            del self._unfinished[key]
            raise
        if whole is None:
            return None
        del self._unfinished[key]
        return whole if self.take(number) else None

    def _counter(self, number: int) -> int:
        """Convert a received 16-bit sequence number to a counter that never wraps, for duplicate detection."""
        # A number that seems older than the duplicate window is treated as new: this node must have missed either many
        # packets or a restart of the peer.
        behind = (self._highest - number) % SEQUENCE_MAX
        return self._highest - behind if behind < WINDOW_SIZE else self._highest + SEQUENCE_MAX - behind


class Unfinished:
    """A fragmented knet packet that is being reassembled."""

    __slots__ = ("_missing", "_parts", "_size")

    def __init__(self, count: int) -> None:
        self._parts: list[bytes | None] = [None] * count
        self._missing = count
        self._size = 0

    def add(self, position: int, data: bytes) -> bytes | None:
        """Store the fragment at `position`, counted from 1. Return the whole packet once all fragments are there.

        Raise ValueError if the reassembled packet would be too long.
        """
        parts = self._parts
        if not 0 < position <= len(parts) or parts[position - 1] is not None:
            return None
        self._size += len(data)
        if self._size > PACKET_SIZE_MAX:
            raise ValueError(f"reassembled packet too long: {self._size} bytes, at most {PACKET_SIZE_MAX} are allowed")
        parts[position - 1] = data
        self._missing -= 1
        return None if self._missing else b"".join(part for part in parts if part is not None)
