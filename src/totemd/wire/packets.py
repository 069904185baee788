"""Encoding and decoding of the ring's packets (protocol/, chapters "Packets" and "The sequencer").

All fields are little-endian and packed. Trailing bytes are accepted, as in corosync.

Packets from a big-endian peer are recognized by their magic number and rejected. Mixed byte orders do not work in
corosync either: the nodes form a ring, but never finish synchronization.

corosync leaves uninitialized stack data in the header field `target_nodeid`. The field is therefore ignored on receipt
and sent as zero. Only in a token is it forwarded unchanged.
"""

from collections.abc import Callable
from enum import IntEnum
from itertools import pairwise
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.limits import MCAST_HEADER_SIZE, PROCESSOR_COUNT_MAX, RETRANSMIT_ENTRIES_MAX
from totemd.record import record
from totemd.wire import sequencing
from totemd.wire.echo import Echo, pack_echo, unpack_echo
from totemd.wire.hearing import heard_size
from totemd.wire.heartbeat import Heartbeat, Probe, pack_heartbeat, pack_probe, unpack_heartbeat, unpack_probe
from totemd.wire.sequencing import Progress, Refusal, Submission

MAGIC: Final = 0xC070
MAGIC_SWAPPED: Final = 0x70C0
VERSION: Final = 3
LEAVE_SENDER: Final = 0
"""The special sender id that marks a join message as a leave message."""


class PacketType(IntEnum):
    """The type of a Totem packet, stored in byte 3 of its header."""

    ORF_TOKEN = 0
    MCAST = 1
    MERGE_DETECT = 2
    JOIN = 3
    COMMIT_TOKEN = 4
    HOLD_CANCEL = 5
    # Between totemd nodes only.
    BEAT = 68
    WHISPER = 69
    GAP = 70
    HEARTBEAT = 71
    PROBE = 72
    ECHO = 73
    SUBMISSION = 74
    REFUSAL = 75
    PROGRESS = 76
    BUNDLE = 77


ENCAPSULATED: Final = 1
ORDINARY: Final = 2
GUARANTEE_AGREED: Final = 0
GUARANTEE_SAFE: Final = 1
GUARANTEE_APPOINTMENT: Final = 0x0D12EC02
"""Marks a message that names the next sequencer, and is not delivered."""

_HEADER: Final = Struct("<HbbbII")
HEADER_SIZE: Final = _HEADER.size
_TOKEN: Final = Struct("<HbbbIIIIIIIQIIii")
_RTR_ITEM: Final = Struct("<IQI")
_MCAST: Final = Struct("<HbbbIIIIiIQIi")
_MERGE: Final = Struct("<HbbbIIIIQ")
_HOLD_CANCEL: Final = Struct("<HbbbIIIQ")
_JOIN: Final = Struct("<HbbBIIIIIQ")
_COMMIT: Final = Struct("<HbbbIIIIQIii")
_COMMIT_ENTRY: Final = Struct("<IQIII")
_FEATURES: Final = Struct("<IHH")
_GAP: Final = Struct("<HbbbIIIQIB")
_BEAT: Final = Struct("<HbbbIIIQIIH")
_BEAT_ENTRY: Final = Struct("<IIB")
_ROUND_TRIP: Final = Struct("<I")
_WALL_CLOCK: Final = Struct("<q")
_WHISPER: Final = Struct("<HbbbIIIQIB")

FEATURES_MAGIC: Final = 0x3A746F74
"""The magic number ("tot:") that starts the list of supported features that totemd appends to a join message."""
FEATURES_VERSION: Final = 1
# The decoder clears this bit, so decoded packets do not show it.
FEATURE_NODELIST: Final = 2
"""Feature bit that marks a join or merge detect packet as having the sender's nodelist appended."""
# The data precedes any appended nodelist. The decoder clears this bit, so decoded packets do not show it.
FEATURE_HEARING: Final = 4
"""Feature bit: this merge detect packet also lists the nodes that its sender hears (receives packets from)."""
FEATURE_LAST_WILL: Final = 8
"""Feature bit in a leave message: the daemon has crashed, and a helper process sent the message on its behalf."""
LEAVE_LACKS_DISK: Final = 16
"""Feature bit in a leave message: the sender leaves because it cannot write."""
FEATURE_TOTEMD: Final = 128
"""Feature bit in every join of totemd. corosync's joins have no feature bits."""

# Header byte 4 of a join, which corosync leaves 0 and ignores.
JOIN_LEASE: Final = 1
"""Join flag: the sender runs totemd's failure detector. Its quorum vote is a lease, which expires unless renewed."""
# The wait ends when the quorum lease that the sender granted to that node expires.
JOIN_WAITS: Final = 2
"""Join flag: the sender asks to delay the new ring, so that its vote does not count in two partitions at once.

A node that has dropped out may go on counting that vote for a limited time (a quorum lease).
"""
JOIN_UNILATERAL: Final = 4
"""Join flag: the sender has declared nodes failed on its own, without confirmation from a majority of nodes."""
JOIN_QUORATE: Final = 8
JOIN_FRESH: Final = 16
"""Join flag: the sender has not shared a ring with any other node since it started."""
# Release 0.6 reads this; it goes with the next release.
JOIN_IMPLIED: Final = 32 | 64
"""Join flags for what every totemd does: it answers `Echo` packets, and sends unicast copies."""

LEASES_MAGIC: Final = b"tot;"
"""The marker that starts totemd's extension of the commit token. Each member's failure timeout follows it."""
LEASE_WITHHELD: Final = 1 << 31
"""A flag in a member's entry in `CommitToken.leases`: do not count this member's quorum vote yet.

A node in another partition may still be counting it.
"""


@record
class OrfToken:
    """Totem's regular (ORF) token. `sender` is the node that last forwarded it; `target` is the header's
    target_nodeid, which members pass on unchanged.
    """

    sender: NodeId
    target: int
    seq: int
    token_seq: int
    aru: int
    aru_addr: NodeId
    ring: RingId
    backlog: int
    fcc: int
    retrans_flg: int
    rtr_list: tuple[tuple[RingId, int], ...]


@record
class Mcast:
    """A multicast message with its sequence number in the ring. `raw` is the whole datagram, kept for
    retransmission.
    """

    sender: NodeId
    encapsulated: int
    system_from: NodeId
    seq: int
    this_seqno: int
    ring: RingId
    guarantee: int
    raw: bytes

    @property
    def payload(self) -> bytes:
        """The bytes after the header: packed application messages or, during recovery, an encapsulated message of
        the old ring.
        """
        return self.raw[MCAST_HEADER_SIZE:]


@record
class MergeDetect:
    """The packet with which the representative of an idle ring announces the ring to other nodes."""

    sender: NodeId
    system_from: NodeId
    ring: RingId
    nodelist: bytes = b""
    """The encoded nodelist that the sender advertises; empty if it is not included."""
    heard: bytes = b""
    """The nodes from which the sender receives packets, in wire format. Empty if the packet omits them."""


@record
class HoldCancel:
    """A request that the representative stop holding the token of an idle ring, because a member wants to send."""

    sender: NodeId
    ring: RingId


@record
class Join:
    """A node's view of the known (`proc_list`) and failed (`failed_list`) nodes. A join with sender 0 is a leave."""

    sender: NodeId
    system_from: NodeId
    ring_seq: int
    proc_list: tuple[NodeId, ...]
    failed_list: tuple[NodeId, ...]
    features: int = 0
    """The bit mask of totemd protocol extensions that the sender supports; 0 for a corosync node."""
    nodelist: bytes = b""
    """The sender's encoded nodelist; empty if it is not included."""
    # The lists are then no longer the sender's own, so the join does not count for consensus.
    clipped: bool = False
    """Whether the local node removed disallowed nodes from `proc_list` or `failed_list` after receiving this join."""
    flags: int = 0
    """The bit mask of totemd's join flags (the JOIN_* constants); 0 if the sender announces no totemd extensions."""

    @property
    def is_leave(self) -> bool:
        """Whether this is a leave: the header's node id is 0, and the sender is last in its own failed list."""
        return self.sender == LEAVE_SENDER

    @property
    def is_from_totemd(self) -> bool:
        """Whether totemd has sent this join. A leave does not show that."""
        return self.features != 0

    @property
    def is_will(self) -> bool:
        """Whether this is a leave message that was sent on behalf of a crashed daemon."""
        return self.sender == LEAVE_SENDER and bool(self.features & FEATURE_LAST_WILL)


@record
class CommitEntry:
    """One member's entry in the commit token: its old ring id, aru and delivery state. All zero until it is filled
    in.
    """

    ring: RingId
    aru: int
    high_delivered: int
    received_flg: int


@record
class CommitToken:
    """Totem's commit token, which proposes a new ring. It lists the members in ascending order, each with its
    recovery state.
    """

    sender: NodeId
    token_seq: int
    ring: RingId
    memb_index: int
    members: tuple[NodeId, ...]
    entries: tuple[CommitEntry, ...]
    # The top bit of an entry is the flag LEASE_WITHHELD.
    leases: tuple[int, ...] = ()
    """Each member's failure timeout in ms, or 0 until that member fills it in.

    The timeouts determine how long a quorum vote counts without renewal (its lease). Empty unless all members use
    leases.
    """


@record
class Gap:
    """A unicast request that a member retransmit `count` messages, starting at sequence number `first`."""

    sender: NodeId
    ring: RingId
    first: int
    count: int
    is_doubtful: bool = False
    """Whether many messages that the sender has lately requested were only late."""


@record
class Beat:
    """A periodic keepalive with which members measure latency and packet loss between each other."""

    sender: NodeId
    ring: RingId
    number: int
    """A counter that the sender increments for each `Beat`."""
    asked_again: int
    """The number of packets whose retransmission the sender has requested since it started."""
    heard: tuple[tuple[int, int, int], ...]
    """What the sender has received from each member, in order of node id. Empty if it does not fit in the packet.

    Each entry is (number of the last `Beat` received, its age in µs, loss rate). The loss rate is in units of 0.5 %, or
    255 if unknown.
    """
    round_trips_us: tuple[int, ...] = ()
    """The sender's round-trip time to each member, or 0 if unknown. Empty if it does not fit in the packet."""
    wall_clock_us: int = 0
    """The sender's Unix time, or 0 if unknown. It is sent only together with `round_trips_us`."""


NOT_KNOWN: Final = 0xFF


@record
class UnorderedUnicast:
    """A client's message to the members of its cpg group on one other node. It bypasses the total order, and may be
    lost.
    """

    sender: NodeId
    ring: RingId
    pid: int
    group: bytes
    data: bytes


type Packet = (
    OrfToken
    | Mcast
    | MergeDetect
    | Join
    | CommitToken
    | HoldCancel
    | Gap
    | Beat
    | UnorderedUnicast
    | Heartbeat
    | Probe
    | Echo
    | Submission
    | Refusal
    | Progress
)


def _decode_token(data: bytes) -> OrfToken:
    if len(data) < _TOKEN.size:
        raise BadPacket("token truncated", f"{len(data)} bytes, expected at least {_TOKEN.size}")
    fields = _TOKEN.unpack_from(data)
    (_, _, _, _, sender, target, seq, token_seq, aru, aru_addr, rep, ring_seq, backlog, fcc, retrans, count) = fields
    if count == 0:
        rtr: tuple[tuple[RingId, int], ...] = ()
    else:
        if not 0 <= count <= RETRANSMIT_ENTRIES_MAX:
            raise BadPacket(
                "token retransmit list too long", f"{count} entries, expected 0 to {RETRANSMIT_ENTRIES_MAX}"
            )
        if len(data) < _TOKEN.size + count * _RTR_ITEM.size:
            raise BadPacket(
                "token truncated", f"the token has {len(data)} bytes, too few for its {count} retransmit entries"
            )
        end = _TOKEN.size + count * _RTR_ITEM.size
        rtr = tuple((RingId(r, s), q) for r, s, q in _RTR_ITEM.iter_unpack(data[_TOKEN.size : end]))
    return OrfToken(sender, target, seq, token_seq, aru, aru_addr, RingId(rep, ring_seq), backlog, fcc, retrans, rtr)


def encode_orf_token(token: OrfToken) -> bytes:
    """Encode a regular token."""
    ring = token.ring
    head = _TOKEN.pack(
        MAGIC, VERSION, 0, 0, token.sender, token.target, token.seq, token.token_seq, token.aru, token.aru_addr,
        ring.rep, ring.seq, token.backlog, token.fcc, token.retrans_flg, len(token.rtr_list),
    )  # fmt: skip
    if not token.rtr_list:
        return head
    return head + b"".join(_RTR_ITEM.pack(r.rep, r.seq, seq) for r, seq in token.rtr_list)


PLAIN_TOKEN_HEAD: Final = bytes((0x70, 0xC0, VERSION, PacketType.ORF_TOKEN))
"""The first bytes of every regular token."""
PLAIN_TOKEN_SIZE: Final = _TOKEN.size
"""Size in bytes of a token without retransmit requests."""


def token_target(data: bytes) -> int:
    """Return the target_nodeid header field of an encoded regular token."""
    return int.from_bytes(data[9:13], "little")


def pack_plain_token(*fields: int) -> bytes:
    """Encode a token without retransmit requests from its fields, given in wire order from sender to retrans_flg."""
    return _TOKEN.pack(MAGIC, VERSION, 0, 0, *fields, 0)


def with_retrans_flg(token: bytes, value: int) -> bytes:
    """Return an encoded token with another `retrans_flg`."""
    return token[: PLAIN_TOKEN_SIZE - 8] + value.to_bytes(4, "little") + token[PLAIN_TOKEN_SIZE - 4 :]


PLAIN_MCAST_HEAD: Final = bytes((0x70, 0xC0, VERSION, PacketType.MCAST, ORDINARY))
"""The bytes with which an ordinary multicast packet starts. Messages encapsulated during recovery start differently."""

_BUNDLE_HEAD: Final = bytes((0x70, 0xC0, VERSION, PacketType.BUNDLE))
_LENGTH: Final = Struct("<H")

_unpack_mcast_fields: Final = Struct("<5xI4xIIiIQ4xi").unpack_from
_unpack_clock: Final = Struct("<9xI24xI").unpack_from


def unpack_plain_mcast(data: bytes) -> tuple[NodeId, NodeId, int, int, NodeId, int, int]:
    """Decode a multicast's header into (sender, originator, seq, this_seqno, ring rep, ring seq, guarantee).

    `data` must have at least MCAST_HEADER_SIZE bytes.
    """
    return _unpack_mcast_fields(data)


def _decode_mcast(data: bytes) -> Mcast:
    if len(data) < MCAST_HEADER_SIZE:
        raise BadPacket("mcast truncated", f"{len(data)} bytes, expected at least {MCAST_HEADER_SIZE}")
    fields = _MCAST.unpack_from(data)
    (_, _, _, encapsulated, sender, _, system_from, seq, this_seqno, rep, ring_seq, _, guarantee) = fields
    return Mcast(sender, encapsulated, system_from, seq, this_seqno, RingId(rep, ring_seq), guarantee, data)


def encode_mcast(
    sender: NodeId,
    encapsulated: int,
    seq: int,
    this_seqno: int,
    ring: RingId,
    guarantee: int,
    payload: bytes,
    clock_us: int = 0,
) -> bytes:
    """Encode a multicast message. `sender` is written to both the header's nodeid and system_from.

    A sequencer's clock goes into the two fields that corosync does not use.
    """
    low, high = clock_us & 0xFFFFFFFF, clock_us >> 32
    return (
        _MCAST.pack(
            MAGIC, VERSION, 1, encapsulated, sender, low, sender, seq, this_seqno, ring.rep, ring.seq, high, guarantee
        )
        + payload
    )


def clock_of(mcast: bytes) -> int:
    """Return the sequencer's clock from an encoded multicast message."""
    halves: tuple[int, int] = _unpack_clock(mcast)
    return halves[0] | (halves[1] & 0xFFFFFF) << 32


def _decode_merge_detect(data: bytes) -> MergeDetect:
    if len(data) < _MERGE.size:
        raise BadPacket("merge detect truncated", f"{len(data)} bytes, expected at least {_MERGE.size}")
    (_, _, _, _, sender, _, system_from, rep, seq) = _MERGE.unpack_from(data)
    _, nodelist, heard = _decode_tail(data, _MERGE.size)
    return MergeDetect(sender, system_from, RingId(rep, seq), nodelist, heard)


def encode_merge_detect(packet: MergeDetect) -> bytes:
    ring = packet.ring
    head = _MERGE.pack(MAGIC, VERSION, 2, 0, packet.sender, 0, packet.system_from, ring.rep, ring.seq)
    return head + _encode_tail(0, packet.nodelist, packet.heard)


def _decode_hold_cancel(data: bytes) -> HoldCancel:
    if len(data) < _HOLD_CANCEL.size:
        raise BadPacket("hold cancel truncated", f"{len(data)} bytes, expected at least {_HOLD_CANCEL.size}")
    (_, _, _, _, sender, _, rep, seq) = _HOLD_CANCEL.unpack_from(data)
    return HoldCancel(sender, RingId(rep, seq))


def encode_hold_cancel(packet: HoldCancel) -> bytes:
    return _HOLD_CANCEL.pack(MAGIC, VERSION, 5, 0, packet.sender, 0, packet.ring.rep, packet.ring.seq)


def _decode_join(data: bytes) -> Join:
    if len(data) < _JOIN.size:
        raise BadPacket("join truncated", f"{len(data)} bytes, expected at least {_JOIN.size}")
    (_, _, _, flags, sender, _, system_from, procs, failed, ring_seq) = _JOIN.unpack_from(data)
    if procs > PROCESSOR_COUNT_MAX or failed > PROCESSOR_COUNT_MAX:
        raise BadPacket(
            "join lists too long",
            f"a join message lists {procs} known and {failed} failed nodes, "
            f"expected at most {PROCESSOR_COUNT_MAX} of each",
        )
    end = _JOIN.size + 4 * (procs + failed)
    if len(data) < end:
        raise BadPacket(
            "join truncated",
            f"the join message has {len(data)} bytes, too few for its {procs} known and {failed} failed nodes",
        )
    nodes = Struct(f"<{procs + failed}I").unpack_from(data, _JOIN.size)
    features, nodelist, _ = _decode_tail(data, end)
    flags = flags if features else 0
    return Join(sender, system_from, ring_seq, nodes[:procs], nodes[procs:], features, nodelist, False, flags)


def _decode_tail(data: bytes, offset: int) -> tuple[int, bytes, bytes]:
    """Split the extension data that totemd appends to a join or merge detect packet, starting at `offset`.

    Return (feature bits, encoded nodelist, encoded reachable nodes). Unrecognized trailing bytes are ignored.
    """
    if len(data) < offset + _FEATURES.size:
        return 0, b"", b""
    features = decode_announcement(data[offset:])
    offset += _FEATURES.size
    end = offset
    if features & FEATURE_HEARING:
        end += heard_size(data[offset:])
    nodelist = data[end:] if features & FEATURE_NODELIST else b""
    return features & ~(FEATURE_NODELIST | FEATURE_HEARING), nodelist, data[offset:end]


def _encode_tail(features: int, nodelist: bytes, hearing: bytes) -> bytes:
    if nodelist:
        features |= FEATURE_NODELIST
    if hearing:
        features |= FEATURE_HEARING
    return encode_announcement(features) + hearing + nodelist if features else b""


def decode_announcement(data: bytes) -> int:
    """Decode the feature bits that totemd appends to a join message.

    Return 0 if `data` has the wrong magic number or version. Raise BadPacket if `data` is too short.
    """
    if len(data) < _FEATURES.size:
        raise BadPacket(
            "announcement truncated",
            text=f"a join message's feature list has {len(data)} bytes, expected at least {_FEATURES.size}",
        )
    magic, version, features = _FEATURES.unpack_from(data)
    return features if magic == FEATURES_MAGIC and version == FEATURES_VERSION else 0


def encode_announcement(features: int) -> bytes:
    """Encode the bit mask of supported totemd extensions, which a node appends to its join messages."""
    return _FEATURES.pack(FEATURES_MAGIC, FEATURES_VERSION, features)


def encode_join(join: Join) -> bytes:
    """Encode a Totem join message. A leave message uses the same format."""
    head = _JOIN.pack(
        MAGIC, VERSION, 3, join.flags, join.sender, 0, join.system_from,
        len(join.proc_list), len(join.failed_list), join.ring_seq,
    )  # fmt: skip
    nodes = (*join.proc_list, *join.failed_list)
    return head + Struct(f"<{len(nodes)}I").pack(*nodes) + _encode_tail(join.features, join.nodelist, b"")


def _decode_commit_token(data: bytes) -> CommitToken:
    if len(data) < _COMMIT.size:
        raise BadPacket("commit token truncated", f"{len(data)} bytes, expected at least {_COMMIT.size}")
    (_, _, _, _, sender, _, token_seq, rep, seq, _, memb_index, count) = _COMMIT.unpack_from(data)
    if not 1 <= count <= PROCESSOR_COUNT_MAX or not 0 <= memb_index <= count:
        raise BadPacket(
            "commit token counts",
            text=f"the commit token has an invalid member index {memb_index} or member count {count}: "
            f"expected 1 to {PROCESSOR_COUNT_MAX} members and an index from 0 to the count",
        )
    addresses_end = _COMMIT.size + 4 * count
    end = addresses_end + _COMMIT_ENTRY.size * count
    if len(data) < end:
        raise BadPacket(
            "commit token truncated", f"the commit token has {len(data)} bytes, too few for its {count} members"
        )
    members = Struct(f"<{count}I").unpack_from(data, _COMMIT.size)
    if any(a >= b for a, b in pairwise(members)):
        # The order of this list defines the ring, and nodes must never disagree about it.
        raise BadPacket(
            "commit token members not ascending",
            text="the commit token's member list must be sorted by node id, without duplicates",
        )
    entries = tuple(
        CommitEntry(RingId(r, s), aru, high, flag)
        for r, s, aru, high, flag in _COMMIT_ENTRY.iter_unpack(data[addresses_end:end])
    )
    leases: tuple[int, ...] = ()
    if data[end : end + len(LEASES_MAGIC)] == LEASES_MAGIC and len(data) >= end + len(LEASES_MAGIC) + 4 * count:
        leases = Struct(f"<{count}I").unpack_from(data, end + len(LEASES_MAGIC))
    return CommitToken(sender, token_seq, RingId(rep, seq), memb_index, members, entries, leases)


def encode_commit_token(token: CommitToken) -> bytes:
    """Encode a commit token."""
    count = len(token.members)
    head = _COMMIT.pack(
        MAGIC, VERSION, 4, 0, token.sender, 0, token.token_seq, token.ring.rep, token.ring.seq, 0,
        token.memb_index, count,
    )  # fmt: skip
    entries = b"".join(
        _COMMIT_ENTRY.pack(e.ring.rep, e.ring.seq, e.aru, e.high_delivered, e.received_flg) for e in token.entries
    )
    leases = LEASES_MAGIC + Struct(f"<{count}I").pack(*token.leases) if token.leases else b""
    return head + Struct(f"<{count}I").pack(*token.members) + entries + leases


def _decode_gap(data: bytes) -> Gap:
    if len(data) < _GAP.size:
        raise BadPacket(
            "gap truncated", text=f"a retransmit request has {len(data)} bytes, expected at least {_GAP.size}"
        )
    (_, _, _, flags, sender, _, rep, seq, first, count) = _GAP.unpack_from(data)
    return Gap(sender, RingId(rep, seq), first, count, bool(flags & 1))


def encode_gap(gap: Gap) -> bytes:
    """Encode a unicast request that a member retransmit missing messages."""
    ring, flags = gap.ring, int(gap.is_doubtful)
    return _GAP.pack(MAGIC, VERSION, PacketType.GAP, flags, gap.sender, 0, ring.rep, ring.seq, gap.first, gap.count)


def _decode_beat(data: bytes) -> Beat:
    if len(data) < _BEAT.size:
        raise BadPacket(
            "beat truncated", text=f"a link statistics packet has {len(data)} bytes, expected at least {_BEAT.size}"
        )
    (_, _, _, _, sender, _, rep, seq, number, asked_again, count) = _BEAT.unpack_from(data)
    end = _BEAT.size + count * _BEAT_ENTRY.size
    if count > PROCESSOR_COUNT_MAX or len(data) < end:
        raise BadPacket(
            "beat truncated", text=f"a link statistics packet of {len(data)} bytes declares too many members ({count})"
        )
    heard = tuple(_BEAT_ENTRY.iter_unpack(data[_BEAT.size : end]))
    size = count * _ROUND_TRIP.size
    tail = data[end : end + size] if len(data) >= end + size else b""
    round_trips_us = tuple([each[0] for each in _ROUND_TRIP.iter_unpack(tail)])
    has_clock = count > 0 and len(data) >= end + size + _WALL_CLOCK.size
    wall_clock_us = _WALL_CLOCK.unpack_from(data, end + size)[0] if has_clock else 0
    return Beat(sender, RingId(rep, seq), number, asked_again, heard, round_trips_us, wall_clock_us)


def encode_beat(beat: Beat) -> bytes:
    ring = beat.ring
    head = _BEAT.pack(
        MAGIC, VERSION, PacketType.BEAT, 0, beat.sender, 0, ring.rep, ring.seq,
        beat.number, beat.asked_again, len(beat.heard),
    )  # fmt: skip
    tail = b"".join([_ROUND_TRIP.pack(each) for each in beat.round_trips_us])
    if tail and beat.wall_clock_us:
        tail += _WALL_CLOCK.pack(beat.wall_clock_us)
    return head + b"".join(_BEAT_ENTRY.pack(*heard) for heard in beat.heard) + tail


def _decode_whisper(data: bytes) -> UnorderedUnicast:
    if len(data) < _WHISPER.size:
        raise BadPacket(
            "whisper truncated",
            text=f"an unordered unicast packet has {len(data)} bytes, expected at least {_WHISPER.size}",
        )
    (_, _, _, _, sender, _, rep, seq, pid, length) = _WHISPER.unpack_from(data)
    begin = _WHISPER.size + length
    if len(data) < begin:
        raise BadPacket(
            "whisper truncated",
            text=f"an unordered unicast packet of {len(data)} bytes cannot hold its {length}-byte group name",
        )
    return UnorderedUnicast(sender, RingId(rep, seq), pid, data[_WHISPER.size : begin], data[begin:])


def encode_unordered_unicast(whisper: UnorderedUnicast) -> bytes:
    """Encode a client's message to a single node, which bypasses the total order."""
    ring = whisper.ring
    head = _WHISPER.pack(
        MAGIC, VERSION, PacketType.WHISPER, 0, whisper.sender, 0, ring.rep, ring.seq, whisper.pid, len(whisper.group)
    )
    return head + whisper.group + whisper.data


def _decode_heartbeat(data: bytes) -> Heartbeat:
    (_, _, _, flags, sender, _) = _HEADER.unpack_from(data)
    return unpack_heartbeat(sender, flags & 0xFF, data[HEADER_SIZE:])


def encode_heartbeat(heartbeat: Heartbeat) -> bytes:
    signed_flags = (heartbeat.flags ^ 0x80) - 0x80
    head = _HEADER.pack(MAGIC, VERSION, PacketType.HEARTBEAT, signed_flags, heartbeat.sender, 0)
    return head + pack_heartbeat(heartbeat)


def _decode_probe(data: bytes) -> Probe:
    return unpack_probe(_HEADER.unpack_from(data)[4], data[HEADER_SIZE:])


def encode_probe(probe: Probe) -> bytes:
    """Encode a probe, a unicast packet that tests whether this node can reach another."""
    return _HEADER.pack(MAGIC, VERSION, PacketType.PROBE, 0, probe.sender, 0) + pack_probe(probe)


def _decode_echo(data: bytes) -> Echo:
    return unpack_echo(_HEADER.unpack_from(data)[4], data[HEADER_SIZE:])


def encode_echo(echo: Echo) -> bytes:
    """Encode an echo request or reply, which tests the network path to a node."""
    return _HEADER.pack(MAGIC, VERSION, PacketType.ECHO, 0, echo.sender, 0) + pack_echo(echo)


def encode_submission(packet: Submission) -> bytes:
    flags = (sequencing.SAFE if packet.safe else 0) | (sequencing.BACKLOG if packet.has_backlog else 0)
    if not packet.needs_confirmation:
        flags |= sequencing.EXEMPT
    head = sequencing.SUBMISSION.pack(
        MAGIC, VERSION, PacketType.SUBMISSION, flags, packet.sender, packet.term, packet.stamp, packet.this_seqno,
        packet.ring.rep, packet.ring.seq, packet.index,
    )  # fmt: skip
    return head + packet.payload


def encode_refusal(packet: Refusal) -> bytes:
    return sequencing.REFUSAL.pack(
        MAGIC, VERSION, PacketType.REFUSAL, 0, packet.sender, packet.ring.rep, packet.ring.seq, packet.term,
        packet.index, packet.stamp,
    )  # fmt: skip


def encode_progress(packet: Progress) -> bytes:
    ring, flags = packet.ring, sequencing.ASKS if packet.asks else 0
    return sequencing.PROGRESS.pack(
        MAGIC, VERSION, PacketType.PROGRESS, flags, packet.sender, ring.rep, ring.seq, packet.aru, packet.stable
    )


def bundled(sender: NodeId, messages: list[bytes], limit: int) -> list[bytes]:
    """Return datagrams with these mcasts in order. Neighbours that fit into `limit` bytes share a bundle."""
    datagrams: list[bytes] = []
    begin = 0
    while begin < len(messages):
        end, size = begin + 1, HEADER_SIZE + 2 * _LENGTH.size + len(messages[begin])
        while end < len(messages) and size + _LENGTH.size + len(messages[end]) <= limit:
            size += _LENGTH.size + len(messages[end])
            end += 1
        if end == begin + 1:
            datagrams.append(messages[begin])
        else:
            head = _HEADER.pack(MAGIC, VERSION, PacketType.BUNDLE, 0, sender, 0) + _LENGTH.pack(end - begin)
            datagrams.append(head + b"".join([_LENGTH.pack(len(each)) + each for each in messages[begin:end]]))
        begin = end
    return datagrams


def unbundled(data: bytes) -> list[bytes]:
    """Return the mcasts in a bundle. Anything else, also a malformed bundle, is returned as it is."""
    if not data.startswith(_BUNDLE_HEAD):
        return [data]
    messages: list[bytes] = []
    at = HEADER_SIZE + _LENGTH.size
    while at + _LENGTH.size < len(data):
        begin = at + _LENGTH.size
        at = begin + data[at] + 256 * data[at + 1]
        messages.append(data[begin:at])
        if not messages[-1].startswith(PLAIN_MCAST_HEAD):
            return [data]
    is_whole = bool(messages) and at == len(data) and len(messages) == data[HEADER_SIZE] + 256 * data[HEADER_SIZE + 1]
    return messages if is_whole else [data]


def _decode_bundle(data: bytes) -> Packet:
    raise BadPacket("malformed bundle", f"{len(data)} bytes that do not divide into messages")


_DECODERS: Final[dict[int, Callable[[bytes], Packet]]] = {
    PacketType.ORF_TOKEN: _decode_token,
    PacketType.MCAST: _decode_mcast,
    PacketType.MERGE_DETECT: _decode_merge_detect,
    PacketType.JOIN: _decode_join,
    PacketType.COMMIT_TOKEN: _decode_commit_token,
    PacketType.HOLD_CANCEL: _decode_hold_cancel,
    PacketType.GAP: _decode_gap,
    PacketType.BEAT: _decode_beat,
    PacketType.WHISPER: _decode_whisper,
    PacketType.HEARTBEAT: _decode_heartbeat,
    PacketType.PROBE: _decode_probe,
    PacketType.ECHO: _decode_echo,
    PacketType.SUBMISSION: sequencing.decode_submission,
    PacketType.REFUSAL: sequencing.decode_refusal,
    PacketType.PROGRESS: sequencing.decode_progress,
    PacketType.BUNDLE: _decode_bundle,
}


def decode_packet(data: bytes) -> Packet:
    """Decode one datagram. Raise BadPacket, with a stable reason label for counters, if it is malformed."""
    if len(data) < HEADER_SIZE:
        raise BadPacket(
            "shorter than a header", f"the Totem packet has {len(data)} bytes, expected at least {_HEADER.size}"
        )
    if data[0] != 0x70 or data[1] != 0xC0:
        raise BadPacket(*_explain_magic(data))
    if data[2] != VERSION:
        raise BadPacket("wrong version", f"the packet has Totem protocol version {data[2]}, expected {VERSION}")
    decode = _DECODERS.get(data[3])
    if decode is None:
        raise BadPacket("unknown packet type", f"the Totem header has the unsupported type code {data[3]}")
    return decode(data)


def unwrap(message: Mcast) -> Mcast | Submission | None:
    """Extract the old ring's packet from a recovery message. Return None if it is neither message nor submission."""
    try:
        inner = decode_packet(message.payload)
    except BadPacket:
        return None
    return inner if isinstance(inner, (Mcast, Submission)) else None


def _explain_magic(data: bytes) -> tuple[str, str]:
    magic = data[0] | data[1] << 8
    if magic == MAGIC_SWAPPED:
        return "big-endian peer", "nodes with different byte orders cannot be in the same ring"
    if magic in (0xFFFF, 0xFEFE):
        return "corosync 2 peer", "the sender's packet format is incompatible with a corosync 3 ring"
    return "not a ring packet", f"starts with {data[:2].hex()}"
