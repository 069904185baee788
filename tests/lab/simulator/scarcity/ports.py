"""A switch whose ports have a speed and a finite queue.

A datagram passes two queues: its sender's uplink, and the switch's port towards the receiver. A multicast passes the
uplink once. Sizes are those on an Ethernet with an MTU of 1500 bytes, including headers, preamble and gap.
"""

from collections import defaultdict
from math import inf
from typing import Final

from simulator.host import Host
from totemd.ids import NodeId

_UDP_HEADER: Final = 8
_FRAGMENT_BYTES: Final = 1480
_FRAME_OVERHEAD: Final = 20 + 38
_FRAME_MIN: Final = 84
FRAME_MAX: Final = _FRAGMENT_BYTES + _FRAME_OVERHEAD
"""The bytes that a full packet occupies on the wire."""


def frames(size: int) -> list[int]:
    """Return the size on the wire of each IP fragment of a datagram that holds `size` bytes."""
    full, rest = divmod(size + _UDP_HEADER, _FRAGMENT_BYTES)
    return [FRAME_MAX] * full + [max(_FRAME_MIN, rest + _FRAME_OVERHEAD)] * bool(rest)


class Queue:
    """One direction of a port. It sends frames in order, and drops those that find it full."""

    def __init__(self) -> None:
        self.bytes_per_s = inf
        self.capacity_bytes = inf
        self.sent_bytes = 0
        self.dropped_bytes = 0
        self.dropped_frames = 0
        self.longest_wait_s = 0.0
        self._empty_at = 0.0

    @property
    def offered_bytes(self) -> int:
        """All bytes that have reached this queue, whether it had room for them or not."""
        return self.sent_bytes + self.dropped_bytes

    def limit(self, megabits_per_s: float, capacity_bytes: float, now: float) -> None:
        """Set the speed, where 0 means no limit. Frames that already wait keep the times that they were given."""
        waiting_bytes = self.wait_s(now) * self.bytes_per_s if self.bytes_per_s < inf else 0.0
        self.bytes_per_s = megabits_per_s * 1e6 / 8 or inf
        self.capacity_bytes = max(capacity_bytes, FRAME_MAX)
        self._empty_at = now + waiting_bytes / self.bytes_per_s

    def wait_s(self, now: float) -> float:
        """Return how long a frame that arrives at `now` waits for the frames before it."""
        return max(0.0, self._empty_at - now)

    def add(self, size: int, now: float) -> float | None:
        """Queue a datagram of `size` bytes. Return when its last bit has left, or None if a fragment was dropped."""
        if self.bytes_per_s == inf:
            self.sent_bytes += sum(frames(size))
            return now
        is_whole = True
        for frame in frames(size):
            wait_s = self.wait_s(now)
            if wait_s * self.bytes_per_s + frame > self.capacity_bytes:
                self.dropped_bytes += frame
                self.dropped_frames += 1
                is_whole = False
            else:
                self.sent_bytes += frame
                self.longest_wait_s = max(self.longest_wait_s, wait_s)
                self._empty_at = now + wait_s + frame / self.bytes_per_s
        return self._empty_at if is_whole else None


class Switch:
    """The ports of one network, by node. A port has no limit until `limit` gives it one."""

    def __init__(self) -> None:
        self.inbound: defaultdict[NodeId, Queue] = defaultdict(Queue)
        self.outbound: defaultdict[NodeId, Queue] = defaultdict(Queue)
        self._multicast: tuple[NodeId, bytes, float | None] = (0, b"", None)
        self._copied_to: set[NodeId] = set()

    def limit(self, nodeid: NodeId, now: float, in_megabits: float, out_megabits: float, queue_kib: float) -> None:
        """Set the speeds per second towards and from a node, and the size of each of the two queues."""
        self.inbound[nodeid].limit(in_megabits, queue_kib * 1024, now)
        self.outbound[nodeid].limit(out_megabits, queue_kib * 1024, now)

    def lift(self) -> None:
        """End the limits of all ports."""
        for queue in (*self.inbound.values(), *self.outbound.values()):
            queue.limit(0, 0, 0.0)

    def is_limited(self, nodeid: NodeId) -> bool:
        """Return whether the node's port has a speed limit in either direction."""
        return min(self.inbound[nodeid].bytes_per_s, self.outbound[nodeid].bytes_per_s) < inf

    def send(self, host: Host, target: NodeId, data: bytes, now: float, *, multicast: bool) -> float | None:
        """Pass a datagram through the CPU and the uplink of `host`. Return when it has left; None if it was dropped.

        The simulator sends a multicast as consecutive copies, one for each `target`. They share one passage.
        """
        if not multicast:
            return self._leave(host, len(data), now)
        if self._multicast[0] != host.nodeid or self._multicast[1] is not data or target in self._copied_to:
            self._multicast = host.nodeid, data, self._leave(host, len(data), now)
            self._copied_to.clear()
        self._copied_to.add(target)
        return self._multicast[2]

    def _leave(self, host: Host, size: int, now: float) -> float | None:
        return self.outbound[host.nodeid].add(size, now if host.cpu is None else host.cpu.send(size, now))

    def round_trip_wait_s(self, one: NodeId, other: NodeId, now: float) -> float:
        """Return how long a small packet and its answer would now wait in the queues between two nodes."""
        return sum(queues[nodeid].wait_s(now) for queues in (self.inbound, self.outbound) for nodeid in (one, other))
