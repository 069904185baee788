"""Converts the daemon's membership, cmap, cpg and history events to the msgpack maps that clients receive.

The formats are specified in protocol/, chapter "Native socket".
"""

from typing import Final

import msgpack

from totemd.config.model import CmapEntry, CmapType
from totemd.ids import NodeId, RingId
from totemd.naming import mentions_of
from totemd.packed import packed_up_to_bytes
from totemd.services.cmap import CmapChanged, TrackKind
from totemd.services.cpg import (
    CpgChange,
    CpgDelivered,
    CpgFragment,
    CpgMember,
    CpgMembershipChanged,
    CpgPartialDelivered,
    CpgReason,
    CpgWhispered,
)
from totemd.services.history.event import HistoryEvent
from totemd.totem.api import RingMembership
from totemd.totem.causes import Cause

_pack: Final = msgpack.packb

CMAP_TYPE_WORDS: Final = {
    CmapType.I8: "i8",
    CmapType.U8: "u8",
    CmapType.I16: "i16",
    CmapType.U16: "u16",
    CmapType.I32: "i32",
    CmapType.U32: "u32",
    CmapType.I64: "i64",
    CmapType.U64: "u64",
    CmapType.FLOAT: "flt",
    CmapType.DOUBLE: "dbl",
    CmapType.STRING: "str",
    CmapType.BINARY: "bin",
}
"""The short name of each cmap value type, such as "u32" or "str", as corosync-cmapctl(8) prints it."""

CMAP_TYPES: Final = {word: kind for kind, word in CMAP_TYPE_WORDS.items()}


_CMAP_EVENT_WORDS: Final = {TrackKind.ADD: "add", TrackKind.MODIFY: "modify", TrackKind.DELETE: "delete"}

_REASON_WORDS: Final = {
    CpgReason.UNDEFINED: "undefined",
    CpgReason.JOIN: "join",
    CpgReason.LEAVE: "leave",
    CpgReason.NODE_DOWN: "nodedown",
    CpgReason.NODE_UP: "nodeup",
    CpgReason.PROC_DOWN: "procdown",
}

_FRAGMENT_WORDS: Final = {CpgFragment.FIRST: "first", CpgFragment.CONTINUED: "continued", CpgFragment.LAST: "last"}


def ring_map(ring: RingId) -> dict[str, object]:
    """Convert a ring id to a dict for clients: representative, sequence number, and the string that corosync prints."""
    return {"rep": ring.rep, "seq": ring.seq, "id": str(ring)}


def cause_map(cause: Cause) -> dict[str, object]:
    """Return the machine-readable cause of a membership change."""
    return {"kind": cause.kind.value, "nodes": list(cause.nodes)}


def membership_map(change: RingMembership) -> dict[str, object]:
    """Convert a ring membership change to the dict that is sent to clients."""
    return {
        "kind": change.kind.value,
        "ring": ring_map(change.ring),
        "members": change.members,
        "joined": change.joined,
        "left": change.left,
        "reason": change.reason,
        "summary": change.summary,
        "mentions": mentions_of(change.summary),
        "cause": cause_map(change.cause),
    }


def entry_map(entry: CmapEntry) -> dict[str, object]:
    """Convert a cmap entry to the dict that is sent to clients, such as {"type": "u32", "value": 1}."""
    return {"type": CMAP_TYPE_WORDS[entry.type], "value": entry.value}


def cmap_map(event: CmapChanged) -> dict[str, object]:
    """Convert a change of a cmap key to the dict that is sent to clients, with the old and the new value."""
    return {
        "event": _CMAP_EVENT_WORDS[event.kind],
        "key": event.key,
        "new": None if event.new is None else entry_map(event.new),
        "old": None if event.old is None else entry_map(event.old),
    }


def history_map(event: HistoryEvent) -> dict[str, object]:
    """Convert an entry of the cluster's event history to the dict that is sent to clients."""
    return {
        "node": event.node,
        "number": event.number,
        "time": event.time,
        "kind": event.kind,
        "nodes": event.nodes,
        "text": event.text,
        "details": event.details,
    }


def member_map(member: CpgMember) -> dict[str, object]:
    """Return a group member's node id and process id."""
    return {"nodeid": member.nodeid, "pid": member.pid}


def members_map(event: CpgMembershipChanged) -> dict[str, object]:
    """Convert a process group's membership change to the dict that is sent to clients."""
    return {
        "group": event.group,
        "members": [member_map(member) for member in event.members],
        "joined": [_change_map(change) for change in event.joined],
        "left": [_change_map(change) for change in event.left],
        "departing": [member_map(member) for member in event.departing],
    }


def _change_map(change: CpgChange) -> dict[str, object]:
    return {"nodeid": change.nodeid, "pid": change.pid, "reason": _REASON_WORDS[change.reason]}


def whisper_map(event: CpgWhispered) -> dict[str, object]:
    """Convert a "whisper" (a process group message to one node, outside the total order) to the dict sent to
    clients.
    """
    return {"group": event.group, "nodeid": event.nodeid, "pid": event.pid, "data": event.data}


def fragment_map(event: CpgPartialDelivered) -> dict[str, object]:
    """Return the data of a "fragment" event: part of a large message that a libcpg client has split."""
    return {
        "group": event.group,
        "nodeid": event.nodeid,
        "pid": event.pid,
        "part": _FRAGMENT_WORDS[event.kind],
        "total": event.total,
        "data": event.data,
    }


class GroupEventEncoder:
    """Encodes process group events as msgpack, with a cache so that an event for several clients is encoded once."""

    # Caching the latest event is enough: each event goes to all local group members before the next one does.

    def __init__(self) -> None:
        self._last: CpgDelivered | CpgMembershipChanged | None = None
        self._encoded = b""

    def encode(self, event: CpgDelivered | CpgMembershipChanged) -> bytes:
        """Return a process group message or membership change as msgpack, from the cache if it was just encoded."""
        if event is not self._last:
            if type(event) is CpgDelivered:
                data = {"group": event.group, "nodeid": event.nodeid, "pid": event.pid, "data": event.data}
            else:
                assert type(event) is CpgMembershipChanged
                data = members_map(event)
            self._encoded = _pack(data)
            self._last = event
        return self._encoded


def deliver_head(group: bytes, nodeid: NodeId, pid: int, size_bytes: int) -> bytes:
    """Encode a delivered message's group, sender and payload length as msgpack. The caller appends the payload."""
    return packed_up_to_bytes({"group": group, "nodeid": nodeid, "pid": pid, "data": b""}, size_bytes)


def event_prefix(name: str, ident: int) -> bytes:
    """Encode the fixed start of an event message for a client, to which the caller appends the encoded payload.

    The message is the msgpack map {"event": name, "of": ident, "data": payload}. `ident` is the id of the client's
    subscription.
    """
    whole: bytes = _pack({"event": name, "of": ident, "data": None})
    return whole[:-1]
