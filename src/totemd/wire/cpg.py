"""Messages between the cpg services of the nodes (protocol/, chapter "Services", section cpg).

The functions encode and decode whole messages, including the 16-byte service header. A join list's header has 24 bytes,
of which the last eight are unused. Group names are byte strings of at most CPG_NAME_MAX bytes. `decode_mcast` and
`encode_mcast` are on the hot path.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import CPG_NAME_MAX, MESSAGE_SIZE_MAX, PROCESSOR_COUNT_MAX
from totemd.record import record

_SERVICE: Final = 2 << 16


class CpgFunction(IntEnum):
    """The types of cpg message that nodes exchange. corosync calls these numbers function ids."""

    PROC_JOIN = 0
    PROC_LEAVE = 1
    JOIN_LIST = 2
    MCAST = 3
    DOWN_LIST_OLD = 4
    DOWN_LIST = 5
    PARTIAL_MCAST = 6


class CpgReason(IntEnum):
    """The reason why a process joined or left a group."""

    UNDEFINED = 0
    JOIN = 1
    LEAVE = 2
    NODE_DOWN = 3
    NODE_UP = 4
    PROC_DOWN = 5


class CpgFragment(IntEnum):
    """Whether a fragment is the first, a middle or the last one of a large cpg message."""

    FIRST = 1
    CONTINUED = 2
    LAST = 3


@record
class ProcChange:
    """A process joining or leaving a group. `reason` is a CpgReason value, but a peer may send any number."""

    group: bytes
    pid: int
    reason: int


@record
class JoinListEntry:
    """One process on the sending node, and a group that it belongs to."""

    pid: int
    group: bytes


@record
class JoinList:
    """A list of the sending node's processes and their cpg groups, sent during synchronization.

    A long list is split over several messages, which the receiver combines.
    """

    entries: tuple[JoinListEntry, ...]


@record
class DownList:
    """The nodes that, in the sender's view, have left the ring since the last synchronization. Used only for
    logging.
    """

    old_members: int
    left: tuple[NodeId, ...]


@record
class Mcast:
    """A message that a client multicasts to a cpg group.

    `nodeid` and `cookie` are corosync's way to identify the sending node and the client's connection on that node.
    Receivers ignore both, and take the sender's id from the Totem header.
    """

    group: bytes
    pid: int
    nodeid: NodeId
    cookie: int
    payload: bytes


@record
class PartialMcast:
    """A fragment of a client's message of `total` bytes. `kind` is a CpgFragment value."""

    group: bytes
    pid: int
    kind: int
    total: int
    nodeid: NodeId
    cookie: int
    payload: bytes


# header: id, size; group name: length, bytes; then the fields, each on an 8-byte boundary
_PROC_CHANGE: Final = Struct("<i4xi4xI4x128sI4xI4x")
_MCAST: Final = Struct("<i4xi4xI4x128sI4xI4xI4xQ")
_PARTIAL: Final = Struct("<i4xi4xI4x128sI4xI4xI4xI4xI4xQ")
_JOIN_LIST_HEADER: Final = Struct("<i4xi4x8x")
_JOIN_LIST_ENTRY: Final = Struct("<I4xI4x128s")
_DOWN_LIST_HEADER: Final = Struct("<i4xi4xI4xI4x")
_DOWN_LIST_SIZE: Final = _DOWN_LIST_HEADER.size + 4 * PROCESSOR_COUNT_MAX
_DOWN_LIST_OLD_SIZE: Final = 1560

MCAST_OVERHEAD: Final = _MCAST.size
"""Size in bytes of the headers before the payload of a cpg multicast message."""

PARTIAL_MCAST_OVERHEAD: Final = _PARTIAL.size
"""Size in bytes of the headers before the payload in one fragment of a large cpg message."""


_unpack_mcast_head: Final = Struct("<16xI4x128sI4xI").unpack_from
_MCAST_IDENT: Final = (_SERVICE | 3).to_bytes(4, "little")


def _name_too_long(length: int) -> BadPacket:
    text = f"the group name in a CPG message has {length} bytes, expected at most {CPG_NAME_MAX}"
    return BadPacket("cpg group name too long", text=text)


def _name(length: int, padded: bytes) -> bytes:
    if length > CPG_NAME_MAX:
        raise _name_too_long(length)
    return padded[:length]


def _encode_proc_change(function: int, change: ProcChange) -> bytes:
    return _PROC_CHANGE.pack(
        _SERVICE | function, _PROC_CHANGE.size, len(change.group), change.group, change.pid, change.reason
    )


def _decode_proc_change(data: bytes) -> ProcChange:
    if len(data) < _PROC_CHANGE.size:
        raise BadPacket(
            "cpg process change truncated",
            f"a group join or leave message has {len(data)} bytes, expected at least {_PROC_CHANGE.size}",
        )
    _, _, length, name, pid, reason = _PROC_CHANGE.unpack_from(data)
    return ProcChange(_name(length, name), pid, reason)


def encode_proc_join(change: ProcChange) -> bytes:
    """Encode the notice that a process has joined a group."""
    return _encode_proc_change(CpgFunction.PROC_JOIN, change)


def decode_proc_join(data: bytes) -> ProcChange:
    """Decode the notice that a process has joined a cpg group. Raise BadPacket if it is malformed."""
    return _decode_proc_change(data)


def encode_proc_leave(change: ProcChange) -> bytes:
    """Encode the notice that a process has left a group or exited."""
    return _encode_proc_change(CpgFunction.PROC_LEAVE, change)


def decode_proc_leave(data: bytes) -> ProcChange:
    """Decode the notice that a process has left a cpg group. Raise BadPacket if it is malformed."""
    return _decode_proc_change(data)


def encode_join_list(joins: JoinList) -> bytes:
    """Encode this node's group memberships. The caller must keep the message below MESSAGE_SIZE_MAX."""
    size = _JOIN_LIST_HEADER.size + _JOIN_LIST_ENTRY.size * len(joins.entries)
    parts = [_JOIN_LIST_HEADER.pack(_SERVICE | CpgFunction.JOIN_LIST, size)]
    parts += [_JOIN_LIST_ENTRY.pack(entry.pid, len(entry.group), entry.group) for entry in joins.entries]
    return b"".join(parts)


def decode_join_list(data: bytes) -> JoinList:
    """Decode a node's list of its processes and their cpg groups. Raise BadPacket if it is malformed."""
    if len(data) < _JOIN_LIST_HEADER.size:
        raise BadPacket("cpg join list truncated", f"{len(data)} bytes, expected at least {_JOIN_LIST_HEADER.size}")
    _, size = _JOIN_LIST_HEADER.unpack_from(data)
    if not _JOIN_LIST_HEADER.size <= size <= len(data):
        raise BadPacket(
            "cpg join list truncated",
            text=f"a CPG join list is truncated: it has {len(data)} bytes, but its header declares {size}",
        )
    body = memoryview(data)[_JOIN_LIST_HEADER.size : size]
    if len(body) % _JOIN_LIST_ENTRY.size:
        raise BadPacket("cpg join list size", text=f"a CPG join list of {size} bytes ends in the middle of an entry")
    return JoinList(
        tuple(JoinListEntry(pid, _name(length, name)) for pid, length, name in _JOIN_LIST_ENTRY.iter_unpack(body))
    )


def encode_down_list(down: DownList) -> bytes:
    """Encode the cpg down list: the nodes that have left the ring. It holds at most PROCESSOR_COUNT_MAX nodes."""
    header = _DOWN_LIST_HEADER.pack(_SERVICE | CpgFunction.DOWN_LIST, _DOWN_LIST_SIZE, down.old_members, len(down.left))
    return (header + b"".join(nodeid.to_bytes(4, "little") for nodeid in down.left)).ljust(_DOWN_LIST_SIZE, b"\0")


def decode_down_list(data: bytes) -> DownList:
    """Decode cpg's list of the nodes that have left the ring. Raise BadPacket if it is malformed."""
    if len(data) < _DOWN_LIST_SIZE:
        raise BadPacket("cpg down list truncated", f"{len(data)} bytes, expected at least {_DOWN_LIST_SIZE}")
    _, _, old_members, count = _DOWN_LIST_HEADER.unpack_from(data)
    if count > PROCESSOR_COUNT_MAX:
        raise BadPacket(
            "cpg down list count",
            text=f"a CPG list of departed nodes has {count} entries, expected at most {PROCESSOR_COUNT_MAX}",
        )
    left = Struct(f"<{count}I").unpack_from(data, _DOWN_LIST_HEADER.size)
    return DownList(old_members, left)


def decode_down_list_old(data: bytes) -> None:
    """Check a down list from corosync before 3.0, whose content is unused. Raise BadPacket if it is truncated."""
    if len(data) < _DOWN_LIST_OLD_SIZE:
        raise BadPacket(
            "cpg old down list truncated",
            text=f"an old-format CPG list of departed nodes has {len(data)} bytes, "
            f"expected at least {_DOWN_LIST_OLD_SIZE}",
        )


def encode_mcast(message: Mcast) -> bytes:
    """Encode a client's message. The caller must limit the payload to CPG_DATA_MAX bytes."""
    payload = message.payload
    group = message.group
    return (
        _MCAST.pack(
            _SERVICE | 3,
            MCAST_OVERHEAD + len(payload),
            len(group),
            group,
            len(payload),
            message.pid,
            message.nodeid,
            message.cookie,
        )
        + payload
    )


def decode_mcast(data: bytes) -> Mcast:
    """Decode a client's message. Raise BadPacket if it is malformed."""
    if len(data) < MCAST_OVERHEAD:
        raise BadPacket("cpg mcast truncated", f"{len(data)} bytes, expected at least {MCAST_OVERHEAD}")
    _, _, length, name, size, pid, nodeid, cookie = _MCAST.unpack_from(data)
    end = MCAST_OVERHEAD + size
    if end > len(data):
        raise BadPacket(
            "cpg mcast truncated",
            text=f"a CPG message is truncated: it has {len(data)} bytes, but its header declares {end}",
        )
    if length > CPG_NAME_MAX:
        raise _name_too_long(length)
    return Mcast(name[:length], pid, nodeid, cookie, data[MCAST_OVERHEAD:end])


def is_mcast(data: bytes) -> bool:
    """Return whether a service message is a cpg mcast."""
    return data.startswith(_MCAST_IDENT)


def encode_mcast_head(group: bytes, pid: int, nodeid: NodeId, size: int) -> bytes:
    """Encode the headers that precede a cpg multicast's payload of `size` bytes."""
    # The last field is `Mcast.cookie`, which receivers ignore.
    return _MCAST.pack(_SERVICE | 3, MCAST_OVERHEAD + size, len(group), group, size, pid, nodeid, 0)


def read_mcast_head(head: bytes) -> tuple[bytes, int, int]:
    """Return the group, pid and payload size from an mcast's headers. Raise BadPacket if they are malformed."""
    if len(head) < MCAST_OVERHEAD:
        raise BadPacket("cpg mcast truncated", f"{len(head)} bytes, expected at least {MCAST_OVERHEAD}")
    length, name, size, pid = _unpack_mcast_head(head)
    return _name(length, name), pid, size


def encode_partial_mcast(message: PartialMcast) -> bytes:
    """Encode a fragment of a client's message. The caller must limit the fragment to CPG_DATA_MAX bytes."""
    payload = message.payload
    return (
        _PARTIAL.pack(
            _SERVICE | CpgFunction.PARTIAL_MCAST,
            PARTIAL_MCAST_OVERHEAD + len(payload),
            len(message.group),
            message.group,
            message.total,
            len(payload),
            message.pid,
            message.kind,
            message.nodeid,
            message.cookie,
        )
        + payload
    )


def decode_partial_mcast(data: bytes) -> PartialMcast:
    """Decode a fragment of a client's message. Raise BadPacket if it is malformed."""
    if len(data) < PARTIAL_MCAST_OVERHEAD:
        raise BadPacket(
            "cpg partial mcast truncated",
            f"a message fragment has {len(data)} bytes, expected at least {PARTIAL_MCAST_OVERHEAD}",
        )
    _, _, length, name, total, size, pid, kind, nodeid, cookie = _PARTIAL.unpack_from(data)
    end = PARTIAL_MCAST_OVERHEAD + size
    if end > len(data):
        raise BadPacket(
            "cpg partial mcast truncated",
            text=f"a CPG message fragment is truncated: it has {len(data)} bytes, but its header declares {end}",
        )
    if not CpgFragment.FIRST <= kind <= CpgFragment.LAST:
        raise BadPacket("cpg partial mcast kind", text=f"invalid CPG message fragment type {kind}, expected 1 to 3")
    return PartialMcast(_name(length, name), pid, kind, total, nodeid, cookie, data[PARTIAL_MCAST_OVERHEAD:end])


assert MESSAGE_SIZE_MAX + PARTIAL_MCAST_OVERHEAD < 1 << 31, "sizes fit the signed header field"
