"""The events that the cpg service pushes to its clients (protocol/, chapter "Services", section cpg)."""

from totemd.ids import NodeId, RingId
from totemd.record import record
from totemd.wire.cpg import CpgFragment, CpgReason


@record
class CpgMember:
    """A member of a cpg group: a process, identified by its node id and pid."""

    nodeid: NodeId
    pid: int


@record
class CpgChange:
    """A process that joined or left a cpg group, with the reason code for that change."""

    nodeid: NodeId
    pid: int
    reason: CpgReason


@record
class CpgGroup:
    """A cpg group's name and its member processes, sorted by node id and then by pid."""

    group: bytes
    members: tuple[CpgMember, ...]


@record
class CpgDelivered:
    """The event that delivers a cpg message to a client, in total order. `nodeid` and `pid` name the sender."""

    group: bytes
    nodeid: NodeId
    pid: int
    data: bytes


@record
class CpgWhispered:
    """Event: a group message that was sent to this node only, outside the total order."""

    group: bytes
    nodeid: NodeId
    pid: int
    data: bytes


@record
class CpgPartialDelivered:
    """A fragment of a message of `total` bytes. The client reassembles the fragments of each sender."""

    group: bytes
    nodeid: NodeId
    pid: int
    kind: CpgFragment
    total: int
    data: bytes


@record
class CpgMembershipChanged:
    """Event: a process group's membership has changed.

    `members` is sorted by node id and pid. A process that left appears only in `left`, even in the event sent to that
    process itself.
    """

    group: bytes
    members: tuple[CpgMember, ...]
    joined: tuple[CpgChange, ...]
    left: tuple[CpgChange, ...]
    departing: tuple[CpgMember, ...] = ()
    """The processes on lost nodes whose last messages may still follow. They are not in `members`."""


@record
class TotemMembershipChanged:
    """The event that tells cpg clients the members of a new ring. It is sent after all groups have been updated."""

    ring: RingId
    members: tuple[NodeId, ...]
