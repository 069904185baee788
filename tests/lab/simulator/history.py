"""The events recorded during a test run, from which the checkers verify the protocol's guarantees.

The checkers have no other input, and the events show only what is visible from outside the daemons. The simulator
records them in virtual time. The chaos tests record them from clients of real daemons. The checkers treat both alike.

Events are ordered by time. The events of one daemon process keep the order in which that process saw them.
"""

from enum import Enum
from typing import Final

from totemd.ids import NodeId, RingId
from totemd.record import record
from totemd.totem.api import MembershipKind

LATE_SHARE_MAX: Final = 0.05
"""The share of a healthy majority's messages that may be late ([QUAR-1])."""

# Node ids are not enough, because virtual synchrony treats a restarted node as a different process.
type LifeId = int
"""The id of an incarnation (one run of a node's daemon, from start to exit), unique within a recorded history."""

# The simulator uses the id of the daemon's incarnation as the pid.
type Process = tuple[NodeId, int]
"""A member of a process group, as (node id, pid)."""

type MessageId = tuple[LifeId, int]
"""The id of a test message: (id of the sending daemon's run, sequence number within that run, from 0)."""


class End(Enum):
    """The reason why a simulated daemon stopped: it crashed, was asked to stop, or exited by itself."""

    CRASH = "crash"
    LEAVE = "leave"
    EXIT = "exit"
    """The daemon exited by itself with a reason, for example because a peer killed it or its disk failed."""


@record
class Started:
    """A daemon started. `stored_ring_seq` is the ring sequence number on its disk, if known."""

    time: float
    node: NodeId
    life: LifeId
    stored_ring_seq: int | None


@record
class Ended:
    """An event: a daemon exited or crashed. No further events of that daemon process follow."""

    time: float
    node: NodeId
    life: LifeId
    how: End
    reason: str


@record
class Configured:
    """An event: a daemon delivered a Totem membership change (a transitional or regular configuration)."""

    time: float
    node: NodeId
    life: LifeId
    kind: MembershipKind
    ring: RingId
    members: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]
    left: tuple[NodeId, ...]


@record
class Synchronized:
    """An event: a daemon reported that all members of the new `ring` have finished service synchronization."""

    time: float
    node: NodeId
    life: LifeId
    ring: RingId


@record
class Accepted:
    """An event: the daemon accepted a message for multicast to the group. `digest` is the hash of
    its bytes, if known."""

    time: float
    node: NodeId
    life: LifeId
    message: MessageId
    safe: bool
    digest: bytes | None = None


@record
class Delivered:
    """An event: a daemon delivered a group message to its client. `digest` is the hash of the bytes that arrived."""

    time: float
    node: NodeId
    life: LifeId
    message: MessageId
    sender: Process
    safe: bool
    digest: bytes


@record
class GroupChanged:
    """An event: the membership of the process group changed. It is recorded in order with the message deliveries."""

    time: float
    node: NodeId
    life: LifeId
    members: tuple[Process, ...]
    joined: tuple[tuple[NodeId, int, str], ...]
    """The processes that joined the group, as (node id, pid, reason). The reason is join or nodeup."""
    left: tuple[tuple[NodeId, int, str], ...]
    """The processes that left the group, as (node id, pid, reason). The reason is leave, nodedown or procdown."""


@record
class Departing:
    """An event: a client was told that `processes` no longer count as members, although they have not left yet.

    That holds until the next `GroupChanged`, whose `members` include such processes.
    """

    time: float
    node: NodeId
    life: LifeId
    processes: tuple[Process, ...]


@record
class QuorumChanged:
    """An event: a daemon reported a new quorum state."""

    time: float
    node: NodeId
    life: LifeId
    quorate: bool
    ring: RingId
    members: tuple[NodeId, ...]


@record
class VersionInForce:
    """An event: a node started to use version `version` of the cluster-wide corosync.conf.

    `committed` is the newest version that the cluster has agreed on, as far as the node knows. The two differ only if
    the node has rolled back.
    """

    time: float
    node: NodeId
    life: LifeId
    version: int
    ident: bytes
    committed: int
    committed_ident: bytes
    committed_base: int


@record
class ChangeAnswered:
    """An event: a client learned the outcome of the corosync.conf change that it had proposed.

    `word` is that outcome: accepted, refused or undecided.
    """

    time: float
    node: NodeId
    life: LifeId
    ident: bytes
    version: int
    word: str


@record
class Calm:
    """A simulation event that marks the end of all injected faults.

    From then on, `nodes` are expected to form a ring and deliver their messages.
    """

    time: float
    nodes: tuple[NodeId, ...]


@record
class Stopping:
    """An event: `nodes` were told to shut down almost simultaneously, while the cluster had no faults.

    The remaining nodes must form one synchronized ring without them within `within_s` seconds.
    """

    time: float
    nodes: tuple[NodeId, ...]
    within_s: float


@record
class LinksStay:
    """A marker that tells the checkers that no network path will break or recover before the time `until`.

    `cuts` lists the paths that are already broken, as (sender, receiver). All `nodes` keep running, and no other fault
    occurs. The ring membership must settle within `within_s` seconds.
    """

    time: float
    nodes: tuple[NodeId, ...]
    cuts: tuple[tuple[NodeId, NodeId], ...]
    until: float
    within_s: float


@record
class LinksChanged:
    """An event: a knet link between two nodes was blocked or restored.

    `cuts` lists every path that is blocked now, as (sender, receiver, link number). Each node has `links` links.
    """

    # Recorded only for rings with production timeouts. Links that are not listed deliver nearly all packets.

    time: float
    links: int
    cuts: tuple[tuple[NodeId, NodeId, int], ...]


@record
class Watched:
    """A marker in the event log that tells the checkers to verify failure detection between `time` and `until`.

    In this period, every node that crashes must be removed from the ring, and all other nodes must stay members.
    """

    # The only other faults in the period are stalls that are short enough to tolerate. The ring uses production
    # timeouts.

    time: float
    until: float


@record
class Measured:
    """An event: the size of a daemon's queue, buffer or memory was measured as `amount`; its limit is `bound`."""

    time: float
    node: NodeId
    life: LifeId
    name: str
    amount: int
    bound: int


type Event = (
    Started
    | Ended
    | Configured
    | Synchronized
    | Accepted
    | Delivered
    | GroupChanged
    | Departing
    | QuorumChanged
    | VersionInForce
    | ChangeAnswered
    | Calm
    | Stopping
    | LinksStay
    | LinksChanged
    | Watched
    | Measured
)

type History = list[Event]


@record
class Violation:
    """A checker's finding that the events of a test run break one of the protocol's guarantees."""

    property: str
    """The name of the violated guarantee, which is also the name of its checker."""
    anchor: str
    """The rule's tag in the specification, for example "ORD-20"."""
    text: str
    time: float


@record
class Exemption:
    """A period in which a node is excused from the split brain check, because it was stalled or its clock was wrong."""

    node: NodeId
    time: float
    until: float
    # Set if the node's clock ran fast. The node then considers the quorum leases that it granted expired too early, and
    # may give its vote to a new ring while the old ring still counts it.
    as_grantor: bool = False
    """Whether this exemption from the split brain check extends to every node of a new ring that includes `node`.

    This is needed if `node`'s clock ran fast. Its vote may then make the new ring quorate before the old ring has given
    up quorum.
    """


@record
class Health:
    """The set of nodes that are healthy from `time` on: none is stalled, and the network between them has no faults."""

    time: float
    nodes: frozenset[NodeId]
    progress_from: float
    """The time from which the checkers again require prompt message delivery among the fault-free nodes.

    Until then, those nodes may still be recovering from the latest fault that was injected into the cluster.
    """


@record
class Limits:
    """The settings that the checkers need to judge a test run, such as deadlines, votes and known faults."""

    quorum_gives_up: str = ""
    """The configured quorum options that give up the guarantee of a single quorate partition; empty if none do."""
    votes: tuple[int, ...] = ()
    """The number of votes of each node, in node id order. Empty if the votes are unknown or change during the run."""
    majority_decides: bool = False
    """Whether no quorum option is set, so that quorum means exactly more than half of all votes."""
    settle_s: float = 60.0
    """The time after the last fault within which the nodes must form one ring and deliver all messages."""
    apart: frozenset[NodeId] = frozenset()
    """Nodes that need not rejoin the ring after the faults end, because their configuration differs permanently."""
    # The strict check needs exact event times, and quorum leases on all nodes. It is therefore off for recordings of
    # real daemons, rings with corosync members or a quorum device, and `silence 0`. A weaker split brain check always
    # applies.
    leases: bool = False
    """Whether to check that two partitions are never quorate at the same instant, not even briefly.

    totemd ensures this with leases: a node's vote counts only for a limited time unless the node renews it.
    """
    exemptions: tuple[Exemption, ...] = ()
    quorum_wait_s: float = 0.0
    """The time within which a synchronized ring with enough votes must become quorate."""
    # If this is empty, the checker `healthy_majority` is skipped.
    health: tuple[Health, ...] = ()
    """A timeline of which nodes were running without stalls or network faults, with one entry per change."""
    delivery_s: float = 0.0
    """The longest time that the delivery of a message may take among healthy nodes that form a majority."""
    late_share: float = LATE_SHARE_MAX
    """The share of that majority's messages that may take longer."""
    refusals: tuple[tuple[float, NodeId], ...] = ()
    """The occasions on which a daemon rejected a client's multicast request, as (time, node id)."""
    oversize_drops: tuple[float, ...] = ()
    """The times at which an MTU black hole dropped a packet, in order."""
    grace_s: float = 0.0
    """How long message delivery among the healthy nodes may stall after a fault begins."""
    impaired: tuple[tuple[NodeId, float, float], ...] = ()
    """The periods in which a single node had a network fault such as packet loss, as (node id, start, end)."""
    native: frozenset[NodeId] = frozenset()
    """The nodes whose clients must be told of departing members: they use neither libcpg nor an older release."""
    new_disks: frozenset[LifeId] = frozenset()
    """The daemons that started from a disk that was replaced or rolled back, and so lacks the node's ring number."""
