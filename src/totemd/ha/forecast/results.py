"""What a forecast says. These records are printed as JSON, and their texts are safe to print."""

from enum import StrEnum

from totemd.ids import NodeId
from totemd.record import record


class Event(StrEnum):
    """What happens to the node. In a failure, it loses power."""

    FAILURE = "failure"
    DRAIN = "drain"


class Fate(StrEnum):
    """What becomes of a service."""

    MOVES = "moves"
    LAST_RESORT = "last_resort"
    """A start is tried on another node, but is not expected to work."""
    FOLLOWS_CHECK = "follows_check"
    """It goes to the node on which its followed check passes next."""
    DOWN = "down"
    """It runs nowhere."""
    STAYS = "stays"
    """It cannot leave the drained node."""
    UNKNOWN = "unknown"
    """Its definition is invalid. Each runner goes by the last valid one that it has read, if any."""


@record
class Obstacle:
    """Why there would be no takeover. `lack` is that of `ServiceStatus`, and `text` follows "because"."""

    lack: str
    text: str


@record
class QuorumForecast:
    """Whether the other nodes keep quorum."""

    kept: bool
    votes: int
    """The votes that are left, without the witness's."""
    needed: int
    by_witness: bool
    """Whether quorum is kept only with the witness's vote."""
    text: str


@record
class FilesForecast:
    """Whether the shared files stay writable."""

    writable: bool
    working: int
    """The replicas that are left online, intact, and able to write to their disks."""
    replicas: int
    failing_disks: tuple[NodeId, ...]
    """The nodes whose disks are the only reason why the files are not writable."""
    text: str


@record
class ServiceForecast:
    """What becomes of one service. Unless it moves or follows its check, `lack` and `reason` are an `Obstacle`."""

    name: str
    source: NodeId | None
    """The node that has it now."""
    outcome: Fate
    nodeid: NodeId | None
    """The node to which it goes."""
    fits: bool | None
    """Whether that node has enough memory for all its services; None if that is unknown, or there is no such node."""
    lack: str
    reason: str
    text: str


@record
class Move:
    """A service, and the node to move it to."""

    name: str
    nodeid: NodeId


@record
class Overcommitment:
    """A node whose services need more memory than it has for them."""

    nodeid: NodeId
    needed_mib: int
    capacity_mib: int
    missing_mib: int
    text: str
    relief: tuple[Move, ...] = ()
    """For a present shortage, the moves that end it; empty if none were found."""


@record
class MemoryShortage:
    """What would lack memory after the loss of a node."""

    nodeid: NodeId
    services: tuple[str, ...]
    """Those of its services that would go to a node with too little."""
    missing_mib: int


@record
class Forecast:
    """What happens if a node fails or is drained now."""

    nodeid: NodeId
    name: str
    event: Event
    quorum: QuorumForecast
    files: FilesForecast
    services: tuple[ServiceForecast, ...]
    """The node's own services, and those others that stop or move. The rest stay as they are."""
    memory: tuple[Overcommitment, ...]
    """The nodes that lack memory afterwards."""
