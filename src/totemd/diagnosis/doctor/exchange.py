"""The protocol with which `totemctl doctor`, run on several nodes, tests the network between them.

The nodes exchange test packets, called probes, with this layout:

    "TOTEMDOC" | u16 length | msgpack map | zeros up to the probe's size

A probe carries its sender, its send time, and whether it is multicast or unicast. For each other node, it also reports
how many small and full-size probes were received and when the last one arrived. Probes are neither encrypted nor
signed, because they affect only a report.

This module does no I/O.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Any, Final

import msgpack

from totemd.ids import NodeId
from totemd.record import record

MAGIC: Final = b"TOTEMDOC"
SMALL_BYTES: Final = 512
# With more peers, each packet reports on a different subset.
HEARD_MAX: Final = 8
"""The maximum number of peers whose reception statistics fit in one network test packet."""
_LENGTH: Final = Struct(">H")
_HEAD_BYTES: Final = len(MAGIC) + _LENGTH.size
_TIME_MAX: Final = 1e12


@record
class Offset:
    """An estimate of how many seconds another node's clock is ahead of this node's.

    As in NTP, it is computed from timestamped packets sent in both directions. The fastest round trip is used, and
    `round_trip_s` is its duration.
    """

    ahead_s: float
    round_trip_s: float


class Flow:
    """The probes that have arrived in one direction, and the longest time in which only unicasts did.

    Times are in seconds since the test began.
    """

    def __init__(self) -> None:
        self.multicasts = self.unicasts = 0
        self.last_multicast_s = self.gap_began_s = self.gap_s = 0.0
        self._since_s: float | None = None

    def update(self, counts: Mapping[tuple[bool, bool], int], now_s: float) -> None:
        """Take the latest counts by kind."""
        multicasts = sum(count for (to_all, _), count in counts.items() if to_all)
        unicasts = sum(counts.values()) - multicasts
        if multicasts != self.multicasts:
            self.last_multicast_s, self._since_s = now_s, None
        elif unicasts != self.unicasts:
            # A time in which nothing arrived, as between two runs of the peer, says nothing about multicast.
            self._since_s = now_s if self._since_s is None else self._since_s
            if now_s - self._since_s > self.gap_s:
                self.gap_began_s, self.gap_s = self.last_multicast_s, now_s - self._since_s
        self.multicasts, self.unicasts = multicasts, unicasts


class Peer:
    """The results of the network test between this node and one other node that runs `totemctl doctor`.

    Test packets are counted by kind, which is a pair of flags: (sent by multicast, full size).
    """

    def __init__(self, nodeid: NodeId, address: str) -> None:
        self.nodeid = nodeid
        self.address = address
        self.heard: dict[tuple[bool, bool], int] = {}
        """The number of test packets received from this peer, by kind (multicast or unicast, small or full-size)."""
        self.told: dict[tuple[bool, bool], int] | None = None
        """How many of this node's test packets the peer reports having received, by kind; None before its first
        report.
        """
        self.flows = {"from": Flow(), "to": Flow()}
        self.offset: Offset | None = None
        self.last: tuple[float, float] = 0.0, 0.0
        """The timestamps of the peer's latest test packet: when it was sent (peer's clock) and received (local
        clock).
        """

    @property
    def here(self) -> bool:
        """Whether any network test packet has arrived from the `totemctl doctor` command on this peer node."""
        return bool(self.heard)


class Exchange:
    """The local state of the probe exchange between `totemctl doctor` commands on different nodes.

    `peers` maps the ids of the other nodes to their numeric addresses.
    """

    def __init__(self, own: NodeId, peers: Mapping[NodeId, str], full_bytes: int) -> None:
        self.own = own
        self.peers = {nodeid: Peer(nodeid, address) for nodeid, address in peers.items()}
        self.full_bytes = max(full_bytes, SMALL_BYTES)
        self.strangers: dict[str, int] = {}
        """The number of probes received from each sender whose address or node id does not match the nodelist.

        Such probes suggest another cluster on this network, or a different nodelist.
        """
        self._by_address = {address: self.peers[nodeid] for nodeid, address in peers.items()}
        self._turn = 0

    def probe(self, now: float, *, to_all: bool, full: bool) -> bytes:
        """Build a test packet. It carries the wall-clock time `now` and counts of the test packets received so far.

        Pass `to_all` if it will be multicast, and `full` to pad it to the maximum packet size.
        """
        reachable = [peer for peer in self.peers.values() if peer.here]
        self._turn += HEARD_MAX
        first = self._turn % len(reachable) if reachable else 0
        chosen = (reachable[first:] + reachable[:first])[:HEARD_MAX]
        heard = {peer.nodeid: [*(peer.heard.get(kind, 0) for kind in _KINDS), *peer.last] for peer in chosen}
        body: bytes = msgpack.packb({"id": self.own, "at": now, "all": to_all, "full": full, "heard": heard})
        size = self.full_bytes if full else SMALL_BYTES
        return (MAGIC + _LENGTH.pack(len(body)) + body).ljust(size, b"\0")

    def complete(self, *, multicast: bool) -> bool:
        """Return whether every kind of test packet has got through, to and from every other node.

        The kinds are small and full-size unicasts and, with `multicast`, small and full-size multicasts.
        """
        kinds = {(to_all, full) for to_all, full in _KINDS if multicast or not to_all}
        return all(
            peer.told is not None and kinds <= peer.heard.keys() and kinds <= peer.told.keys()
            for peer in self.peers.values()
        )

    def receive(self, data: bytes, source: str, now: float, elapsed_s: float = 0.0) -> None:
        """Update a peer's probe counts and clock offset from a datagram received from the address `source`.

        `now` is the wall-clock time, and `elapsed_s` is the monotonic time since the test began.
        Probes from senders outside the nodelist are counted separately.
        """
        probe = _decode(data)
        if probe is None or probe["id"] == self.own:
            return
        peer = self._by_address.get(source)
        if peer is None or peer.nodeid != probe["id"]:
            if len(self.strangers) < 1000 or source in self.strangers:
                self.strangers[source] = self.strangers.get(source, 0) + 1
            return
        kind = (probe["all"], probe["full"])
        peer.heard[kind] = peer.heard.get(kind, 0) + 1
        peer.last = probe["at"], now
        peer.flows["from"].update(peer.heard, elapsed_s)
        report = probe["heard"].get(self.own)
        if report is not None:
            counts = {kind: count for kind, count in zip(_KINDS, report[:4], strict=True) if count}
            peer.told = counts
            peer.flows["to"].update(counts, elapsed_s)
            self._measure(peer, report[4], report[5], probe["at"], now)

    def _measure(self, peer: Peer, sent: float, received: float, answered: float, now: float) -> None:
        round_trip_s = (now - sent) - (answered - received)
        if round_trip_s < 0 or not sent:
            return
        if peer.offset is None or round_trip_s < peer.offset.round_trip_s:
            peer.offset = Offset(((received - sent) + (answered - now)) / 2, round_trip_s)


_KINDS: Final = ((True, False), (True, True), (False, False), (False, True))


def _decode(data: bytes) -> dict[str, Any] | None:
    """Return a probe's validated fields, or None if `data` is not a valid probe."""
    if not data.startswith(MAGIC) or len(data) < _HEAD_BYTES:
        return None
    (length,) = _LENGTH.unpack_from(data, len(MAGIC))
    body = data[_HEAD_BYTES : _HEAD_BYTES + length]
    try:
        fields = msgpack.unpackb(body, strict_map_key=False, max_map_len=64, max_array_len=64)
    except Exception:  # msgpack raises half a dozen unrelated exception types for invalid input.
        return None
    if not isinstance(fields, dict):
        return None
    heard = fields.get("heard")
    valid = (
        type(fields.get("id")) is int
        and _is_time(fields.get("at"))
        and type(fields.get("all")) is bool
        and type(fields.get("full")) is bool
        and isinstance(heard, dict)
        and all(_is_peer_report(report) for report in heard.values())
    )
    return fields if valid else None


def _is_peer_report(report: object) -> bool:
    return (
        isinstance(report, list)
        and len(report) == 6
        and all(type(count) is int and count >= 0 for count in report[:4])
        and all(map(_is_time, report[4:]))
    )


def _is_time(value: object) -> bool:
    return type(value) is float and 0 <= value < _TIME_MAX
