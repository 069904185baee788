"""The externally visible events of a cluster: the only input of the checkers.

The simulator records a history in virtual time, and the chaos runner from clients of real daemons. The checkers treat
both alike. Events are ordered by time, and those of one incarnation in the order in which it saw them.
"""

from enum import Enum
from typing import TypeAlias

from totemd.ids import NodeId, RingId
from totemd.record import record
from totemd.totem.api import MembershipKind

LifeId: TypeAlias = int
"""An incarnation: one run of a node's daemon, unique in a history.

For virtual synchrony, a restarted node is a different process.
"""

Process: TypeAlias = tuple[NodeId, int]
"""A member of a process group: node id and pid. The simulator uses the incarnation's id as the pid."""

MessageId: TypeAlias = tuple[LifeId, int]
"""The sending incarnation, and the message's number within it, counted from 0."""


class End(Enum):
    """How an incarnation ended."""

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
    """A daemon ended. This is the last event of its incarnation."""

    time: float
    node: NodeId
    life: LifeId
    how: End
    reason: str


@record
class Configured:
    """A transitional or regular configuration was delivered."""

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
    """The services of all members of `ring` have finished synchronizing."""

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
    """A message was delivered to this incarnation's process. `digest` is the hash of the bytes that arrived."""

    time: float
    node: NodeId
    life: LifeId
    message: MessageId
    sender: Process
    safe: bool
    digest: bytes


@record
class GroupChanged:
    """An event: the membership of the process group changed. Its position among the message deliveries is
    significant."""

    time: float
    node: NodeId
    life: LifeId
    members: tuple[Process, ...]
    joined: tuple[tuple[NodeId, int, str], ...]
    """The processes that joined the group, as (node id, pid, reason). The reason is join or nodeup."""
    left: tuple[tuple[NodeId, int, str], ...]
    """The processes that left the group, as (node id, pid, reason). The reason is leave, nodedown or procdown."""


@record
class QuorumChanged:
    """The node reported a new quorum state."""

    time: float
    node: NodeId
    life: LifeId
    quorate: bool
    ring: RingId
    members: tuple[NodeId, ...]


@record
class VersionInForce:
    """A version of the replicated configuration came into force.

    The `committed` fields describe the last version that the node knows to be committed. That is the same version,
    unless the node has rolled back from it.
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
    """An event: the client that proposed a configuration change was told the outcome (accepted,
    refused or undecided)."""

    time: float
    node: NodeId
    life: LifeId
    ident: bytes
    version: int
    word: str


@record
class Calm:
    """An event that marks the end of all faults. From then on, `nodes` must form a ring and deliver their messages."""

    time: float
    nodes: tuple[NodeId, ...]


@record
class Stopping:
    """An event: `nodes` were told to stop almost simultaneously, in the absence of faults.

    The remaining nodes must be in one synchronized ring without them `within_s` later.
    """

    time: float
    nodes: tuple[NodeId, ...]
    within_s: float


@record
class LinksStay:
    """An event that announces a period in which the same links stay cut and no other fault occurs.

    Up to `until`, `nodes` keep running and each (sender, receiver) pair in `cuts` is blocked. The ring must have
    adapted to the cuts after `within_s`.
    """

    time: float
    nodes: tuple[NodeId, ...]
    cuts: tuple[tuple[NodeId, NodeId], ...]
    until: float
    within_s: float


@record
class LinksChanged:
    """The set of cut links changed, in a ring with production timeouts and `links` links per node.

    Each cut is (sender, receiver, link number). The other links deliver nearly all packets.
    """

    time: float
    links: int
    cuts: tuple[tuple[NodeId, NodeId, int], ...]


@record
class Watched:
    """An event that starts a period, up to `until`, in which the failure detector's decisions are checked.

    In this period nodes end only by crashing, and no running node is unresponsive for longer than a healthy node may
    be. So it is known which nodes must be excluded and which must stay. The ring has production timeouts, also
    afterwards.
    """

    time: float
    until: float


@record
class Measured:
    """The current size of a queue, a buffer or the whole daemon, and its bound."""

    time: float
    node: NodeId
    life: LifeId
    name: str
    amount: int
    bound: int


Event: TypeAlias = (
    Started
    | Ended
    | Configured
    | Synchronized
    | Accepted
    | Delivered
    | GroupChanged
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

History: TypeAlias = list[Event]


@record
class Violation:
    """A guarantee that a history violates."""

    property: str
    """The name of the violated guarantee, which is also the name of its checker."""
    anchor: str
    """The rule's tag in the specification, for example "ORD-20"."""
    text: str
    time: float


@record
class Exemption:
    """An interval in which a node is excused for claiming quorum at the same time as another partition.

    The reason is that its daemon did not run, or its clock was wrong.
    """

    node: NodeId
    time: float
    until: float
    as_grantor: bool = False
    """Whether the node's clock ran fast, so that the quorum leases that it granted expired early.

    If so, any quorum that includes the node is excused.
    """


@record
class Health:
    """The nodes that, from `time` on, run without stalls and have fault-free links between them."""

    time: float
    nodes: frozenset[NodeId]
    progress_from: float
    """The time from which the healthy nodes must deliver messages promptly: the end of the latest
    fault's grace period."""


@record
class Limits:
    """Facts about a history's cluster that determine what the checkers may expect."""

    quorum_gives_up: str = ""
    """The quorum options that may let two partitions be quorate at once; empty if there are none."""
    votes: tuple[int, ...] = ()
    """The votes of nodes 1, 2 and so on, if they never change; empty if unknown."""
    majority_decides: bool = False
    """Whether no quorum option is set, so that quorum means exactly more than half of all votes."""
    settle_s: float = 60.0
    """The time after the last fault within which the nodes must form one ring and deliver all messages."""
    apart: frozenset[NodeId] = frozenset()
    """Nodes whose configuration permanently differs from the others'. They may or may not be in the final ring."""
    leases: bool = False
    """Whether to check that partitions never claim quorum at the same instant.

    This requires that all nodes use the quorum lease and that event times are exact. If False (mixed rings, a quorum
    device, `silence 0`, recordings of real clients), only the weaker property "one quorate" is checked.
    """
    exemptions: tuple[Exemption, ...] = ()
    quorum_wait_s: float = 0.0
    """The time within which a synchronized ring with enough votes must become quorate."""
    health: tuple[Health, ...] = ()
    """The changes in the set of healthy nodes, in time order. If empty, the guarantees of a healthy
    majority are not checked."""
    delivery_s: float = 0.0
    """The time within which the messages of a healthy majority must arrive."""
    refusals: tuple[tuple[float, NodeId], ...] = ()
    """The time and node of each rejected multicast."""
    oversize_drops: tuple[float, ...] = ()
    """The times at which an MTU black hole dropped a packet, in order."""
    grace_s: float = 0.0
    """How long after the onset of a fault a healthy majority need not make progress."""
    impaired: tuple[tuple[NodeId, float, float], ...] = ()
    """The node, begin and end of each fault of one node's network, such as loss or an MTU black hole."""
