"""What happened in a cluster, as seen from outside its nodes: the one input of all checkers.

The simulator records it in virtual time, the chaos runner from the clients of real daemons; the checkers do not know
the difference. Events stand in the order of their time; of one life, in the order in which it saw them.
"""

from enum import Enum
from typing import TypeAlias

from totemd.ids import NodeId, RingId
from totemd.record import record
from totemd.totem.api import MembershipKind

LifeId: TypeAlias = int
"""One run of one node's daemon, unique in a history. A restarted node is another process to virtual synchrony."""

Process: TypeAlias = tuple[NodeId, int]
"""A member of a process group: node and pid. The simulator gives a life's only process the life's id as its pid."""

MessageId: TypeAlias = tuple[LifeId, int]
"""The life that multicast it, and its number there, from 0."""


class End(Enum):
    """How a life ended."""

    CRASH = "crash"
    LEAVE = "leave"
    EXIT = "exit"
    """By the daemon's own decision, with a reason (it was killed by a peer, its disk failed ...)."""


@record
class Started:
    """A daemon starts. `stored_ring_seq` is what its disk holds, where known."""

    time: float
    node: NodeId
    life: LifeId
    stored_ring_seq: int | None


@record
class Ended:
    """A daemon ended; nothing of this life follows."""

    time: float
    node: NodeId
    life: LifeId
    how: End
    reason: str


@record
class Configured:
    """A transitional or regular membership was delivered."""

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
    """The services of all members of `ring` agree."""

    time: float
    node: NodeId
    life: LifeId
    ring: RingId


@record
class Accepted:
    """The daemon took a message to be multicast to the group. `digest` is of its bytes, where known."""

    time: float
    node: NodeId
    life: LifeId
    message: MessageId
    safe: bool
    digest: bytes | None = None


@record
class Delivered:
    """A message was delivered to this life's process in the group. `digest` is of the bytes that arrived."""

    time: float
    node: NodeId
    life: LifeId
    message: MessageId
    sender: Process
    safe: bool
    digest: bytes


@record
class GroupChanged:
    """The group's view changed, at this place among the deliveries."""

    time: float
    node: NodeId
    life: LifeId
    members: tuple[Process, ...]
    joined: tuple[tuple[NodeId, int, str], ...]
    """With the reason's word: join, nodeup."""
    left: tuple[tuple[NodeId, int, str], ...]
    """With the reason's word: leave, nodedown, procdown."""


@record
class QuorumChanged:
    """What this node says of quorum from here on."""

    time: float
    node: NodeId
    life: LifeId
    quorate: bool
    ring: RingId
    members: tuple[NodeId, ...]


@record
class VersionInForce:
    """A version of the replicated configuration is in force from here on. `committed` and so on are of the last
    version that this node knows to be decided: the same, but while it has gone back from it."""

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
    """The client that proposed a change is told what became of it: accepted, refused, or undecided."""

    time: float
    node: NodeId
    life: LifeId
    ident: bytes
    version: int
    word: str


@record
class Calm:
    """From here on nothing fails: liveness counts from this moment, for these nodes."""

    time: float
    nodes: tuple[NodeId, ...]


@record
class Stopping:
    """While nothing fails these nodes are told to stop, all within a moment. The others are to be in one synchronized
    ring without them `within_s` later."""

    time: float
    nodes: tuple[NodeId, ...]
    within_s: float


@record
class LinksStay:
    """From here to `until` nothing changes: these nodes run, and between some of them nothing passes in one direction
    (speaker, listener). The others are to have got over that after `within_s`."""

    time: float
    nodes: tuple[NodeId, ...]
    cuts: tuple[tuple[NodeId, NodeId], ...]
    until: float
    within_s: float


@record
class LinksChanged:
    """From here on nothing gets over these links (speaker, listener, number), and nearly everything over the others, of
    which each node has so many. Timeouts are those of everyday use."""

    time: float
    links: int
    cuts: tuple[tuple[NodeId, NodeId, int], ...]


@record
class Watched:
    """From here to `until` nobody is silent for longer than a healthy node may be, and who ends does so without a word:
    it is known who has to go, and who has to stay. Timeouts are those of everyday use, also after that."""

    time: float
    until: float


@record
class Measured:
    """How much a queue, a buffer or the whole daemon holds, and how much it may."""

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
    """A promise that a history breaks."""

    property: str
    """The checker's name."""
    anchor: str
    """The sentence of the specification, for example "ORD-20"."""
    text: str
    time: float


@record
class Exemption:
    """An interval in which a node's claim of quorum may overlap: its daemon did not run, or its clock was wrong."""

    node: NodeId
    time: float
    until: float
    as_grantor: bool = False
    """The clock ran fast, so the node's grants expired early: this excuses any quorum that it is a member of."""


@record
class Health:
    """From `time` on these nodes run unstalled and have fault-free links among them."""

    time: float
    nodes: frozenset[NodeId]
    progress_from: float
    """The end of the grace period after the latest fault."""


@record
class Limits:
    """What a history's cluster is allowed, for checkers that depend on it."""

    quorum_gives_up: str = ""
    """Non-empty: a quorum option is on that may let two components be quorate; says which."""
    votes: tuple[int, ...] = ()
    """Of nodes 1, 2 and so on, where these never change; empty: not known."""
    majority_decides: bool = False
    """No quorum option is on: more than half of all votes are quorum, and nothing else is."""
    settle_s: float = 60.0
    """After Calm, within this all is one ring and delivered."""
    apart: frozenset[NodeId] = frozenset()
    """Nodes whose files differ from the others' for good: they may be in that ring, or not."""
    leases: bool = False
    """All nodes hold quorum by lease, and event times are exact: quorum must never overlap. False (mixed rings, a
    quorum device, `silence 0`, recordings of real clients) leaves the weaker property "one quorate"."""
    exemptions: tuple[Exemption, ...] = ()
    quorum_wait_s: float = 0.0
    """A synchronized ring with enough votes is quorate within this time."""
    health: tuple[Health, ...] = ()
    """In order of time. Empty: unknown, and nothing is asked of a healthy majority."""
    delivery_s: float = 0.0
    """The time within which the messages of a healthy majority must arrive."""
    refusals: tuple[tuple[float, NodeId], ...] = ()
    """When a node refused a multicast."""
