"""The knet protocol for one node: turns ring packets into datagrams on its links, and received datagrams back into
ring packets.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from totemd.config.model import KnetSettings, LinkMode
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.knet.choice import choose_links
from totemd.knet.cipher import Cipher, Clear, Protection, make_cipher
from totemd.knet.compression import (
    MODELS,
    THRESHOLD_DEFAULT,
    Compression,
    CompressionStats,
    Expander,
    clamp_level,
    load,
)
from totemd.knet.link import MTU_MIN, MTU_USUAL, Link
from totemd.knet.packets import (
    DATA,
    DATA_HEAD,
    DATA_HEAD_SIZE,
    FRAGMENTS_MAX,
    HEAD_SIZE,
    PING,
    PING_BODY,
    PING_SIZE,
    PONG,
    PROBE,
    PROBE_ANSWER,
    PROBE_ANSWER_SIZE,
    SEQUENCE_MAX,
    VERSION,
    encode_ping,
    encode_pong,
    encode_probe,
    encode_probe_answer,
    probe_size,
)
from totemd.knet.peer import Peer
from totemd.knet.watch import LinkMonitor
from totemd.limits import IP_UDP_HEADERS
from totemd.wire.packets import PacketType, token_target
from totemd.wire.sequencing import marks_of

# Unicasts to other nodes also use up numbers, so a peer that receives few packets could miss a wraparound.
SEQUENCE_PING_INTERVAL: Final = SEQUENCE_MAX // 8
"""After sending this many packets, a node pings its peers to tell them its current knet sequence number.

Peers use these 16-bit numbers to detect duplicates. Without the extra pings, one that gets few packets could miss a
wraparound.
"""

_TYPE: Final = 3
_TARGET: Final = slice(9, 13)
_TOKENS: Final = (PacketType.ORF_TOKEN, PacketType.COMMIT_TOKEN)


class Knet:
    """The knet protocol for one node: encryption, compression, fragmentation and link selection. It does no IO:
    pings and MTU probes are queued in `outbox` for the caller to send.
    """

    def __init__(
        self,
        nodeid: NodeId,
        protection: Protection,
        random_bytes: Callable[[int], bytes],
        changed: Callable[[Link], None],
    ) -> None:
        """Create a node's knet state. `changed` is called when a link goes up or down, misses a ping reply, or
        changes its MTU.
        """
        self.nodeid = nodeid
        self.peers: dict[NodeId, Peer] = {}
        self.outbox: list[tuple[Link, bytes]] = []
        self.dropped: Counter[str] = Counter()
        self._watch = LinkMonitor(self, self._select_links)
        self.overhead_bytes = 0
        """The bytes that Totem must leave free in each packet for the transport's own headers.

        Always 0, because knet fragments any packet that does not fit into one datagram.
        """
        self._random_bytes = random_bytes
        self._changed = changed
        self.protection = protection
        """The cipher, hash and key for outgoing datagrams."""
        self.on_undecodable: Callable[[bytes, str, int], None] = _ignore
        """Callback for datagrams that cannot be decrypted or parsed, with their source and link."""
        self.on_unlisted: Callable[[str, int, NodeId], None] = _ignore
        """Called with (address, link number, node id) when the sender of a ping does not match the nodelist."""
        self.on_next: Callable[[NodeId], None] = _ignore
        """Callback during a key change, called with the sender's node id for each datagram that already uses the new
        key.
        """
        self._cipher: Cipher = make_cipher(protection, random_bytes)
        self._set_receive_ciphers(None)
        self._configured_mode = self._mode = LinkMode.PASSIVE
        self._round_robin = False
        self._checks_sources = True
        self._interfaces: dict[int, int] = {}
        self._number = 0
        self._announced_number = 0
        self._fragment_size = 0
        self._compression: Compression | None = None
        self._model = self._level = self._threshold = 0
        self._expander = Expander()
        self.clear_counts()

    def clear_counts(self) -> None:
        """Reset the compression statistics."""
        self.compressed = CompressionStats()
        self.expanded = CompressionStats()
        self.uncompressed = 0
        """Number of packets that were sent uncompressed although compression is enabled."""

    # Settings

    def configure(
        self, settings: KnetSettings, nodes: Mapping[NodeId, Mapping[int, str]], now: float, *, checks_sources: bool
    ) -> None:
        """Apply knet settings and a nodelist, given as {node id: {link number: address}}.

        With `checks_sources`, a datagram is dropped unless it comes from its sender's listed address. Raise ImportError
        if the compression library is not installed.
        """
        model = settings.compression
        self._compression = None if model == "none" else load(model)
        self._model = MODELS.index(model)
        self._level = clamp_level(model, settings.compression_level)
        self._threshold = settings.compression_threshold or THRESHOLD_DEFAULT
        self._configured_mode = settings.mode
        self._checks_sources = checks_sources
        by_number = {link.number: link for link in settings.links}
        for nodeid in self.peers.keys() - nodes.keys():
            del self.peers[nodeid]
        for nodeid, addresses in nodes.items():
            peer = self.peers.setdefault(nodeid, Peer(nodeid))
            if nodeid == self.nodeid:
                number = min(addresses)
                peer.links = {number: Link(nodeid, number, addresses[number], by_number[number], now)}
                continue
            for number in [number for number, link in peer.links.items() if link.address != addresses.get(number)]:
                del peer.links[number]
            for number, address in sorted(addresses.items()):
                link = peer.links.get(number)
                if link is None:
                    peer.links[number] = link = Link(nodeid, number, address, by_number[number], now)
                    link.interface_carries(self._interfaces.get(number, MTU_USUAL), now, self)
                link.configure(by_number[number], now, self)
        self._select_links()
        self._watch.take(link for peer in self.others() for link in peer.links.values())

    def spread_pings(self, phase: float) -> None:
        """Shift this node's regular pings by the random share `phase` of their interval."""
        self._watch.spread(phase, in_groups=True)

    def interface_carries(self, number: int, mtu_bytes: int, now: float) -> None:
        """Record that the local network interface used by link `number` has an MTU of `mtu_bytes`."""
        self._interfaces[number] = mtu_bytes
        for peer in self.others():
            if number in peer.links:
                peer.links[number].interface_carries(mtu_bytes, now, self)
        self._watch.plan()

    def receive_also(self, protection: Protection | None) -> None:
        """Start accepting datagrams encrypted with a new cipher and key (`protection`), in addition to the current
        ones. Pass None to accept only the current ones again.
        """
        self._set_receive_ciphers(
            None if protection is None else make_cipher(protection, self._random_bytes), is_next=True
        )

    def send_with(self, protection: Protection) -> None:
        """Start sending with the cipher and key in `protection`.

        Incoming datagrams that use the previous cipher and key are still accepted.
        """
        self.protection = protection
        former, self._cipher = self._cipher, make_cipher(protection, self._random_bytes)
        self._set_receive_ciphers(former)
        self._update_fragment_size()

    def _set_receive_ciphers(self, other: Cipher | None, *, is_next: bool = False) -> None:
        """Set the ciphers with which to try decrypting received datagrams.

        The sending cipher is always included. `other` is a second cipher to accept during a key change. Set `is_next`
        if `other` has the upcoming key; `on_next` is then called whenever a peer is seen using that key.
        """
        ways = [self._cipher.open] if other is None else [self._cipher.open, other.open]
        self._open_next = ways[-1] if is_next and other is not None else None
        if isinstance(self._cipher, Clear):
            # The null cipher accepts anything, so it must be tried last.
            ways.reverse()
        self._open, *self._open_too = ways

    # Receiving

    def open(self, data: bytes, source: str, number: int, now: float) -> tuple[bytes, NodeId] | None:
        """Decrypt and decode a datagram received on link `number`. Return (Totem packet, sender's node id).

        Return None if the datagram is dropped, is knet's own (such as a ping), or leaves a fragmented packet
        incomplete.
        """
        used = self._open
        plain = used(data)
        if plain is None and self._open_too:
            used = self._open_too[0]
            plain = used(data)
        if plain is None:
            self.dropped["not under this key"] += 1
            self.on_undecodable(data, source, number)
            return None
        if len(plain) <= HEAD_SIZE or plain[0] != VERSION:
            self.dropped["no knet"] += 1
            self.on_undecodable(data, source, number)
            return None
        sender = plain[2] << 8 | plain[3]
        peer = self.peers.get(sender)
        if peer is None:
            self.dropped["node is not in the nodelist"] += 1
            self._report_unlisted(plain, source, number, sender)
            return None
        link = peer.links.get(number)
        if link is None or (link.address != source and self._checks_sources):
            self.dropped["node does not have this address"] += 1
            self._report_unlisted(plain, source, number, sender)
            return None
        if used is self._open_next:
            self.on_next(peer.nodeid)
        if plain[1] == DATA:
            return self._open_data(plain, peer, link)
        if plain[1] in (PING, PONG) and len(plain) != PING_SIZE:
            # Without a key, an HMAC looks like extra payload. So the sender has switched to using a key.
            self.dropped["not under this key"] += 1
            self.on_undecodable(data, source, number)
            return None
        self._handle(plain, peer, link, now)
        return None

    def peek(self, data: bytes, source: str) -> tuple[bytes, NodeId] | None:
        """Decode a knet datagram without updating any link state, and return (Totem packet, sender's node id).

        Only unfragmented, uncompressed data packets from an address in the nodelist are decoded. Return None for
        anything else.
        """
        plain = self._open(data)
        if plain is None or len(plain) <= DATA_HEAD_SIZE:
            return None
        version, kind, sender, _, model, _, parts, _, _ = DATA_HEAD.unpack_from(plain)
        peer = self.peers.get(sender)
        if peer is None or version != VERSION or kind != DATA or model or parts != 1:
            return None
        is_listed = any(link.address == source for link in peer.links.values())
        return (plain[DATA_HEAD_SIZE:], peer.nodeid) if is_listed else None

    def _report_unlisted(self, plain: bytes, source: str, number: int, sender: NodeId) -> None:
        # Report only pings: probes of silent hosts come from another socket, which may have a different address.
        if plain[1] == PING:
            self.on_unlisted(source, number, sender)

    def _open_data(self, plain: bytes, peer: Peer, link: Link) -> tuple[bytes, NodeId] | None:
        counts = link.counts
        counts.received["data"] += 1
        counts.received_bytes["data"] += len(plain)
        if len(plain) <= DATA_HEAD_SIZE:
            self.dropped["cut off"] += 1
            return None
        _, _, _, number, model, _, parts, position, _ = DATA_HEAD.unpack_from(plain)
        packet: bytes | None = plain[DATA_HEAD_SIZE:]
        if parts > 1:
            try:
                packet = peer.add_fragment(number, parts, position, plain[DATA_HEAD_SIZE:])
            except ValueError:
                self.dropped["too long"] += 1
                return None
            if packet is None:
                return None
        elif not peer.take(number):
            # This is a duplicate that arrived over another link.
            return None
        assert packet is not None
        if model:
            try:
                expanded = self._expander.expand(packet, model)
            except BadPacket as error:
                self.dropped[error.reason] += 1
                return None
            self.expanded.add(len(expanded), len(packet))
            packet = expanded
        return packet, peer.nodeid

    def _handle(self, plain: bytes, peer: Peer, link: Link, now: float) -> None:
        kind = plain[1]
        if peer.nodeid == self.nodeid:
            return
        if kind == PING and len(plain) >= PING_SIZE:
            self._count(link, "ping", plain)
            last = PING_BODY.unpack_from(plain)[5]
            if not last or (not peer.reachable and peer.is_past(last)):
                # The peer has restarted: it has sent nothing yet, or so little that we must have missed the restart.
                peer.note_restart()
            peer.has_sent(last)
            self._send_control(link, "pong", encode_pong(self.nodeid, plain))
            link.pinged(now, self, begins=not last)
        elif kind == PONG and len(plain) >= PING_SIZE:
            self._count(link, "pong", plain)
            peer.knows_start = True
            link.ponged(_time_of(plain[7:23]), now, self)
        elif kind == PROBE and len(plain) >= PROBE_ANSWER_SIZE:
            self._count(link, "pmtu", plain)
            self._send_control(link, "pmtu", encode_probe_answer(self.nodeid, plain))
        elif kind == PROBE_ANSWER and len(plain) >= PROBE_ANSWER_SIZE:
            self._count(link, "pmtu", plain)
            link.probe_answered(probe_size(plain), now, self)
        else:
            self.dropped["no knet"] += 1
            return
        self._watch.heard(link)

    @staticmethod
    def _count(link: Link, kind: str, plain: bytes) -> None:
        link.counts.received[kind] += 1
        link.counts.received_bytes[kind] += len(plain)

    # Sending

    def wrap(self, packet: bytes, nodeid: NodeId | None, now: float) -> list[bytes]:
        """Encode a Totem packet as one or more knet datagrams for node `nodeid` (None means all nodes).

        The caller must send the datagrams over the links selected for each receiver.
        """
        kind = packet[_TYPE]
        self._watch.sends(packet, nodeid, now)
        if nodeid is not None and kind in _TOKENS and not marks_of(token_target(packet)):
            # corosync accepts a token only if the target field holds its node id.
            packet = packet[: _TARGET.start] + nodeid.to_bytes(4, "little") + packet[_TARGET.stop :]
        self._number = number = self._number % SEQUENCE_MAX + 1
        if (number - self._announced_number) % SEQUENCE_MAX >= SEQUENCE_PING_INTERVAL:
            self._announce_number(now)
        model = 0
        if self._compression is not None:
            if len(packet) > self._threshold:
                smaller = self._compression.compress(packet, self._level)
                if len(smaller) < len(packet):
                    self.compressed.add(len(packet), len(smaller))
                    packet, model = smaller, self._model
            self.uncompressed += not model
        room, close = self._fragment_size, self._cipher.close
        for_all = nodeid is None
        if len(packet) <= room:
            return [close(DATA_HEAD.pack(VERSION, DATA, self.nodeid, number, model, for_all, 1, 0, 0) + packet)]
        parts = -(-len(packet) // room)
        if parts > FRAGMENTS_MAX:
            self.dropped["too long to be sent"] += 1
            return []
        pack = DATA_HEAD.pack
        return [
            close(
                pack(VERSION, DATA, self.nodeid, number, model, for_all, parts, part + 1, 0)
                + packet[part * room : (part + 1) * room]
            )
            for part in range(parts)
        ]

    def wrap_will(self, packet: bytes, number: int) -> list[bytes]:
        """Encode in advance, for link `number`, the leave message that is sent if this daemon crashes."""
        # The sequence number at the time of the crash is unknown. So the first datagram is a ping that makes receivers
        # restart the numbering, and the leave message gets number 1.
        head = DATA_HEAD.pack(VERSION, DATA, self.nodeid, 1, 0, True, 1, 0, 0)
        ping = encode_ping(self.nodeid, number, bytes(16), 0, regular=True)
        return [self._cipher.close(ping), self._cipher.close(head + packet)]

    def links(self, number: int) -> list[Link]:
        """Return the `Link` to each other node that is configured with this knet link number."""
        return [peer.links[number] for peer in self.others() if number in peer.links]

    def ways(self, nodeid: NodeId) -> list[Link]:
        """Return the links over which to send the next packet to a node."""
        peer = self.peers.get(nodeid)
        if peer is None:
            return []
        if self._round_robin and len(peer.ways) > 1:
            peer.turn += 1
            return [peer.ways[peer.turn % len(peer.ways)]]
        return peer.ways

    def _announce_number(self, now: float) -> None:
        self._announced_number = self._number
        for peer in self.others():
            for link in peer.links.values():
                if link.up:
                    self._send_control(link, "ping", self._ping(link, now, regular=False))

    # Timers

    @property
    def next_deadline(self) -> float:
        """The time at which the next link ping, MTU probe or timeout is due."""
        return self._watch.next_deadline

    def handle_timer(self, now: float) -> None:
        """Run the link timers that are due."""
        self._watch.handle_timer(now)

    def others(self) -> list[Peer]:
        """Return all nodes except this one."""
        return [peer for peer in self.peers.values() if peer.nodeid != self.nodeid]

    # Callbacks from the links

    def ping(self, link: Link, now: float) -> None:
        self._send_control(link, "ping", self._ping(link, now, regular=True))

    def _ping(self, link: Link, now: float, *, regular: bool) -> bytes:
        last = self._number if self.peers[link.nodeid].knows_start else 0
        return encode_ping(self.nodeid, link.number, _clock(now), last, regular=regular)

    def probe(self, link: Link, size: int) -> None:
        filled_to = self._cipher.room(size - link.headers_bytes)
        self._send_control(link, "pmtu", encode_probe(self.nodeid, link.number, size, filled_to))

    def changed(self, link: Link) -> None:
        peer = self.peers[link.nodeid]
        peer.ways = choose_links(peer.links.values(), self._mode)
        self._update_fragment_size()
        self._changed(link)

    def _send_control(self, link: Link, kind: str, plain: bytes) -> None:
        datagram = self._cipher.close(plain)
        link.counts.sent[kind] += 1
        link.counts.sent_bytes[kind] += len(datagram)
        self.outbox.append((link, datagram))

    def _select_links(self) -> None:
        self._mode = LinkMode.ACTIVE if self._watch.misses_something else self._configured_mode
        self._round_robin = self._mode is LinkMode.RR
        for peer in self.peers.values():
            peer.ways = choose_links(peer.links.values(), self._mode)
        self._update_fragment_size()

    def _update_fragment_size(self) -> None:
        """Recompute the size at which outgoing packets are split, from the smallest MTU among the links in use.

        Links to unreachable nodes are ignored.
        """
        sizes = [link.mtu_bytes - link.headers_bytes for peer in self.others() if peer.reachable for link in peer.ways]
        size = min(sizes, default=MTU_MIN[False] - IP_UDP_HEADERS[False])
        # An interface's MTU may be set below the minimum of any network. Long packets are then dropped and counted.
        self._fragment_size = max(self._payload_size_for(size), 1)

    def fragment_size(self) -> int:
        """Return the size of the largest packet that is now sent as one datagram."""
        return self._fragment_size

    def _payload_size_for(self, size: int) -> int:
        """Return how many payload bytes fit into a datagram of `size` bytes, after knet's header and encryption
        overhead.
        """
        return self._cipher.room(size) - PING_SIZE

    def payload_bytes(self, link: Link) -> int:
        """Return how many payload bytes fit into one datagram on `link`. A link that is down reports its last known
        value.
        """
        return self._payload_size_for((link.mtu_bytes if link.up else link.carried_bytes) - link.headers_bytes)

    @property
    def is_protected(self) -> bool:
        """Whether datagrams are authenticated with an HMAC, with or without encryption."""
        return not isinstance(self._cipher, Clear)


def _clock(now: float) -> bytes:
    nanoseconds = int(now * 1e9)
    return (nanoseconds // 10**9).to_bytes(8, "little") + (nanoseconds % 10**9).to_bytes(8, "little")


def _time_of(clock: bytes) -> float:
    return int.from_bytes(clock[:8], "little") + int.from_bytes(clock[8:], "little") / 1e9


def _ignore(*_: object) -> None:
    """Do nothing. Used in place of a `Knet` callback that the caller has not set."""
