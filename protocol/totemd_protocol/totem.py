"""The packets of the ring (protocol/, chapters "Packets" and "The sequencer")."""

from collections.abc import Callable
from typing import Any

from construct import (
    Array,
    Bytes,
    Check,
    Const,
    Construct,
    FocusedSeq,
    GreedyBytes,
    Int8ub,
    Int16ul,
    Int32sl,
    Int32ul,
    Int64sl,
    Int64ul,
    Optional,
    Prefixed,
    PrefixedArray,
    Rebuild,
    Struct,
    len_,
    this,
)

from totemd_protocol.common import PROCESSOR_COUNT_MAX, RETRANSMIT_ENTRIES_MAX, RING_ID
from totemd_protocol.nodelists import NODELIST

MAGIC = 0xC070
VERSION = 3
HEADER_SIZE = 13

ORF_TOKEN_TYPE, MCAST_TYPE, MERGE_DETECT_TYPE, JOIN_TYPE, COMMIT_TOKEN_TYPE, HOLD_CANCEL_TYPE = range(6)
ECHO_TYPE = 73
BEAT_TYPE, WHISPER_TYPE, GAP_TYPE = 68, 69, 70
HEARTBEAT_TYPE, PROBE_TYPE = 71, 72
SUBMISSION_TYPE, REFUSAL_TYPE, PROGRESS_TYPE, BUNDLE_TYPE = 74, 75, 76, 77

ENCAPSULATED = 1
NOT_ENCAPSULATED = 2


def header(kind: int) -> Construct:
    """Define the 13-byte header of a Totem packet of type `kind`."""
    return Struct(
        "magic" / Const(MAGIC, Int16ul),
        "version" / Const(VERSION, Int8ub),
        "type" / Const(kind, Int8ub),
        "encapsulated" / Int8ub,
        "nodeid" / Int32ul,
        "target_nodeid" / Int32ul,
    )


MCAST = Struct(
    "header" / header(MCAST_TYPE),
    "system_from" / Int32ul,
    "seq" / Int32ul,
    "this_seqno" / Int32sl,
    "ring" / RING_ID,
    "node_id" / Int32ul,
    "guarantee" / Int32sl,
    "payload" / GreedyBytes,
)

RETRANSMIT_REQUEST = Struct("ring" / RING_ID, "seq" / Int32ul)

ORF_TOKEN = Struct(
    "header" / header(ORF_TOKEN_TYPE),
    "seq" / Int32ul,
    "token_seq" / Int32ul,
    "aru" / Int32ul,
    "aru_addr" / Int32ul,
    "ring" / RING_ID,
    "backlog" / Int32ul,
    "fcc" / Int32ul,
    "retrans_flg" / Int32sl,
    "rtr_list_entries" / Rebuild(Int32sl, len_(this.rtr_list)),
    Check((this.rtr_list_entries >= 0) & (this.rtr_list_entries <= RETRANSMIT_ENTRIES_MAX)),
    "rtr_list" / Array(this.rtr_list_entries, RETRANSMIT_REQUEST),
)

DIRECT_TOKEN, STATES_NODELIST, TELLS_HEARING = 1, 2, 4

ANNOUNCEMENT = Struct(
    "magic" / Const(0x3A746F74, Int32ul),
    "version" / Const(1, Int16ul),
    "features" / Int16ul,
)
"""The feature flags that a totemd node appends to its joins."""


def _tail(hearing: Construct) -> tuple[Construct, Construct, Construct]:
    """Define totemd's optional extensions after a join or merge detect. corosync ignores these trailing bytes."""
    heard = FocusedSeq("told", Check(_announces(TELLS_HEARING)), "told" / hearing)
    nodelist = FocusedSeq("list", Check(_announces(STATES_NODELIST)), "list" / NODELIST)
    return "announcement" / Optional(ANNOUNCEMENT), "hearing" / Optional(heard), "nodelist" / Optional(nodelist)


def _announces(feature: int) -> Callable[[Any], bool]:
    def announced(context: Any) -> bool:
        announcement = context._.get("announcement")
        return announcement is not None and bool(announcement["features"] & feature)

    return announced


HEARD_NODES = Struct(
    "flags" / Int8ub, "node_entries" / Rebuild(Int8ub, len_(this.nodes)), "nodes" / Array(this.node_entries, Int32ul)
)
"""The nodes that the sender of a merge detect hears."""

MERGE_DETECT = Struct(
    "header" / header(MERGE_DETECT_TYPE), "system_from" / Int32ul, "ring" / RING_ID, *_tail(HEARD_NODES)
)

JOIN = Struct(
    "header" / header(JOIN_TYPE),
    "system_from" / Int32ul,
    "proc_list_entries" / Rebuild(Int32ul, len_(this.proc_list)),
    "failed_list_entries" / Rebuild(Int32ul, len_(this.failed_list)),
    "ring_seq" / Int64ul,
    Check((this.proc_list_entries <= PROCESSOR_COUNT_MAX) & (this.failed_list_entries <= PROCESSOR_COUNT_MAX)),
    "proc_list" / Array(this.proc_list_entries, Int32ul),
    "failed_list" / Array(this.failed_list_entries, Int32ul),
    *_tail(HEARD_NODES),
)
"""A join, or a leave when `header.nodeid` is 0. With an announcement `header.encapsulated` holds flags."""

COMMIT_ENTRY = Struct("ring" / RING_ID, "aru" / Int32ul, "high_delivered" / Int32ul, "received_flg" / Int32ul)

LEASES = FocusedSeq("leases", Const(b"tot;"), "leases" / Array(this._.addr_entries, Int32ul))
"""Each member's failure timeout in milliseconds. Bit 31 means that its vote does not count towards quorum yet."""

COMMIT_TOKEN = Struct(
    "header" / header(COMMIT_TOKEN_TYPE),
    "token_seq" / Int32ul,
    "ring" / RING_ID,
    "retrans_flg" / Int32ul,
    "memb_index" / Int32sl,
    "addr_entries" / Rebuild(Int32sl, len_(this.addr)),
    Check((this.addr_entries >= 0) & (this.addr_entries <= PROCESSOR_COUNT_MAX)),
    Check((this.memb_index >= 0) & (this.memb_index <= this.addr_entries)),
    "addr" / Array(this.addr_entries, Int32ul),
    "memb_list" / Array(this.addr_entries, COMMIT_ENTRY),
    "leases" / Optional(LEASES),
)

HOLD_CANCEL = Struct("header" / header(HOLD_CANCEL_TYPE), "ring" / RING_ID)

GUARANTEE_RECORD = 0x0D12EC03
GUARANTEE_APPOINTMENT = 0x0D12EC02

APPOINTMENT = Struct("sequencer" / Int32ul)
"""The payload of an mcast with GUARANTEE_APPOINTMENT. An id that is no member's means the token."""

SUBMISSION = Struct(
    "header" / header(SUBMISSION_TYPE),
    "stamp" / Int64ul,
    "this_seqno" / Int32sl,
    "ring" / RING_ID,
    "index" / Int32ul,
    "unused" / Int32ul,
    "payload" / GreedyBytes,
)
"""`header.target_nodeid` is the term, `header.encapsulated` has flags: 1 SAFE, 2 backlog, 4 exempt."""

REFUSAL = Struct(
    "header" / header(REFUSAL_TYPE),
    "ring" / RING_ID,
    "term" / Int32ul,
    "index" / Int32ul,
    "stamp" / Int64ul,
    Check(this.stamp < 1 << 62),
)

PROGRESS = Struct("header" / header(PROGRESS_TYPE), "ring" / RING_ID, "aru" / Int32ul, "safe_up_to" / Int32ul)
"""Flag 1 in `header.encapsulated` asks for a report in return."""

BUNDLE = Struct("header" / header(BUNDLE_TYPE), "messages" / PrefixedArray(Int16ul, Prefixed(Int16ul, GreedyBytes)))
"""Several mcasts of a sequencer in one datagram."""

GAP = Struct("header" / header(GAP_TYPE), "ring" / RING_ID, "first" / Int32ul, "packets" / Int8ub)

BEAT = Struct(
    "header" / header(BEAT_TYPE),
    "ring" / RING_ID,
    "number" / Int32ul,
    "asked_again" / Int32ul,
    "count" / Rebuild(Int16ul, len_(this.members)),
    "members" / Array(this.count, Struct("number" / Int32ul, "held_us" / Int32ul, "lost" / Int8ub)),
    "round_trips_us" / Optional(Array(this.count, Int32ul)),
    "wall_clock_us" / Optional(Int64sl),
)

WHISPER = Struct(
    "header" / header(WHISPER_TYPE),
    "ring" / RING_ID,
    "pid" / Int32ul,
    "length" / Rebuild(Int8ub, len_(this.group)),
    "group" / Bytes(this.length),
    "data" / GreedyBytes,
)

PEER_REPORT = Struct(
    "nodeid" / Int32ul,
    "echo" / Int32ul,
    "held_ms" / Int16ul,
    "grant_ms" / Int32ul,
    "probes" / Int16ul,
    "round_trip_ms" / Int16ul,
    "loss_percent" / Int8ub,
    "condition" / Int8ub,
    "flags" / Int8ub,
)

HEARTBEAT = Struct(
    "header" / header(HEARTBEAT_TYPE),
    "ring" / RING_ID,
    "number" / Int32ul,
    "count" / Rebuild(Int16ul, len_(this.reports)),
    Check(this.count <= PROCESSOR_COUNT_MAX),
    "reports" / Array(this.count, PEER_REPORT),
    "inbound_kbit" / Optional(Int16ul),
)
"""The failure detector's heartbeat. `header.encapsulated` holds its flags (chapter "Failure detection")."""

ECHO = Struct(
    "header" / header(ECHO_TYPE),
    "target" / Int32ul,
    "round" / Int32ul,
    "slot" / Int8ub,
    "is_reply" / Int8ub,
    "instance" / Int32ul,
    "side_port" / Int16ul,
    "stall_ms" / Int16ul,
    "padding" / GreedyBytes,
)

PROBE = Struct("header" / header(PROBE_TYPE), "number" / Int16ul, "padding" / GreedyBytes)

PACKETS: dict[int, tuple[str, Construct]] = {
    ORF_TOKEN_TYPE: ("orf_token", ORF_TOKEN),
    MCAST_TYPE: ("mcast", MCAST),
    MERGE_DETECT_TYPE: ("merge_detect", MERGE_DETECT),
    JOIN_TYPE: ("join", JOIN),
    COMMIT_TOKEN_TYPE: ("commit_token", COMMIT_TOKEN),
    HOLD_CANCEL_TYPE: ("hold_cancel", HOLD_CANCEL),
    BEAT_TYPE: ("beat", BEAT),
    WHISPER_TYPE: ("whisper", WHISPER),
    GAP_TYPE: ("gap", GAP),
    HEARTBEAT_TYPE: ("heartbeat", HEARTBEAT),
    PROBE_TYPE: ("probe", PROBE),
    ECHO_TYPE: ("echo", ECHO),
    SUBMISSION_TYPE: ("submission", SUBMISSION),
    REFUSAL_TYPE: ("refusal", REFUSAL),
    PROGRESS_TYPE: ("progress", PROGRESS),
    BUNDLE_TYPE: ("bundle", BUNDLE),
}
"""The name and definition of each Totem packet, by the type byte of its header."""
