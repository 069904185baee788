"""The binary layouts and encoders of libcpg's messages (protocol/, chapter "Library messages", section cpg).

Sizes, counts and offsets are in bytes. The encoders trust their input, which comes from the daemon's cpg service. Input
from clients is validated in `ipc.libqb.cpg`.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from struct import Struct
from typing import Any, Final

from totemd.errors import Code, ServiceError
from totemd.ids import NodeId
from totemd.ipc.libqb.codec import RESPONSE_HEADER, response, ring_id
from totemd.limits import CPG_NAME_MAX
from totemd.services.cpg import (
    CpgChange,
    CpgDelivered,
    CpgMember,
    CpgMembershipChanged,
    CpgPartialDelivered,
    CpgRun,
    TotemMembershipChanged,
)
from totemd.wire.cpg import MCAST_OVERHEAD


class CpgRequest(IntEnum):
    """The message ids of the requests that libcpg sends (protocol/, [LIB-301])."""

    JOIN = 0
    LEAVE = 1
    MULTICAST = 2
    MEMBERSHIP = 3
    LOCAL_GET = 4
    ITERATION_INITIALIZE = 5
    ITERATION_NEXT = 6
    ITERATION_FINALIZE = 7
    FINALIZE = 8
    ZERO_COPY_ALLOCATE = 9
    ZERO_COPY_FREE = 10
    ZERO_COPY_EXECUTE = 11
    PARTIAL_MULTICAST = 12


class CpgEvent(IntEnum):
    """The message ids of the events sent to libcpg (protocol/, [LIB-302])."""

    MEMBERSHIP_CHANGED = 4
    DELIVERED = 5
    CONFIGURATION_CHANGED = 13
    PARTIAL_DELIVERED = 17


class IterationType(IntEnum):
    """What a cpg iteration lists: only the group names, the members of one group, or the members of all groups."""

    NAMES = 1
    ONE_GROUP = 2
    ALL = 3


FLAG_INITIAL_CONFIGURATION: Final = 1
"""The flag in a cpg join request that asks for an initial event with the ring's current membership."""
# The values 0 (none), 1 (fifo) and 2 (agreed) all get agreed order.
GUARANTEE_SAFE: Final = 3
"""The value of a cpg multicast's guarantee field that asks for safe delivery."""

SMALL: Final = 448
"""The payload size in bytes up to which copying the data is cheaper than creating a memoryview."""

LIST_MAX: Final = 128
"""Maximum length of any list sent to a client: libcpg copies lists into arrays of this size without checking."""

# Request layouts, skipping the header. A group name is a length followed by 128 bytes.
JOIN: Final = Struct("=16xI4x128sI4xI4x")
LEAVE: Final = Struct("=16xI4x128sI4x")
MEMBERSHIP: Final = Struct("=16xI4x128s")
ITERATION_INITIALIZE: Final = Struct("=16xI4x128sI4x")
HANDLE: Final = Struct("=16xQ")
ZERO_COPY_ALLOCATE: Final = Struct("=16xQ128s")
ZERO_COPY_FREE: Final = Struct("=16xQQ")
# The two multicast requests use the response header's layout.
MULTICAST: Final = Struct("=24xI4xI4x")
WHOLE_MULTICAST: Final = Struct("=i4xi12xI4xI4x")
"""The binary layout of a cpg multicast request up to its payload: request id, total size, guarantee, payload size."""
PARTIAL_MULTICAST: Final = Struct("=24xI4xI4xI4xI4x")

_ADDRESS: Final = Struct("=I4xI4xI4x")
_MEMBERSHIP_SIZE: Final = 32 + 384 * _ADDRESS.size
_ITERATION_ENTRY: Final = Struct("=I4x128sII")
_U32: Final = Struct("=I")
_U64: Final = Struct("=Q")
_MEMBERSHIP_CHANGED: Final = Struct("=i4xi4xi4xI4x128sI4xI4xI4x")
_DELIVERED: Final = Struct("=i4xi4xi4xI4x128sI4xI4xI4x")
_PARTIAL_DELIVERED: Final = Struct("=i4xi4xi4xI4x128sI4xI4xI4xI4xI4x")

_OK: Final = int(Code.OK)
_pack_delivered: Final = _DELIVERED.pack
_DELIVERED_SIZE: Final = _DELIVERED.size
_DELIVERED_ID: Final = int(CpgEvent.DELIVERED)


def group_name(length: int, padded: bytes) -> bytes:
    """Return a process group's name without its padding. Raise ServiceError (NAME_TOO_LONG) if `length` is too
    large.
    """
    if length > CPG_NAME_MAX:
        raise ServiceError(Code.NAME_TOO_LONG, f"process group name is too long: {length} bytes, limit {CPG_NAME_MAX}")
    return padded[:length]


def membership_response(ident: int, members: Sequence[CpgMember]) -> bytes:
    """Encode the fixed-size reply to cpg_membership_get, which lists a process group's members."""
    # Each member's join/leave reason is 0.
    shown = members[:LIST_MAX]
    body = _U32.pack(len(shown)) + bytes(4) + b"".join(_ADDRESS.pack(m.nodeid, m.pid, 0) for m in shown)
    return response(ident, body=body.ljust(_MEMBERSHIP_SIZE - RESPONSE_HEADER.size, b"\0"))


def local_response(ident: int, nodeid: NodeId) -> bytes:
    """Encode the reply to cpg_local_get, which contains this node's id."""
    return response(ident, body=_U32.pack(nodeid) + bytes(4))


def handle_response(ident: int, handle: int) -> bytes:
    """Encode the reply to cpg_iteration_initialize, which contains the new iteration's handle."""
    return response(ident, body=_U64.pack(handle))


def entry_response(ident: int, group: bytes, nodeid: NodeId, pid: int) -> bytes:
    """Encode the reply to cpg_iteration_next: a group name, a node id and a pid."""
    # Unlike most libcpg fields, the node id and the pid are not padded to 8 bytes.
    return response(ident, body=_ITERATION_ENTRY.pack(len(group), group, nodeid, pid))


def membership_changed(event: CpgMembershipChanged) -> bytes:
    """Encode a group's membership event: the members, those that left, and those that joined."""
    members, left, joined = event.members[:LIST_MAX], event.left[:LIST_MAX], event.joined[:LIST_MAX]
    size = _MEMBERSHIP_CHANGED.size + _ADDRESS.size * (len(members) + len(left) + len(joined))
    head = _MEMBERSHIP_CHANGED.pack(
        CpgEvent.MEMBERSHIP_CHANGED, size, Code.OK, len(event.group), event.group, len(members), len(joined), len(left)
    )
    present = [_ADDRESS.pack(member.nodeid, member.pid, 0) for member in members]
    return b"".join((head, *present, *map(_change, left), *map(_change, joined)))


def _change(change: CpgChange) -> bytes:
    return _ADDRESS.pack(change.nodeid, change.pid, change.reason)


def delivered(event: CpgDelivered) -> bytes:
    """Encode a message delivery event."""
    group, data = event.group, event.data
    count = len(data)
    return (
        _DELIVERED.pack(_DELIVERED_ID, _DELIVERED.size + count, _OK, len(group), group, count, event.nodeid, event.pid)
        + data
    )


def delivered_run(run: CpgRun) -> list[bytes]:
    """Encode a libcpg delivery event for each message in a batch of received multicasts."""
    # The events are cached in `run`, so that the group's other local clients can reuse them.
    if not run.encoded:
        for index, head in enumerate(run.heads):
            body, group, size = run.bodies[index], head.group, head.size
            start = _pack_delivered(
                _DELIVERED_ID, _DELIVERED_SIZE + size, _OK, len(group), group, size, run.nodeid, head.pid
            )
            data = body[MCAST_OVERHEAD:] if head.size <= SMALL else memoryview(body)[MCAST_OVERHEAD:]
            run.encoded.append(start + data)
    return run.encoded


def partial_delivered(event: CpgPartialDelivered) -> bytes:
    """Encode the libcpg event that delivers one fragment of a large message."""
    group, data = event.group, event.data
    return (
        _PARTIAL_DELIVERED.pack(
            CpgEvent.PARTIAL_DELIVERED,
            _PARTIAL_DELIVERED.size + len(data),
            Code.OK,
            len(group),
            group,
            event.total,
            len(data),
            event.nodeid,
            event.pid,
            event.kind,
        )
        + data
    )


def totem_membership_changed(event: TotemMembershipChanged) -> bytes:
    """Encode the libcpg event that reports a new ring's id and members."""
    # The node ids follow the member count directly, and the four bytes of alignment padding come at the end.
    members = event.members[:LIST_MAX]
    body = ring_id(event.ring) + Struct(f"={len(members) + 1}I4x").pack(len(members), *members)
    return response(CpgEvent.CONFIGURATION_CHANGED, body=body)


_ENCODINGS: Final[dict[type, Callable[[Any], bytes]]] = {
    CpgDelivered: delivered,
    CpgPartialDelivered: partial_delivered,
    CpgMembershipChanged: membership_changed,
    TotemMembershipChanged: totem_membership_changed,
}


class EventEncoder:
    """Encodes cpg events for libcpg clients, with a cache so that an event for several clients is encoded only once."""

    # Caching the latest event is enough: each event goes to all local group members before the next one does.

    def __init__(self) -> None:
        self._last: object = None
        self._encoded: bytes | None = None

    def encode(self, event: object) -> bytes | None:
        """Return the encoded event; None if libcpg has no such event."""
        if event is not self._last:
            encoding = _ENCODINGS.get(type(event))
            self._encoded = None if encoding is None else encoding(event)
            self._last = event
        return self._encoded
